package agent

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// While a node is reclaimed for its owner, its guests are suspended, except while they leave. The queue's scheduler
// takes its tasks away; the node migrates the other guests.

const (
	// guestsEvery is how often guests are checked while the node is reclaimed or one of them has yet to be thawed.
	guestsEvery = 100 * time.Millisecond
	// leaveFirst is the pause after a guest has failed to migrate. It doubles up to leaveMost, because each attempt
	// thaws the guest.
	leaveFirst = 5 * time.Second
	leaveMost  = 10 * time.Minute
)

// visit is what the node has tried with a guest since it was reclaimed.
type visit struct {
	freezeAt time.Time     // not before
	leaveAt  time.Time     // not before
	pause    time.Duration // after the last failed migration
	stays    bool          // no node can take it as it is
}

// SetReclaimed says whether the node is reserved for its owner. It does not block, and may precede Run.
func (m *Manager) SetReclaimed(reclaimed bool) {
	m.reclaimed.Store(reclaimed)
	m.checkGuests()
}

// checkGuests wakes TendGuests.
func (m *Manager) checkGuests() {
	select {
	case m.guestsChanged <- struct{}{}:
	default:
	}
}

// guest reports whether the job yields to the node's owner. What root has sent to this very node does not, because
// that is how a machine is administered.
func (j *job) guest() bool {
	r := j.record()
	return j.queued || j.l.Guest || j.home != j.m.cfg.Self && (!sentByRoot(&r) || proto.IsWorker(&r))
}

// inGuest reports whether a process belongs to a guest. A job can change its environment, but its processes stay
// below its shim. m may be nil.
func (m *Manager) inGuest(pid int) bool {
	if m == nil || procinfo.Namespace(pid, "pid") == procinfo.Namespace(os.Getpid(), "pid") {
		return false
	}
	shims := ancestors(pid)
	return slices.ContainsFunc(m.liveJobs(), func(j *job) bool { return shims[j.task.PID()] && j.guest() })
}

// unwelcome reports whether the job must not run here now.
func (j *job) unwelcome() bool { return j.m.reclaimed.Load() && j.guest() }

// errReclaimed is the refusal of a guest.
func (m *Manager) errReclaimed() error {
	return errs.E(errs.Busy, "", "", "node %v is reserved for its owner", m.cfg.Self)
}

// frozenWhy says why the job is suspended, or returns "".
func (j *job) frozenWhy() string {
	switch {
	case !j.suspended() && j.lapsed():
		return j.lapseWhy()
	case !j.suspended():
		return ""
	case j.queued && !j.unwelcome():
		return "the queue has suspended it"
	}
	return fmt.Sprintf("node %v is reserved for its owner", j.m.cfg.Self)
}

// TendGuests freezes, migrates and thaws guests until ctx ends. elsewhere reports whether any other node takes jobs.
func (m *Manager) TendGuests(ctx context.Context, home *Home, elsewhere func() bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	moves := make(chan struct{}, drainMoves)
	for ctx.Err() == nil {
		reclaimed := m.reclaimed.Load()
		again, canLeave := reclaimed, reclaimed && elsewhere()
		for _, j := range m.liveJobs() {
			if !j.guest() || !reclaimed && !j.suspended() {
				continue
			}
			if again = true; !j.steering.TryLock() {
				continue
			}
			wg.Go(func() {
				defer func() {
					if j.steering.Unlock(); reclaimed && !m.reclaimed.Load() { // the loop may have missed a late freeze
						m.checkGuests()
					}
				}()
				ctx, release, serving := movable{j}.Hold()
				if !serving {
					return
				}
				defer release()
				if j.tend(ctx); !canLeave || !j.mayLeave() {
					return
				}
				select {
				case moves <- struct{}{}:
					j.leave(ctx, home)
					<-moves
					j.tend(ctx)
				default:
				}
			})
		}
		var tick <-chan time.Time
		if again {
			tick = time.After(guestsEvery)
		}
		select {
		case <-ctx.Done():
		case <-m.guestsChanged:
		case <-tick:
		}
	}
}

// tend freezes or thaws a guest, as far as the queue's order allows. j.steering is held.
func (j *job) tend(ctx context.Context) {
	j.mu.Lock()
	task, live, told := j.orders.task, j.started && !closed(j.over), j.frozen != nil && j.frozen.told
	j.mu.Unlock()
	var err error
	switch {
	case !live, time.Now().Before(j.visit.freezeAt):
	case task != nil && task.Want >= queuestate.Requeue: // it gets its grace period
	case told:
		if err = j.resume(); err == nil {
			j.visit.freezeAt = time.Now().Add(queuedGrace)
		}
	case j.unwelcome():
		err = j.suspend(ctx)
	case !j.queued || task != nil && task.Want == queuestate.Run:
		j.visit, err = visit{}, j.resume()
	}
	if err != nil && !errs.Has(err, errs.Stale) && ctx.Err() == nil {
		j.m.cfg.Log.Warn("cannot freeze or thaw a guest job", "job", j.l.Job, "err", err)
		j.visit.freezeAt = time.Now().Add(orderPause)
	}
}

// mayLeave reports whether the node should try to migrate a guest now. j.steering is held.
func (j *job) mayLeave() bool {
	r := j.record()
	return !j.queued && !proto.IsWorker(&r) && !r.Local.Replica.Replaced() && j.unwelcome() && j.suspended() && !j.unsettled.Load() && !j.paused() &&
		!j.visit.stays && time.Now().After(j.visit.leaveAt)
}

// leave thaws a guest, which CRIU requires, and migrates it as a drain would. j.steering is held.
func (j *job) leave(ctx context.Context, home *Home) {
	if j.resume() != nil {
		return
	}
	reason := fmt.Sprintf("node %v was reclaimed for its owner", j.m.cfg.Self)
	if _, err := home.Migrate(ctx, Wish{Job: j.l.Job, Reason: reason, Unasked: true}); err != nil {
		v := &j.visit
		v.pause = min(max(2*v.pause, leaveFirst), leaveMost)
		v.leaveAt, v.stays = time.Now().Add(v.pause), errs.Has(err, errs.NotSupported)
	}
}
