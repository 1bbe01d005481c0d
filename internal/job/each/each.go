package each

import (
	"context"
	"io"
	"maps"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/taskrunner"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// maxRefused is how many workers in a row may fail to start, for each node, before the job array fails.
const maxRefused = 3

// Config is what Run needs.
type Config struct {
	Argv     []string  // the template; none: each line is a shell's
	Env      []string  // nil: this process's
	Input    io.Reader // of lines
	Null     bool      // which end with a NUL
	Out, Err io.Writer // where what the commands write goes
	Same     bool      // Out and Err are one file
	Ordered  bool      // in the order of the lines, not of their ends
	JSON     bool      // a Result for each to Out, in place of what it writes
	Jobs     int       // so many at once wherever it costs least; 0: as the nodes have room
	Retries  int       // how often a task is run again whose worker was lost
	Timeout  time.Duration
	Patience patience.Choice
	Demand   policy.Demand
	On       []string // these nodes only, by number or host name
	NotOn    []string
	Root     string    // as of unum run
	Resume   string    // a file of results; "": none
	Progress io.Writer // a terminal; nil: none
	Signals  <-chan os.Signal
	Stops    <-chan os.Signal // SIGTSTP
}

// task is one line of input, from its reading until its result is printed.
type task struct {
	n     uint64
	line  []byte
	tries int
	done  func() // removes it from the load table
	wrote output
	res   taskrunner.Done
	node  ids.Node
	not   []ids.Node // the nodes that lack what it needs
	last  bool       // all nodes do, so it runs on this node if that is allowed
}

// picky reports whether only some nodes may run the task.
func (t *task) picky() bool { return len(t.not) > 0 || t.last }

// run moves tasks from the input through the workers to the printer. Only loop's goroutine uses it.
type run struct {
	cfg     *Config
	input   *input
	placer  *placer
	pool    *pool
	printer *printer

	head    *task   // the next new task
	again   []*task // the tasks to retry
	out     int     // the number of tasks that workers have
	stopped int     // the signal that ended the job array
}

func newRun(cfg Config) *run {
	pool := newPool(&cfg)
	return &run{cfg: &cfg, input: newInput(), placer: newPlacer(&cfg, pool), pool: pool, printer: newPrinter(&cfg)}
}

// Run runs the job array. It returns 0 if all commands exited with 0, and otherwise the exit code of the first
// line that failed. An error means that Unum failed.
func Run(ctx context.Context, cfg Config) (int, error) {
	s := newRun(cfg)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var resume *resumeFile
	if cfg.Resume != "" {
		var err error
		if resume, err = openResumeFile(cfg.Resume, cfg.Argv); err != nil {
			return 0, err
		}
		defer resume.close()
		s.printer.resume = resume
	}
	room := func(c *api.Client) (int64, error) { return askRoom(ctx, c, cfg.Demand) }
	c, err := s.connect(ctx)
	if s.stopped != 0 {
		return jobapi.CodeSignal + s.stopped, nil
	} else if err != nil {
		return 0, err
	}
	if s.pool.limited = s.pool.room != noLimit; !s.pool.limited {
		room = nil
	}
	loads := make(chan loadReport, 1)
	go s.input.read(ctx, cfg.Input, cfg.Null)
	go watchLoads(ctx, c, cfg.Patience, room, loads)
	go s.pool.relayPauses(ctx)
	err = s.loop(ctx, loads)
	s.printer.bar.clear()
	if err == nil {
		s.pool.shutDown()
	}
	if err == nil && resume != nil {
		err = resume.sync(cfg.Out, cfg.Err)
	}
	if err != nil {
		return 0, err
	}
	if s.stopped != 0 {
		return jobapi.CodeSignal + s.stopped, nil
	}
	return s.printer.summarize(), nil
}

// connect asks the daemon for the first loads and the user's room. It waits for an outage to pass, until a signal arrives.
func (s *run) connect(ctx context.Context) (c *api.Client, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for began := time.Now(); ; {
			if c, err = api.Dial(ctx, socket.Path()); err == nil {
				if err = s.placer.discover(ctx, c); err == nil {
					s.pool.nameOf = c.NodeNames(ctx, slices.Collect(maps.Keys(s.placer.available))...)
					s.pool.room, err = askRoom(ctx, c, s.cfg.Demand)
				}
				if err != nil {
					c.Close()
				}
			}
			if !errs.Transient(err) || time.Since(began) >= socket.Patience(socket.Path(), s.cfg.Patience) || !clock.Sleep(ctx, load.Every) {
				return
			}
		}
	}()
	for notice := time.After(jobapi.NoticeAfter); ; {
		select {
		case <-done:
			return c, err
		case <-notice:
			s.printer.warn("waiting for the daemon to report the nodes' loads; Ctrl-C gives up")
		case sig := <-s.cfg.Signals:
			s.stop(int(sig.(syscall.Signal)))
			cancel()
		}
	}
}

// loop handles one event at a time, until no task is left.
func (s *run) loop(ctx context.Context, loads <-chan loadReport) error {
	draw := time.NewTicker(drawEvery)
	defer draw.Stop()
	for {
		if err := s.fill(ctx); err != nil {
			return err
		}
		switch {
		case s.out > 0:
		case s.stopped != 0:
			return nil // the input may still be open
		case s.head == nil && len(s.again) == 0 && s.input.tasks == nil:
			return s.input.err
		}
		tasks := s.input.tasks
		if s.head != nil || s.stopped != 0 {
			tasks = nil
		}
		select {
		case t := <-tasks:
			if err := s.accept(t); err != nil {
				return err
			}
		case e := <-s.pool.events:
			if err := s.handle(e); err != nil {
				return err
			}
		case l := <-loads:
			if l.err != nil {
				return l.err // without a daemon its commands end too
			}
			s.pool.retire(s.placer.update(l.r))
			if s.pool.setRoom(l.room); s.placer.stall != nil {
				s.pool.makeRoom()
			}
		case sig := <-s.cfg.Signals:
			s.stop(int(sig.(syscall.Signal)))
		case <-draw.C:
			s.printer.draw(s.input, s.out, s.pool.busy())
		}
	}
}

// accept takes a task from the input; nil is the input's end.
func (s *run) accept(t *task) error {
	if s.input.taken(t); t == nil {
		return nil
	}
	skipped, err := s.printer.skip(t)
	if !skipped {
		s.head = t
	}
	return err
}

// fill gives tasks to nodes with spare capacity.
func (s *run) fill(ctx context.Context) error {
	for s.stopped == 0 && (s.cfg.Jobs == 0 || s.out < s.cfg.Jobs) {
		for s.head == nil && s.input.tasks != nil {
			select {
			case t := <-s.input.tasks:
				if err := s.accept(t); err != nil {
					return err
				}
				continue
			default:
			}
			break
		}
		t, n := s.pick()
		if n == 0 && s.out == 0 && (s.head != nil || len(s.again) > 0) {
			return s.placer.stalled(s.printer.warn)
		}
		if s.placer.unstalled(); n == 0 {
			return nil
		}
		w, err := s.pool.worker(ctx, n, n != s.placer.self)
		if err != nil {
			return err
		}
		if i := slices.Index(s.again, t); i >= 0 {
			s.again = slices.Delete(s.again, i, i+1)
		} else {
			s.head = nil
		}
		t.tries++
		t.node, t.done = n, s.placer.placed(n)
		w.tasks[t.n] = t
		s.out++
		w.send(taskrunner.FrameTask, taskrunner.Task{N: t.n, Last: t.last}, t.line)
	}
	return nil
}

// pick returns the next task that a node can take, and that node; 0 if there is none. A picky task that waits
// for its nodes does not hold up the others.
func (s *run) pick() (*task, ids.Node) {
	waits := false
	for _, t := range append(s.again[:len(s.again):len(s.again)], s.head) {
		if t == nil || waits && t.picky() {
			continue
		}
		if n := s.placer.choose(t); n != 0 || !t.picky() {
			return t, n
		}
		waits = true
	}
	return nil, 0
}

// handle acts on an event of a worker.
func (s *run) handle(e event) error {
	w := e.w
	switch {
	case e.out != nil:
		if t := w.tasks[e.out.N]; t != nil {
			return s.printer.spool.add(&t.wrote, e.out.FD, e.data)
		}
	case e.waits != nil:
		s.delay(w, *e.waits)
	case e.told != 0:
		s.stop(e.told) // a signal to one worker is meant for the whole job array
	case e.done != nil:
		t := w.tasks[e.done.N]
		if t == nil {
			return nil
		}
		s.pool.refused = 0
		delete(w.tasks, t.n)
		s.release(t)
		if e.done.Lacks && s.stopped == 0 {
			t.tries--
			t.not = append(t.not, w.node)
			s.again = append(s.again, t)
			return nil
		}
		t.res = *e.done
		if !t.res.Failed {
			s.placer.trust(w.node)
		} else if s.placer.avoid(w.node); s.retry(t) {
			return nil
		}
		s.placer.observe(t.res.Took)
		return s.printer.finish(t)
	case e.gone && s.pool.remove(w): // otherwise it was retired, and had no tasks
		return s.lose(w, e.err)
	}
	return nil
}

// delay notes what a worker waits for. Its tasks may still run, so they stay with it, unless it has not started.
func (s *run) delay(w *worker, what string) {
	if what != "" && len(w.tasks) > 0 && !slices.ContainsFunc(s.pool.workers, func(o *worker) bool { return o.waits == what && len(o.tasks) > 0 }) {
		s.printer.warn("waiting for " + what + "; Ctrl-C gives up")
	}
	if w.waits = what; what != "" && (s.stopped != 0 || !w.started.Load() && !s.placer.available[w.node]) {
		w.abandon()
	}
}

// release takes a task from its node.
func (s *run) release(t *task) {
	s.out--
	t.done()
}

// retry queues a task that Unum failed to run, unless it must not run again.
func (s *run) retry(t *task) bool {
	if t.tries > s.cfg.Retries || s.stopped != 0 {
		return false
	}
	s.printer.spool.drop(&t.wrote)
	s.again = append(s.again, t)
	return true
}

// lose retries or fails the tasks of a worker that has ended.
func (s *run) lose(w *worker, err error) error {
	w.close()
	started := w.started.Load()
	if !started && w.waits == "" {
		s.pool.refused++
		s.pool.room = 0 // the user's other jobs may have taken it
	}
	if started || s.pool.tasksOn(w.node) == 0 && s.pool.free(w.node) == nil { // otherwise the node's other workers go on
		s.placer.avoid(w.node)
	}
	for _, n := range slices.Sorted(maps.Keys(w.tasks)) {
		t := w.tasks[n]
		s.release(t)
		if !started {
			t.tries-- // it never began
		}
		t.res = taskrunner.Done{N: t.n, Code: jobapi.CodeFailed, Failed: true, Text: err.Error()}
		if !s.retry(t) {
			if err := s.printer.finish(t); err != nil {
				return err
			}
		}
	}
	if s.pool.refused >= maxRefused*max(1, len(s.placer.avoided)) && s.out == 0 && (!s.pool.limited || len(s.pool.workers) == 0) {
		return err
	}
	return nil
}

// stop ends the job array: the commands get the signal, and no more are started.
func (s *run) stop(sig int) {
	if s.stopped == 0 {
		s.stopped = sig
	}
	for _, w := range s.pool.workers {
		if w.signal(syscall.Signal(sig)); w.waits != "" {
			w.abandon()
		}
	}
}
