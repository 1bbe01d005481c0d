package each

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/exec"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/taskrunner"
)

const (
	// shutDownLimit is how long workers may take to end when all tasks are done.
	shutDownLimit = time.Second
	// pauseLimit bounds the wait for workers to say that they have stopped their tasks.
	pauseLimit = time.Second
)

// pool holds the workers, at most one for each node unless the user has a limit.
type pool struct {
	cfg     *Config
	nameOf  func(ids.Node) string // selects a node
	events  chan event
	workers []*worker
	running sync.Map // as keys, the workers that have not ended; for relayPauses
	refused int      // how many workers in a row did not start

	limited bool  // the user has a limit
	room    int64 // how many more workers it allows
}

func newPool(cfg *Config) *pool {
	return &pool{cfg: cfg, nameOf: ids.Node.String, events: make(chan event, 256)}
}

// worker returns a worker on a node that can take a task, and starts it if necessary. It can be given tasks at once.
func (p *pool) worker(ctx context.Context, n ids.Node, remote bool) (*worker, error) {
	if w := p.free(n); w != nil {
		return w, nil
	}
	w := &worker{node: n, tasks: map[uint64]*task{}, paused: make(chan struct{}, 1)}
	w.cond = sync.NewCond(&w.mu)
	var job context.Context
	job, w.abandon = context.WithCancel(ctx)
	cmd := exec.CommandContext(job, taskrunner.Self, p.cfg.Argv...)
	cmd.Waiting = func(what string) {
		select {
		case p.events <- event{w: w, waits: &what}:
		case <-job.Done():
		}
	}
	cmd.Args[0] = taskrunner.Name
	cmd.On, cmd.Env, cmd.Root = p.nameOf(n), p.cfg.Env, p.cfg.Root
	if p.cfg.Patience != 0 {
		cmd.Patience = new(p.cfg.Patience.Or(0))
	}
	if p.limited {
		cmd.CPUs, cmd.Memory = p.cfg.Demand.CPUs, p.cfg.Demand.Memory
		p.room--
	}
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
	w.send(taskrunner.FrameConfig, p.config(remote), nil)
	p.workers = append(p.workers, w)
	p.running.Store(w, nil)
	go func() {
		defer p.running.Delete(w)
		defer w.abandon()
		err := cmd.Start()
		if err == nil {
			w.started.Store(true)
			go w.write(in)
			w.read(ctx, p.events, out)
			err = cmd.Wait()
			if text := strings.TrimSpace(said.String()); text != "" {
				err = errors.New(text)
			}
			if err == nil {
				err = errors.New("it ended unexpectedly")
			}
		}
		select {
		case p.events <- event{w: w, gone: true, err: workerError{n, err}}:
		case <-ctx.Done():
		}
	}()
	return w, nil
}

// config returns a worker's configuration.
func (p *pool) config(remote bool) taskrunner.Config {
	conf := taskrunner.Config{Version: taskrunner.Version, Timeout: int64(p.cfg.Timeout), Same: p.cfg.Same && !p.cfg.JSON, Away: remote,
		Check: !remote, Settle: remote || p.cfg.Resume != ""} // a task that is recorded as done never runs again
	for _, a := range p.cfg.Argv {
		conf.Argv = append(conf.Argv, []byte(a))
	}
	return conf
}

// tasksOn returns the number of tasks on a node.
func (p *pool) tasksOn(n ids.Node) (tasks int) {
	for _, w := range p.workers {
		if w.node == n {
			tasks += len(w.tasks)
		}
	}
	return tasks
}

// waiting reports whether an outage delays a worker on a node.
func (p *pool) waiting(n ids.Node) bool {
	return slices.ContainsFunc(p.workers, func(w *worker) bool { return w.node == n && w.waits != "" })
}

// busy returns the number of nodes that have tasks.
func (p *pool) busy() int {
	nodes := map[ids.Node]bool{}
	for _, w := range p.workers {
		if len(w.tasks) > 0 {
			nodes[w.node] = true
		}
	}
	return len(nodes)
}

// remove reports whether a worker was still in the pool, and removes it.
func (p *pool) remove(w *worker) bool {
	i := slices.Index(p.workers, w)
	if i >= 0 {
		p.workers = slices.Delete(p.workers, i, i+1)
	}
	return i >= 0
}

// retire ends the idle workers of unavailable nodes, since a node that is being drained waits for them.
func (p *pool) retire(available map[ids.Node]bool) {
	for _, w := range slices.Clone(p.workers) {
		if !available[w.node] && len(w.tasks) == 0 {
			w.close()
			p.remove(w)
		}
	}
}

// shutDown lets the workers end by themselves, if they do so soon.
func (p *pool) shutDown() {
	for _, w := range p.workers {
		w.close()
	}
	t := time.NewTimer(shutDownLimit)
	defer t.Stop()
	for len(p.workers) > 0 {
		select {
		case e := <-p.events:
			if e.gone {
				p.remove(e.w)
			}
		case <-t.C:
			return // the daemon ends them
		}
	}
}

// relayPauses stops the tasks and this process at each Ctrl-Z, and continues them with it. The loop cannot: it
// may wait for a reader that is stopped too.
func (p *pool) relayPauses(ctx context.Context) {
	for {
		select {
		case <-p.cfg.Stops:
		case <-ctx.Done():
			return
		}
		var all []*worker
		for key := range p.running.Range {
			w := key.(*worker)
			all = append(all, w)
			w.signal(syscall.SIGTSTP)
		}
		wait, cancel := context.WithTimeout(ctx, pauseLimit)
		for _, w := range all {
			select {
			case <-w.paused:
			case <-wait.Done():
			}
		}
		cancel()
		frontend.Raise(syscall.SIGTSTP, false)
		select {
		case <-p.cfg.Stops: // the key was pressed twice
		default:
		}
		for _, w := range all {
			w.signal(syscall.SIGCONT)
		}
	}
}
