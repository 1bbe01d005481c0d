package agent

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
)

// A borrowing job is one that must yield when the owner of a lent workstation returns. While the node is reclaimed for
// its owner, such jobs are suspended, except while they migrate. The queue's scheduler takes its own tasks away, and
// the node migrates the others.

const (
	// reclaimPoll is how often borrowing jobs are checked while the node is reclaimed or one of them has yet to be thawed.
	reclaimPoll = 100 * time.Millisecond
	// reclaimMoves is how many of them migrate at a time: more would only stand still for longer.
	reclaimMoves = 3
	// migrateRetryFirst is the pause after a borrowing job has failed to migrate. It doubles up to migrateRetryLimit,
	// because each attempt thaws the job.
	migrateRetryFirst = 5 * time.Second
	migrateRetryLimit = 10 * time.Minute
)

// borrowing makes a job yield to the node's owner. j.steering guards attempts.
type borrowing struct {
	j        *job
	attempts yieldAttempts
}

// yieldAttempts is what the node has tried with a borrowing job since the node was reclaimed.
type yieldAttempts struct {
	freezeAt  time.Time       // not before
	migrateAt time.Time       // not before
	pauses    backoff.Backoff // after failed migrations
	immovable bool            // no node can take the job as it is
}

func newBorrowing(j *job) borrowing { return borrowing{j, noYieldAttempts()} }

func noYieldAttempts() yieldAttempts {
	return yieldAttempts{pauses: backoff.New(migrateRetryFirst, migrateRetryLimit)}
}

// SetReclaimed says whether the node is reserved for its owner. It does not block, and may precede Run.
func (m *Manager) SetReclaimed(reclaimed bool) {
	m.reclaimed.Store(reclaimed)
	m.wakeReclaimLoop()
}

// wakeReclaimLoop wakes YieldToOwner.
func (m *Manager) wakeReclaimLoop() {
	select {
	case m.reclaimChanged <- struct{}{}:
	default:
	}
}

// applies reports whether the job yields to the node's owner. What root has sent to this very node does not, because
// that is how a machine is administered.
func (b *borrowing) applies() bool {
	j := b.j
	r := j.record()
	return j.queued || j.l.Guest || j.home != j.m.cfg.Self && (!proto.SentByRoot(&r) || proto.IsWorker(&r))
}

// mustYield reports whether the job must not run here now.
func (b *borrowing) mustYield() bool { return b.j.m.reclaimed.Load() && b.applies() }

// errReclaimed is the refusal of a borrowing job.
func (m *Manager) errReclaimed() error {
	return errs.E(errs.Busy, "", "", "node %v is reserved for its owner", m.cfg.Self)
}

// MigrateFunc moves a job of this node to the cheapest other node. Class NotSupported: no node can take it as it is.
type MigrateFunc func(ctx context.Context, job ids.Job, reason string) error

// YieldToOwner freezes, migrates and thaws borrowing jobs until ctx ends. elsewhere reports whether any other node
// takes jobs.
func (m *Manager) YieldToOwner(ctx context.Context, move MigrateFunc, elsewhere func() bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	moves := make(chan struct{}, reclaimMoves)
	for ctx.Err() == nil {
		reclaimed := m.reclaimed.Load()
		again, canLeave := reclaimed, reclaimed && elsewhere()
		for _, j := range m.liveJobs() {
			if !j.borrowing.applies() || !reclaimed && !j.suspension.active() {
				continue
			}
			if again = true; !j.steering.TryLock() {
				continue
			}
			wg.Go(func() {
				defer func() {
					if j.steering.Unlock(); reclaimed && !m.reclaimed.Load() { // the loop may have missed a late freeze
						m.wakeReclaimLoop()
					}
				}()
				ctx, release, serving := j.hold()
				if !serving {
					return
				}
				defer release()
				if j.borrowing.freezeOrThaw(ctx); !canLeave || !j.borrowing.mayMigrate() {
					return
				}
				select {
				case moves <- struct{}{}:
					j.borrowing.migrate(ctx, move)
					<-moves
					j.borrowing.freezeOrThaw(ctx)
				default:
				}
			})
		}
		var tick <-chan time.Time
		if again {
			tick = time.After(reclaimPoll)
		}
		select {
		case <-ctx.Done():
		case <-m.reclaimChanged:
		case <-tick:
		}
	}
}

// freezeOrThaw freezes or thaws a borrowing job, as far as the queue's order allows. j.steering is held.
func (b *borrowing) freezeOrThaw(ctx context.Context) {
	j := b.j
	j.mu.Lock()
	task, live, signalled := j.orders.lastTask(), j.started && !closed(j.over), j.suspension.signals().lethal
	j.mu.Unlock()
	var err error
	switch {
	case !live, time.Now().Before(b.attempts.freezeAt):
	case task != nil && task.Want >= queuestate.Requeue: // it gets its grace period
	case signalled:
		if err = j.suspension.resume(); err == nil {
			b.attempts.freezeAt = time.Now().Add(queuedGrace)
		}
	case b.mustYield():
		err = j.suspension.suspend(ctx)
	case !j.queued || task != nil && task.Want == queuestate.Run:
		b.attempts, err = noYieldAttempts(), j.suspension.resume()
	}
	if err != nil && !errs.Has(err, errs.Stale) && ctx.Err() == nil {
		j.m.cfg.Log.Warn("cannot freeze or thaw a borrowing job", "job", j.l.Job, "err", err)
		b.attempts.freezeAt = time.Now().Add(orderPause)
	}
}

// mayMigrate reports whether the node should try to migrate a borrowing job now. j.steering is held.
func (b *borrowing) mayMigrate() bool {
	j := b.j
	r := j.record()
	return !j.queued && !proto.IsWorker(&r) && !r.Local.Replica.Replaced() && b.mustYield() && j.suspension.active() && !j.unsettled.Load() && !j.mount.paused() &&
		!b.attempts.immovable && time.Now().After(b.attempts.migrateAt)
}

// migrate thaws a borrowing job, which CRIU requires, and migrates it as a drain would. j.steering is held.
func (b *borrowing) migrate(ctx context.Context, move MigrateFunc) {
	j := b.j
	if j.suspension.resume() != nil {
		return
	}
	reason := fmt.Sprintf("node %v was reclaimed for its owner", j.m.cfg.Self)
	if err := move(ctx, j.l.Job, reason); err != nil {
		a := &b.attempts
		a.migrateAt, a.immovable = time.Now().Add(a.pauses.Next()), errs.Has(err, errs.NotSupported)
	}
}

// HasBorrowingJobs reports whether borrowing jobs would stop if the machine suspended. The owner's return freezes them
// anyway, so they do not count while the node is reclaimed.
func (m *Manager) HasBorrowingJobs() bool {
	return !m.reclaimed.Load() && slices.ContainsFunc(m.liveJobs(), func(j *job) bool { return j.borrowing.applies() })
}
