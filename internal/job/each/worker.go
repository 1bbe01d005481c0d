package each

import (
	"bufio"
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/exec"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// worker is the job array's job on one node.
type worker struct {
	node    ids.Node
	tasks   map[uint64]*task   // that it has; of the loop
	started atomic.Bool        // its job has started
	paused  chan struct{}      // it has stopped its tasks
	abandon context.CancelFunc // gives its job up
	waits   string             // what an outage makes it wait for, or ""; of the loop

	mu   sync.Mutex // guards what follows
	cond *sync.Cond
	todo []byte // frames on the way to it
	over bool
}

// event is a message from a worker, or its end. One of out, done, told, waits and gone is set.
type event struct {
	w     *worker
	out   *taskrunner.Output
	data  []byte
	done  *taskrunner.Done
	told  int
	waits *string
	gone  bool
	err   error
}

// workerError says why a worker has ended, and on which node.
type workerError struct {
	n   ids.Node
	err error
}

func (w workerError) Unwrap() error { return w.err }
func (w workerError) Error() string {
	err := w.err
	var e *exec.Error
	if errors.As(err, &e) {
		err = e.Err
	}
	if text := err.Error(); strings.Contains(text, w.n.String()) {
		return text
	}
	return "node " + w.n.String() + ": " + err.Error()
}

// send queues a frame. It never waits.
func (w *worker) send(typ byte, header any, body []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := frames(w.todo)
	wire.WriteFrame(&b, typ, wire.MustMarshal(header), body) // too large it is not: MaxLine
	w.todo = b
	w.cond.Signal()
}

func (w *worker) signal(sig syscall.Signal) {
	w.send(taskrunner.FrameSignal, taskrunner.Signal{Signal: int(sig)}, nil)
}

type frames []byte

func (f *frames) Write(b []byte) (int, error) {
	*f = append(*f, b...)
	return len(b), nil
}

// close says that no more tasks come.
func (w *worker) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.over = true
	w.cond.Signal()
}

func (w *worker) write(to io.WriteCloser) {
	defer to.Close()
	for {
		w.mu.Lock()
		for len(w.todo) == 0 && !w.over {
			w.cond.Wait()
		}
		b := w.todo
		w.todo = nil
		w.mu.Unlock()
		if len(b) == 0 {
			return
		}
		if _, err := to.Write(b); err != nil {
			return // it is gone, and the reader knows
		}
	}
}

// read turns the worker's frames into events, until its output ends.
func (w *worker) read(ctx context.Context, to chan<- event, from io.Reader) {
	in := bufio.NewReaderSize(from, 64<<10)
	for {
		f, err := wire.ReadFrame(in, wire.MaxFrame)
		if err != nil {
			return
		}
		e := event{w: w}
		switch f.Type {
		case taskrunner.FrameOutput:
			e.out, e.data = &taskrunner.Output{}, f.Body
			err = wire.Unmarshal(f.Header, e.out)
		case taskrunner.FrameDone:
			e.done = &taskrunner.Done{}
			err = wire.Unmarshal(f.Header, e.done)
		case taskrunner.FramePaused:
			select {
			case w.paused <- struct{}{}:
			default:
			}
			continue
		case taskrunner.FrameTold:
			var s taskrunner.Signal
			err = wire.Unmarshal(f.Header, &s)
			e.told = s.Signal
		}
		if err != nil {
			return
		}
		select {
		case to <- e:
		case <-ctx.Done():
			return
		}
	}
}
