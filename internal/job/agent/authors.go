package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/job/proto"
)

// Attribution is the file system's knowledge of which job uses which files.
type Attribution interface {
	Authors() *authors.Registry
	JobEnded(j authors.Job, unlist func()) *authors.Author
	// SecureJob is Config.Secure for a job that began at an instant. It omits volumes that the job cannot have used.
	SecureJob(ctx context.Context, began clock.Instant) error
	// HasUndoLog reports whether the daemon logs the job's changes for a checkpoint.
	HasUndoLog(ids.Job) bool
	// WritingUndoLog reports whether it is logging a change of any job right now.
	WritingUndoLog() bool
}

// authorship is a job's state in the Attribution, through which the job's writes are made durable.
type authorship struct {
	j      *job
	former int // see authors.Job.FormerSandbox
	once   sync.Once
	ending atomic.Bool
	ended  atomic.Pointer[authors.Author]
}

// Authors implements authors.Registry.Jobs.
func (m *Manager) Authors() (all []authors.Job, known bool) {
	m.mu.Lock()
	jobs, known := slices.Collect(maps.Values(m.jobs)), m.recovered
	m.mu.Unlock()
	for _, j := range jobs {
		if j.author.listed() && j.record().State != jobstate.Waiting {
			all = append(all, j.author.describe())
		}
	}
	return all, known && !m.strays.expected()
}

// describe returns the job as the file system needs to know it.
func (au *authorship) describe() authors.Job {
	j := au.j
	r := j.record()
	j.mu.Lock()
	restored := j.arriving || r.Moves > 0 || j.l.From != nil // the daemon has opened its files
	started := j.started && !j.arriving
	j.mu.Unlock()
	root, n := j.boundTo()
	return authors.Job{ID: r.ID, Incarnation: r.Incarnation, Sandbox: j.task.PID(), Restartable: j.restart != never,
		FormerSandbox: au.former, Unstarted: !started, Visitor: j.l.Visit() != nil,
		Attached: !r.Spec.Detached, Root: root, RootIncarnation: n, Local: root == 0 && !j.evictable(),
		Opaque: restored || r.Local.Every > 0 || r.Local.InTransaction || j.m.cfg.Files.HasUndoLog(r.ID),
		Idle:   started && !r.Local.InTransaction && !j.unsettled.Load() && j.move.Idle() && !j.m.cfg.Files.WritingUndoLog(),
		Kill:   func(why string) { j.kill(j.m.killed(why)) }}
}

// end tells the file system that the job's processes are gone, before its shim can serve another job.
func (au *authorship) end() {
	if files := au.j.m.cfg.Files; files != nil {
		au.once.Do(func() { au.ended.Store(files.JobEnded(au.describe(), func() { au.ending.Store(true) })) })
	}
}

// standing reports whether the job was certainly not affected by a lost session. It returns an error if the job's
// changes were refused.
func (au *authorship) standing() (spared bool, refused error) {
	j := au.j
	if j.m.cfg.Files == nil {
		return false, nil
	}
	a := au.find()
	return !au.describe().Opaque && j.m.cfg.Files.Authors().Spared(a, j.from), a.Check()
}

func (au *authorship) find() *authors.Author {
	if a := au.ended.Load(); a != nil {
		return a
	}
	return au.j.m.cfg.Files.Authors().Find(au.describe())
}

func (au *authorship) secureRemote(ctx context.Context, began clock.Instant) error {
	j := au.j
	if j.m.cfg.SecureRemote == nil {
		return nil
	}
	return j.m.cfg.SecureRemote(ctx, au.find(), j.record().Spec.UID, began)
}

// flush makes the job's writes durable. It fails if any may be lost.
func (au *authorship) flush(ctx context.Context) error {
	j := au.j
	secure := j.m.cfg.Secure
	if j.m.cfg.Files != nil {
		secure = j.m.cfg.Files.SecureJob
	}
	err := j.m.flush(ctx, secure, j.from)
	spared, refused := au.standing()
	if spared && errors.Is(err, authors.ErrLost) {
		err, refused = nil, nil
	}
	if err = cmp.Or(refused, err); err != nil {
		return err
	}
	return j.m.flush(ctx, au.secureRemote, j.from)
}

// listed reports whether the file system still counts the job among those that run.
func (au *authorship) listed() bool { return !au.ending.Load() }

// flushAtExit is flush for a job whose processes have ended. A stopping daemon skips it for a job that it has killed,
// because the last node to stop has no majority to wait for.
func (au *authorship) flushAtExit(x *exitState) {
	if x.flush && (x.exited || !au.j.m.stopping()) {
		x.unflushed = au.flush(context.Background())
	}
}

// failIfUnflushed replaces the end e of a program that has exited, if its writes may be lost.
func (au *authorship) failIfUnflushed(x *exitState, e *proto.Ending) *proto.Ending {
	if !x.exited || x.unflushed == nil {
		return e
	}
	return au.j.restart.unflushed(e, au.j.m.cfg.Self, x.unflushed)
}
