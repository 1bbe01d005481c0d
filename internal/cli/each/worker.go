package each

import (
	"bufio"
	"context"
	"errors"
	"io"
	"strings"
	"sync"

	"github.com/unum-os/unum/exec"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

// worker is the sweep's job on one node.
type worker struct {
	node    ids.Node
	tasks   map[uint64]*task // that it has; of the loop
	started bool             // it has said something, or was started; once gone
	paused  chan struct{}    // it has stopped its tasks

	mu   sync.Mutex // guards what follows
	cond *sync.Cond
	todo []byte // frames on the way to it
	over bool
}

// hire starts a worker; it can be given tasks at once.
func (s *run) hire(ctx context.Context, n ids.Node) (*worker, error) {
	w := &worker{node: n, tasks: map[uint64]*task{}, paused: make(chan struct{}, 1)}
	w.cond = sync.NewCond(&w.mu)
	cmd := exec.CommandContext(ctx, taskrunner.Self, s.cfg.Argv...)
	cmd.Args[0] = taskrunner.Name
	cmd.On, cmd.Env, cmd.Root = n.String(), s.cfg.Env, s.cfg.Root
	var said strings.Builder
	cmd.Stderr = &said
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	w.say(taskrunner.FrameConfig, s.config(n), nil)
	s.workers[n] = w
	s.hired.Store(w, nil)
	go func() {
		defer s.hired.Delete(w)
		err := cmd.Start()
		if err == nil {
			w.started = true
			go w.write(in)
			w.hear(ctx, s.events, out)
			err = cmd.Wait()
			if text := strings.TrimSpace(said.String()); text != "" {
				err = errors.New(text)
			}
			if err == nil {
				err = errors.New("it ended unexpectedly")
			}
		}
		select {
		case s.events <- event{w: w, gone: true, err: wordy{n, err}}:
		case <-ctx.Done():
		}
	}()
	return w, nil
}

// config is what the worker on a node is told.
func (s *run) config(n ids.Node) taskrunner.Config {
	conf := taskrunner.Config{Version: taskrunner.Version, Timeout: int64(s.cfg.Timeout), Same: s.cfg.Same && !s.cfg.JSON, Away: n != s.self,
		Settle: n != s.self || s.cfg.Resume != ""} // what is noted as done is not done again
	for _, a := range s.cfg.Argv {
		conf.Argv = append(conf.Argv, []byte(a))
	}
	return conf
}

// wordy is why a worker is no more, in one sentence.
type wordy struct {
	n   ids.Node
	err error
}

func (w wordy) Unwrap() error { return w.err }
func (w wordy) Error() string {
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

// say sends a frame. It never waits.
func (w *worker) say(typ byte, header any, body []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := frames(w.todo)
	wire.WriteFrame(&b, typ, wire.MustMarshal(header), body) // too large it is not: MaxLine
	w.todo = b
	w.cond.Signal()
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

// hear passes the worker's words on until it has said all.
func (w *worker) hear(ctx context.Context, to chan<- event, from io.Reader) {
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
