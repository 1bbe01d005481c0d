// Package process is the driver that runs a job as Linux processes.
//
// Each job has a shim (package shim), which is PID 1 of the job's namespaces and owns its cgroup. The shim
// assumes the user's identity and limits, starts the program and enforces its lease. The daemon talks to it
// over a socket, the link. Idle shims wait in a pool, and a shim whose attached or queued job has ended returns there.
//
// Invariants:
//   - The next job in a shim finds no process, descriptor, key or memory of the previous one.
//   - A cgroup belongs to its shim and is removed with it. A shim whose job was detached, had limits or was
//     frozen gets new cgroups before its next job (regroup.go).
//   - A job's limits are in force before its program exists (limits.go).
//   - A job's PIDs come from ranges that the cluster state has granted to this node (pids.go).
//
// Lock order: task.control, task.sending, task.mu. Only task.sending is held while writing to a shim, which
// may be frozen.
//
// Failures: shims survive the daemon. The next daemon finds those of detached jobs by their handles, and those
// of attached jobs reconnect through the control socket (recover.go).
package process

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/shim"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
)

// Config is what New needs.
type Config struct {
	Self ids.Node
	Log  *slog.Logger
	Dir  string // the node's data directory
	// Exe is the binary that contains the shim. New opens it, so replacing the file later has no effect.
	Exe string
	// Cgroup is the path of the node's cgroup below the root of each hierarchy, such as "unum/n2".
	// CgroupParent, if set, replaces that root in the unified hierarchy.
	Cgroup, CgroupParent string

	Socket string     // the control socket, where shims find the next daemon
	Mount  string     // the mount point of the shared file system
	Output logs.Bound // how much output of a detached job is kept

	Patience driver.Patience

	// PIDs supplies the PIDs of jobs. Nil: jobs on different nodes may have the same.
	PIDs PIDs
	// Jobs returns the number of jobs on this node.
	Jobs func() int
	// Ended reports whether a job is known to run on no node.
	Ended func(context.Context, ids.Job) bool
}

// reclaimEvery is how often the PIDs of jobs that moved away and have ended are reclaimed.
const reclaimEvery = 10 * time.Second

// Driver implements driver.Driver.
type Driver struct {
	opened chan struct{} // closed when Open has ended

	cfg   Config
	exe   int // O_PATH descriptor of cfg.Exe
	cg    *cgroups
	pids  pidPool
	ready chan *sandbox  // idle shims
	wg    sync.WaitGroup // background work
	noCPU sync.Once      // warns that CPU limits are not enforced

	noCpuset sync.Once // warns that a cpuset has failed

	processors   processors
	recycleLimit time.Duration // tests raise it

	mu       sync.Mutex       // guards what follows
	base     context.Context  // of Serve; nil before
	filling  bool             // Prewarm is at work
	checking map[ids.Job]bool // jobs in Check
	adopted  map[string]bool  // names of the cgroups of recovered tasks, until Serve
}

// New returns the process driver.
func New(cfg Config) (*Driver, error) {
	fd, err := unix.Open(cfg.Exe, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errs.Wrap(err, "open the program that starts jobs", cfg.Exe)
	}
	// A high number keeps it clear of the descriptors that a child is given.
	high, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 64)
	unix.Close(fd)
	if err != nil {
		return nil, errs.Wrap(err, "open the program that starts jobs", cfg.Exe)
	}
	d := &Driver{cfg: cfg, exe: high, cg: &cgroups{}, ready: make(chan *sandbox, maxReady), checking: map[ids.Job]bool{}, adopted: map[string]bool{}}
	d.opened, d.processors.taken = make(chan struct{}), map[*task]unix.CPUSet{}
	d.recycleLimit = recycleLimit
	d.pids = pidPool{grant: cfg.PIDs, log: cfg.Log, wg: &d.wg, lent: map[ids.Job]*os.File{}}
	return d, nil
}

// Open implements driver.Driver.
func (d *Driver) Open() (err error) {
	defer close(d.opened)
	if d.cfg.Cgroup != "" {
		if d.cg, err = openCgroups(d.cfg.CgroupParent, d.cfg.Cgroup); err != nil {
			d.cfg.Log.Warn("some cgroups are unusable", "err", err)
		}
	}
	return d.pids.open(filepath.Join(d.cfg.Dir, numbersFile))
}

// Serve implements driver.Driver.
func (d *Driver) Serve(ctx context.Context) {
	d.mu.Lock()
	d.cg.sweep(d.adopted)
	clear(d.adopted)
	d.base = ctx
	d.mu.Unlock()
	d.pids.more(ctx)
	d.wg.Go(d.Prewarm)
	d.wg.Go(func() {
		for {
			select {
			case <-time.After(reclaimEvery):
				d.pids.reclaim(ctx, d.cfg.Ended)
				d.pids.trim(ctx, d.cfg.Jobs)
			case <-ctx.Done():
				return
			}
		}
	})
}

// serving returns the context of Serve, or nil if the driver is not serving.
func (d *Driver) serving() context.Context {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.base == nil || d.base.Err() != nil {
		return nil
	}
	return d.base
}

// Close implements driver.Driver.
func (d *Driver) Close() {
	d.mu.Lock()
	d.base = nil
	d.mu.Unlock()
	d.wg.Wait()
	d.DiscardIdle()
	d.pids.close()
	d.cg.close()
	unix.Close(d.exe)
}

// NewTask implements driver.Driver.
func (d *Driver) NewTask(id ids.Job, dir string) driver.Task { return d.newTask(id, dir) }

func (d *Driver) newTask(id ids.Job, dir string) *task {
	return &task{d: d, id: id, dir: dir, cg: &cgroup{}, done: make(chan struct{})}
}

// Check implements driver.Driver. A job gets one shim at a time, because a check can hang in a file system.
func (d *Driver) Check(id ids.Job, spec *driver.Spec) error {
	failed := func(format string, args ...any) error {
		return &driver.StartError{Code: jobapi.CodeFailed, Text: fmt.Sprintf(format, args...)}
	}
	d.mu.Lock()
	busy := d.checking[id]
	d.checking[id] = true
	d.mu.Unlock()
	if busy {
		return failed("node %v is still checking whether it has what the command needs", d.cfg.Self)
	}
	box, err := d.take()
	defer func() {
		go func() { // a shim that waits for a file system does not die before that answers
			if box != nil {
				box.discard()
			}
			d.mu.Lock()
			delete(d.checking, id)
			d.mu.Unlock()
		}()
	}()
	if err != nil {
		return failed("cannot start the shim: %v", err)
	}
	if spec.Limits.Memory > 0 && box.cg.with(unified.Dir.HasMemory) == "" {
		return d.cannotLimit("memory", errNoMemoryController)
	}
	box.link.SetDeadline(d.startDeadline())
	if base := d.serving(); base != nil { // nothing else ends a check when the daemon stops
		defer context.AfterFunc(base, func() { box.link.SetDeadline(time.Unix(1, 0)) })()
	}
	s := shimSpec(spec)
	s.Look, s.Only = true, true
	var from shim.FromShim
	if err = shim.Give(box.link, shim.ToShim{Spec: s}, nil); err == nil {
		err = shim.Read(box.link, &from)
	}
	switch {
	case err != nil:
		return failed("node %v cannot check whether it has what the command needs: %v", d.cfg.Self, err)
	case from.Failed != nil:
		return d.explain(spec, from.Failed)
	}
	return nil
}

func (d *Driver) startDeadline() time.Time {
	return time.Now().Add(d.cfg.Patience.AtLeast(driver.StartTimeout))
}

func shimSpec(s *driver.Spec) *shim.Spec {
	return &shim.Spec{Program: s.Program, UID: s.User.UID, GID: s.User.GID, Groups: s.User.Groups, Root: (*shim.Root)(s.Root),
		Note: s.Note, Secrets: s.Secrets, Server: s.Server, Away: s.Remote, Look: s.Check, Like: s.Like, Binds: s.Binds, Grafts: s.Grafts}
}

// explain says why a program did not start, in a shell's words where a shell has any.
func (d *Driver) explain(spec *driver.Spec, f *shim.Failed) *driver.StartError {
	e := &driver.StartError{Code: jobapi.CodeFailed, Lacks: f.Lacks(), Cwd: f.Step == shim.StepChdir}
	en, name, node := syscall.Errno(f.Errno), string(spec.Program.Argv[0]), d.cfg.Self
	switch f.Step {
	case shim.StepChdir:
		e.Text = fmt.Sprintf("cannot enter the working directory %s on node %v: %s", spec.Program.Cwd, node, jobapi.Strerror(en))
	case shim.StepExec:
		switch e.Code = jobapi.CodeNotFound; {
		case f.Text != "": // what the command needs
			e.Text = fmt.Sprintf("%s: %s: command not found", name, f.Text)
		case en == unix.ENOENT && !strings.Contains(name, "/"):
			e.Text = name + ": command not found"
		case en == unix.ENOENT:
			e.Text = name + ": No such file or directory"
		case f.IsDir:
			e.Text, e.Code = name+": Is a directory", jobapi.CodeNotExecutable
		default:
			e.Text, e.Code = name+": "+jobapi.Strerror(en), jobapi.CodeNotExecutable
		}
	case shim.StepRoot:
		e.Text = fmt.Sprintf("cannot set up the command's root on node %v: %s", node, f.Text)
	case shim.StepIdentity:
		e.Text = fmt.Sprintf("cannot become user %d on node %v: %s", spec.User.UID, node, jobapi.Strerror(en))
	case shim.StepTerminal:
		e.Text = fmt.Sprintf("cannot set up the command's terminal on node %v: %s", node, jobapi.Strerror(en))
	default:
		e.Text = fmt.Sprintf("cannot prepare the command on node %v: %s", node, f.Text)
	}
	return e
}
