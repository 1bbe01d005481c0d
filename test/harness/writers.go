package harness

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

func init() { Workers["syncing"] = syncingWorker }

// syncingWorker overwrites and syncs a few bytes of a file until its standard input ends. It then prints how long the
// longest sync took.
func syncingWorker(args []string) int {
	stop := make(chan struct{})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(stop)
	}()
	var longest time.Duration
	f, err := os.OpenFile(args[0], os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o666)
	for n := 0; err == nil; n++ {
		began := time.Now()
		_, err = f.WriteAt(fmt.Append(nil, n), 0)
		longest = max(longest, time.Since(began))
		select {
		case <-stop:
			if err == nil {
				fmt.Printf("%d synced writes; the longest took %v", n+1, longest)
				return 0
			}
		default:
		}
	}
	fmt.Println(err)
	return 1
}

// SyncingWriter is a program that commits as often as it can, and so attracts the leader of its file's volume.
type SyncingWriter struct {
	c   *Cluster
	cmd *exec.Cmd
	in  io.Closer
	out strings.Builder
}

// StartSyncingWriter starts a SyncingWriter on a node.
func (c *Cluster) StartSyncingWriter(node, file string) *SyncingWriter {
	c.T.Helper()
	w := &SyncingWriter{c: c, cmd: c.Worker(node, "syncing", file)}
	w.cmd.Stdout, w.cmd.Stderr = &w.out, &w.out
	var err error
	if w.in, err = w.cmd.StdinPipe(); err == nil {
		err = w.cmd.Start()
	}
	if err != nil {
		c.T.Fatal(err)
	}
	return w
}

// Stop ends the writer, and fails the test if a write has failed.
func (w *SyncingWriter) Stop() {
	w.c.T.Helper()
	w.in.Close()
	err := w.cmd.Wait()
	if w.c.T.Log(w.out.String()); err != nil {
		w.c.T.Errorf("syncing writer: %v", err)
	}
}

// Metric returns a node's value of a series, such as name{label="value"}.
func (c *Cluster) Metric(node, series string) float64 {
	c.T.Helper()
	for line := range strings.Lines(c.Must(node, "curl -fsS --noproxy '*' -m 60 http://127.0.0.1:7401/metrics")) {
		if value, is := strings.CutPrefix(line, series+" "); is {
			if v, err := strconv.ParseFloat(strings.TrimSpace(value), 64); err == nil {
				return v
			}
		}
	}
	c.T.Fatalf("%s has no metric %s", node, series)
	return 0
}
