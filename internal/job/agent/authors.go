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

// authorship is a job's state in the Attribution.
type authorship struct {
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
		if !j.author.ending.Load() && j.record().State != jobstate.Waiting {
			all = append(all, j.asAuthor())
		}
	}
	return all, known && !m.strays.expected()
}

func (j *job) asAuthor() authors.Job {
	r := j.record()
	j.mu.Lock()
	restored := j.arriving || r.Moves > 0 || j.l.From != nil // the daemon has opened its files
	started := j.started && !j.arriving
	j.mu.Unlock()
	root, n := j.boundTo()
	return authors.Job{ID: r.ID, Incarnation: r.Incarnation, Sandbox: j.task.PID(), Restartable: j.restart != never,
		FormerSandbox: j.author.former, Unstarted: !started, Visitor: j.l.Visit() != nil,
		Attached: !r.Spec.Detached, Root: root, RootIncarnation: n, Local: root == 0 && !j.evictable(),
		Opaque: restored || r.Local.Every > 0 || r.Local.InTransaction || j.m.cfg.Files.HasUndoLog(r.ID),
		Idle:   started && !r.Local.InTransaction && !j.unsettled.Load() && j.move.Idle() && !j.m.cfg.Files.WritingUndoLog(),
		Kill:   func(why string) { j.kill(j.m.killed(why)) }}
}

// endAuthor tells the file system that the job's processes are gone, before its shim can serve another job.
func (j *job) endAuthor() {
	if files := j.m.cfg.Files; files != nil {
		j.author.once.Do(func() { j.author.ended.Store(files.JobEnded(j.asAuthor(), func() { j.author.ending.Store(true) })) })
	}
}

// standing reports whether the job was certainly not affected by a lost session. It returns an error if the job's
// changes were refused.
func (j *job) standing() (spared bool, refused error) {
	if j.m.cfg.Files == nil {
		return false, nil
	}
	a := j.findAuthor()
	return !j.asAuthor().Opaque && j.m.cfg.Files.Authors().Spared(a, j.from), a.Check()
}

func (j *job) findAuthor() *authors.Author {
	if a := j.author.ended.Load(); a != nil {
		return a
	}
	return j.m.cfg.Files.Authors().Find(j.asAuthor())
}

func (j *job) secureRemote(ctx context.Context, began clock.Instant) error {
	if j.m.cfg.SecureRemote == nil {
		return nil
	}
	return j.m.cfg.SecureRemote(ctx, j.findAuthor(), j.record().Spec.UID, began)
}

// flush makes the job's writes durable. It fails if any may be lost.
func (j *job) flush(ctx context.Context) error {
	secure := j.m.cfg.Secure
	if j.m.cfg.Files != nil {
		secure = j.m.cfg.Files.SecureJob
	}
	err := j.m.flush(ctx, secure, j.from)
	spared, refused := j.standing()
	if spared && errors.Is(err, authors.ErrLost) {
		err, refused = nil, nil
	}
	if err = cmp.Or(refused, err); err != nil {
		return err
	}
	return j.m.flush(ctx, j.secureRemote, j.from)
}
