package files

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["hand"] = handWorker }

// handCall is a system call that a hand is to make, and what came of it.
type handCall struct {
	ID   int
	Verb string
	Name string // of an open file, or a path
	To   string // of link and rename
	Off  int64
	Len  int
	Data []byte
	Err  string // errno's name; empty: done
}

// handWorker is a program that makes the system calls that it is told, each as
// soon as it hears of it, and says what came of them. It ends with its input.
func handWorker([]string) int {
	open := map[string]*os.File{}
	maps := map[string][]byte{}
	var mu sync.Mutex // guards both, and the output
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var c handCall
		if err := in.Decode(&c); err == io.EOF {
			return 0
		} else if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		go func() {
			err := func() error {
				mu.Lock()
				f, m := open[c.Name], maps[c.Name]
				mu.Unlock()
				switch c.Verb {
				case "open", "create":
					flags := os.O_RDWR | os.O_CREATE
					if c.Verb == "create" {
						flags |= os.O_EXCL
					}
					f, err := os.OpenFile(c.Name, flags, 0o644)
					mu.Lock()
					open[c.Name] = f
					mu.Unlock()
					return err
				case "write":
					_, err := f.WriteAt(c.Data, c.Off)
					return err
				case "read":
					c.Data = make([]byte, c.Len)
					n, err := f.ReadAt(c.Data, c.Off)
					if c.Data = c.Data[:n]; err == io.EOF {
						err = nil
					}
					return err
				case "sync":
					return f.Sync()
				case "close":
					return f.Close()
				case "map":
					m, err := unix.Mmap(int(f.Fd()), 0, c.Len, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
					mu.Lock()
					maps[c.Name] = m
					mu.Unlock()
					return err
				case "store":
					copy(m[c.Off:], c.Data)
					return nil
				case "list":
					d, err := os.ReadDir(c.Name)
					for _, e := range d {
						c.Data = append(c.Data, e.Name()...)
					}
					return err
				case "mkdir":
					return os.Mkdir(c.Name, 0o755)
				case "unlink":
					return unix.Unlink(c.Name)
				case "link":
					return os.Link(c.Name, c.To)
				case "rename":
					return os.Rename(c.Name, c.To)
				case "exchange":
					return unix.Renameat2(unix.AT_FDCWD, c.Name, unix.AT_FDCWD, c.To, unix.RENAME_EXCHANGE)
				case "chdir":
					return os.Chdir(c.Name)
				}
				return fmt.Errorf("no call %q", c.Verb)
			}()
			var en syscall.Errno
			if errors.As(err, &en) {
				c.Err = unix.ErrnoName(en)
			} else if err != nil {
				c.Err = err.Error()
			}
			mu.Lock()
			out.Encode(c)
			mu.Unlock()
		}()
	}
}

// hand is such a program on a node.
type hand struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.WriteCloser

	mu   sync.Mutex
	next int
	wait map[int]chan handCall
}

func startHand(c *harness.Cluster, t *testing.T, node string) *hand {
	t.Helper()
	h := &hand{t: t, cmd: c.Worker(node, "hand"), wait: map[int]chan handCall{}}
	h.cmd.Stderr = os.Stderr
	in, err := h.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := h.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := h.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	h.in = in
	over := make(chan struct{})
	go func() {
		defer close(over)
		for d := json.NewDecoder(out); ; {
			var a handCall
			if d.Decode(&a) != nil {
				return // it has ended
			}
			h.mu.Lock()
			ch := h.wait[a.ID]
			delete(h.wait, a.ID)
			h.mu.Unlock()
			ch <- a
		}
	}()
	t.Cleanup(func() { in.Close(); <-over; h.cmd.Wait() })
	return h
}

// begin has a call made and returns where its end is told.
func (h *hand) begin(call handCall) <-chan handCall {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.next++
	call.ID = h.next
	ch := make(chan handCall, 1)
	h.wait[call.ID] = ch
	if err := json.NewEncoder(h.in).Encode(call); err != nil {
		h.t.Fatal(err)
	}
	return ch
}

// end waits for a call, which must end: nothing hangs for ever.
func (h *hand) end(ch <-chan handCall) handCall {
	h.t.Helper()
	select {
	case a := <-ch:
		return a
	case <-time.After(60 * time.Second):
		h.t.Fatal("a system call does not end")
		return handCall{}
	}
}

// do has a call made that must succeed.
func (h *hand) do(call handCall) handCall {
	h.t.Helper()
	a := h.end(h.begin(call))
	if a.Err != "" {
		h.t.Fatalf("%s %s: %s", a.Verb, a.Name, a.Err)
	}
	return a
}
