package harness

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

func init() { Workers["ledger"] = ledgerWorker }

// ledgerWorker appends the numbers from args[1] on to the file args[0], each in a
// line of its own with an fsync, and prints those that were acknowledged. After a
// failure it goes on with the next number. It ends with its input.
func ledgerWorker(args []string) int {
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	n, err := strconv.Atoi(args[1])
	if err != nil {
		return 2
	}
	for ; ; n++ {
		if err := func() error {
			f, err := os.OpenFile(args[0], os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
			if err != nil {
				return err
			}
			if _, err = fmt.Fprintf(f, "%d\n", n); err == nil {
				err = f.Sync()
			}
			if cerr := f.Close(); err == nil {
				err = cerr
			}
			return err
		}(); err != nil {
			time.Sleep(50 * time.Millisecond)
			continue
		}
		fmt.Println(n)
		if !testenv.Runs(testenv.Torture) { // at full speed, three writers take a processor from the other tests
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// Ledger is a file to which a node keeps appending numbers, each with an fsync.
type Ledger struct {
	c    *Cluster
	node string
	file string

	cmd  *exec.Cmd
	in   io.Closer
	done chan struct{}

	mu    sync.Mutex
	acked []int
	last  atomic.Int64 // acknowledged
}

// StartLedger starts writing a ledger on a node.
func (c *Cluster) StartLedger(node, file string) *Ledger {
	l := &Ledger{c: c, node: node, file: file}
	l.Start()
	return l
}

// Start starts the writer, also after Stop.
func (l *Ledger) Start() {
	l.c.T.Helper()
	// A gap tells numbers of this run from those that were tried before.
	l.cmd = l.c.Worker(l.node, "ledger", l.file, strconv.FormatInt(l.last.Load()+1000, 10))
	in, err := l.cmd.StdinPipe()
	if err != nil {
		l.c.T.Fatal(err)
	}
	out, err := l.cmd.StdoutPipe()
	if err != nil {
		l.c.T.Fatal(err)
	}
	if err := l.cmd.Start(); err != nil {
		l.c.T.Fatal(err)
	}
	l.in, l.done = in, make(chan struct{})
	done := l.done
	go func() {
		defer close(done)
		for s := bufio.NewScanner(out); s.Scan(); {
			n, err := strconv.Atoi(s.Text())
			if err != nil {
				continue // cut off with its writer
			}
			l.mu.Lock()
			l.acked = append(l.acked, n)
			l.mu.Unlock()
			l.last.Store(int64(n))
		}
	}()
}

// Stop ends the writer, unless that has died with its node.
func (l *Ledger) Stop() {
	l.in.Close()
	<-l.done
	_ = l.cmd.Wait() // it may have been killed with its node
}

// Count returns the number of acknowledged lines.
func (l *Ledger) Count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// AwaitMore waits until n more lines are acknowledged.
func (l *Ledger) AwaitMore(t *testing.T, what string, n int) {
	t.Helper()
	from := l.Count()
	Until(t, fmt.Sprintf("%s: %d more lines of %s are acknowledged", what, n, l.file), 60*time.Second, func() bool { return l.Count() >= from+n })
}

// CheckComplete checks, on a node, that every acknowledged number is in the file.
func (l *Ledger) CheckComplete(t *testing.T, what, node string) {
	t.Helper()
	l.mu.Lock()
	want := slices.Clone(l.acked)
	l.mu.Unlock()
	var r Result
	Until(t, what+": "+l.file+" can be read on "+node, 30*time.Second, func() bool {
		r = l.c.Run(node, "cat "+l.file)
		return r.Code == 0
	})
	has := map[int]bool{}
	for line := range strings.SplitSeq(r.Out, "\n") {
		if n, err := strconv.Atoi(line); err == nil {
			has[n] = true
		}
	}
	missing := 0
	for _, n := range want {
		if !has[n] {
			missing++
		}
	}
	if missing > 0 {
		t.Errorf("%s: %d of %d acknowledged lines of %s are not there on %s", what, missing, len(want), l.file, node)
	}
}
