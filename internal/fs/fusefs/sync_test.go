package fusefs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

func TestSyncWaitsForTheFlush(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	testenv.Root(t, "for a loop device")
	const flushTakes = 100 * time.Millisecond
	var written, flushed atomic.Int32
	m := New(Config{Dir: t.TempDir(), Log: slog.New(slog.NewTextHandler(t.Output(), nil)), Sync: func(context.Context) error {
		pending := written.Load()
		time.Sleep(flushTakes)
		flushed.Store(pending)
		return nil
	}})
	var stop context.CancelFunc
	m.ctx, stop = context.WithCancel(t.Context())
	defer m.workers.Wait()
	defer stop()
	m.syncs.start()
	for range 2 {
		want := written.Add(1)
		if unix.Sync(); flushed.Load() != want {
			t.Fatalf("sync number %d has returned before its flush", want)
		}
	}
}

// syncServer serves a mount that outlives it, and prints a line when it is ready. It waits so long for a successor.
func syncServer(dir, patience string) (err error) {
	if keepFor, err = time.ParseDuration(patience); err != nil {
		return err
	}
	keep, err := Inherit(dir, "us", slog.Default())
	if err != nil {
		return err
	}
	m := New(Config{Dir: dir, Tree: newMemTree(), Guard: true, Keep: keep, Sync: func(context.Context) error { return nil }})
	go func() {
		<-m.Ready()
		<-m.absence.done
		fmt.Println(m.minor)
	}()
	return m.Run(context.Background())
}

// haltedServer is a syncServer that has got a signal.
type haltedServer struct {
	*doomed
	helper   int
	device   string
	returned chan struct{}
}

func haltServer(t *testing.T, patience string, signal unix.Signal) haltedServer {
	cmd, m, ended, said := newSpeaking(t, "FUSEFS_TEST_SYNC="+patience)
	w := haltedServer{doomed: &doomed{t, m.cfg.Dir, cmd, ended, said}, returned: make(chan struct{})}
	for _, pid := range procinfo.Children(cmd.Process.Pid) {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, link := range links {
			if to, _ := os.Readlink(link); strings.HasPrefix(to, "/dev/loop") {
				w.helper, w.device = pid, to
			}
		}
	}
	if w.device == "" {
		t.Fatal("no helper has a loop device")
	}
	first, err := os.Open(w.device) // on Linux 6.1, the first open waits for the page's write
	must(t, errors.Join(err, first.Close()))
	helper, err := os.FindProcess(w.helper)
	must(t, err)
	t.Cleanup(func() { _ = helper.Kill() })
	must(t, cmd.Process.Signal(signal))
	testenv.Await(t, "the server halts", func() bool { return ending(cmd.Process.Pid) || isHalted(cmd.Process.Pid) })
	return w
}

// beginSync syncs only the server's device, because sync(2) would wait for the dead daemons of other tests too.
func (w haltedServer) beginSync() haltedServer {
	dev, err := os.Open(w.device)
	must(w.t, err)
	go func() {
		defer close(w.returned)
		_ = dev.Sync() // sync(2) reports no error either
		dev.Close()
	}()
	return w
}

func (w haltedServer) mustWait(d time.Duration) {
	select {
	case <-w.returned:
		w.t.Error("sync has returned without a flush")
	case <-time.After(d):
	}
}

func (w haltedServer) mustEnd() {
	wait(w.t, "end of the sync", w.returned)
	testenv.Await(w.t, "the helper ends", func() bool { return ending(w.helper) })
}

func TestSyncWaitsForTheNextServer(t *testing.T) {
	w := haltServer(t, "1m", unix.SIGKILL).beginSync()
	w.mustWait(3 * guardLook)
	var flushed atomic.Bool
	w.replace(newMemTree(), func(c *Config) {
		c.Sync = func(context.Context) error {
			if !flushed.Load() {
				w.mustWait(100 * time.Millisecond)
			}
			flushed.Store(true)
			return nil
		}
	})
	if w.mustEnd(); !flushed.Load() {
		t.Error("sync has returned before the flush")
	}
}

func TestSyncWaitsForAStoppedServer(t *testing.T) {
	w := haltServer(t, "1m", unix.SIGSTOP).beginSync()
	w.mustWait(3 * guardLook)
	must(t, w.cmd.Process.Signal(unix.SIGCONT))
	wait(t, "end of the sync", w.returned)
}

func TestSyncGivesUpOnTheServer(t *testing.T) {
	haltServer(t, "100ms", unix.SIGKILL).beginSync().mustEnd()
}

// The helper is then the last holder of the device and of its connection.
func TestKilledHelperDoesNotWaitForItself(t *testing.T) {
	w := haltServer(t, "1m", unix.SIGKILL)
	wait(t, "end of the killed server", w.ended)
	must(t, unix.Kill(w.helper, unix.SIGKILL))
	testenv.Await(t, "all threads of the helper end", func() bool {
		return len(procinfo.Threads(w.helper)) <= 1 && strings.IndexByte("DRS", procinfo.StatOf(w.helper).State) < 0
	})
}
