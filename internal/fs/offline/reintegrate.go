package offline

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

const (
	// leaderGrace is for how long a volume may lack a session over a working link. An election takes less.
	leaderGrace = 6 * time.Second
	// saveEvery is how often unsynced changes are made durable: on this disk, and in a connected volume.
	saveEvery = time.Second
	// quietFor is for how long programs must have changed nothing before a pass, so that temporary files are not sent.
	quietFor = 500 * time.Millisecond
	// sendEvery is how often changes are sent although programs are not quiet.
	sendEvery = 5 * time.Second
	// restFirst is the pause after a pass that has left the volume disconnected.
	restFirst = 250 * time.Millisecond
	// restMost is the limit up to which that pause doubles after failures.
	restMost = 8 * time.Second
	// lastFlush bounds the flush when the file system is unmounted.
	lastFlush = 3 * time.Second
	// outdatedTries is how often a pass is repeated at once because other nodes changed the same files.
	outdatedTries = 5
)

var (
	errUnreachable = errs.E(errs.Unavailable, "", "", linkDown)
	errDeleted     = errs.E(errs.NotFound, "", "", "the volume was deleted")
)

// run drives a volume until ctx ends or the volume retires.
func (v *volume) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer v.reachable.end() // stops the passes that programs have started
	defer cancel()
	if v.resumes && v.connected.current() == nil {
		v.resumeDisconnected()
	} else if v.resumes {
		wg.Go(func() { v.catchUpInherited(ctx) })
	}
	wg.Go(func() { v.runPasses(ctx) })
	wg.Go(func() { v.runFetches(ctx) })
	wg.Go(func() { v.runSaves(ctx) })
	for ctx.Err() == nil && !v.watch(ctx) {
		clock.Sleep(ctx, tick)
	}
}

// allowed reports whether the volume allows offline work. It did so last if this node has lost its list of volumes.
func (v *volume) allowed() bool {
	info, known := v.t.cfg.Volumes()[v.id]
	return info.Allowed || !known && !v.t.cfg.Deleted(v.id)
}

// watch reacts to the link and the settings. It reports whether the volume has retired.
func (v *volume) watch(ctx context.Context) bool {
	allowed, exists := v.allowed(), !v.t.cfg.Deleted(v.id)
	link := v.t.link.quality(clock.Now())
	unreachable := link == down || !exists || v.t.below.Missed(v.id) >= leaderGrace
	if unreachable {
		v.reachable.end()
	}
	if !v.partial() {
		v.complete.Store(int64(clock.Now()))
	}
	switch {
	case !allowed && v.retire(ctx, !exists):
		return true
	case v.connected.current() == nil && unreachable:
		v.releaseBelow()
		v.rollBack()
	case v.connected.current() == nil:
	case v.cluster.Lost():
		v.disconnect(sessionLost)
	case unreachable && (allowed || !exists):
		v.disconnect(linkDown)
		v.rollBack()
	case link == weak && allowed && !v.locks.inUse() && v.lossless():
		v.withdraw(ctx)
	case !unreachable:
		v.reachable.begin()
		v.confirmFlushed()
	}
	return false
}

// retire stops managing a volume that no longer allows offline work, once nothing depends on its local copy.
func (v *volume) retire(ctx context.Context, deleted bool) bool {
	unused := func() bool {
		return v.local.Clean() && len(v.handles.all()) == 0 && (deleted || v.connected.current() != nil && len(v.local.Conflicts.List()) == 0)
	}
	if !unused() {
		return false
	}
	held, cancel := context.WithTimeout(ctx, switchLimit)
	defer cancel()
	retired := v.gate.close(held) && v.gate.whileClosed(held, func() bool {
		ok := unused()
		if ok {
			v.t.retire(v)
		}
		return ok
	})
	if cancel(); retired {
		for _, id := range v.refs.detach(v.t.below) {
			v.invalidate(id, true)
		}
		v.refs.discard()
		v.switching.Lock()
		defer v.switching.Unlock()
		v.markDisconnected(false)
	}
	return retired
}

func (v *volume) runSaves(ctx context.Context) {
	for failed := false; ctx.Err() == nil; clock.Sleep(ctx, saveEvery) {
		if v.connected.current() != nil {
			soon, cancel := context.WithTimeout(ctx, saveEvery)
			v.flushWithin(soon)
			v.t.learnRoute(soon, v, false)
			cancel()
		}
		err := v.local.Sync()
		if err != nil && !failed && ctx.Err() == nil {
			v.log.Error("cannot save the offline cache", "err", err)
		}
		failed = err != nil
	}
}

// close saves the volume. Changes that cannot be flushed in time are reintegrated after the next start.
func (v *volume) close() error {
	if v.connected.current() != nil && !v.local.Clean() {
		ctx, cancel := context.WithTimeout(context.Background(), lastFlush)
		defer cancel()
		if v.flushWithin(ctx); !v.local.Clean() {
			v.disconnect("the file system is being unmounted")
		}
	}
	return v.local.Close()
}

// runPasses reintegrates a disconnected volume whenever that is possible.
func (v *volume) runPasses(ctx context.Context) {
	var seen localcopy.Tick
	var changedAt, passedAt clock.Instant
	var rest time.Duration
	rests := backoff.New(restFirst, restMost)
	for ; ctx.Err() == nil; clock.Sleep(ctx, tick) {
		now := clock.Now()
		if changed := v.local.Editor.Changed(); changed != seen {
			seen, changedAt = changed, now
		}
		if v.connected.current() != nil || v.t.link.quality(now) == down {
			passedAt = 0
			rests.Reset()
			continue
		}
		if since := now.Sub(passedAt); !v.urgent.Swap(false) && passedAt != 0 && (since < rest || since < sendEvery && now.Sub(changedAt) < quietFor) {
			continue
		}
		if _, err := v.pass(ctx, false); err == nil {
			rests.Reset()
		}
		passedAt, rest = clock.Now(), rests.Next()
	}
}

// startPass makes a pass for a program, whose signals must not abort an upload. The channel closes at its end.
func (v *volume) startPass() <-chan none {
	done := make(chan none)
	go func() {
		defer close(done)
		_, _ = v.pass(context.Background(), false) // the status shows a failure
	}()
	return done
}

// pass sends the pending changes, and connects the volume if the link is strong or programs use locks. sent says that
// the cluster has all changes that were made before the call.
func (v *volume) pass(ctx context.Context, force bool) (sent bool, err error) {
	select {
	case v.stepping <- none{}:
		defer func() { <-v.stepping }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if v.connected.current() != nil {
		return true, nil
	}
	conflicts := len(v.local.Conflicts.List())
	if err = v.reach(ctx); err == nil {
		err = v.online(ctx, func(ctx context.Context) error {
			err := v.send(ctx, force)
			if sent = err == nil; sent && (v.t.link.quality(clock.Now()) == strong || v.locks.inUse() || !v.allowed()) {
				return v.connect(ctx)
			}
			return cmp.Or(err, v.relock(ctx))
		})
	}
	if isMiss(err) {
		err = errUnreachable
	}
	if added := len(v.local.Conflicts.List()) - conflicts; added > 0 {
		v.log.Warn("changes conflict with the cluster's; see unum conflicts", "new", added)
		if tell := v.t.cfg.Conflicted; tell != nil {
			tell(v.name(), added)
		}
		v.t.hoardDue.Notify()
	}
	if ctx.Err() == nil {
		v.setProblem(err)
	}
	return sent, err
}

func (v *volume) send(ctx context.Context, force bool) (err error) {
	now := v.local.View.Now()
	for try := 0; try < outdatedTries && !v.local.Clean(); try++ {
		if err = v.local.Reintegrator.Run(ctx, force); !localcopy.Outdated(err) && !errs.Has(err, errs.BlockTooOld) {
			break
		}
	}
	if _, refused := errors.AsType[*localcopy.RefusedError](err); err == nil || refused && !localcopy.Outdated(err) || errs.Has(err, errs.Unauthorized) || errs.Has(err, errs.Permission) {
		v.offered.Store(uint64(now))
	}
	return err
}

// reach finds out whether the volume answers this user.
func (v *volume) reach(ctx context.Context) error {
	if v.t.cfg.Deleted(v.id) {
		return errDeleted
	}
	if v.reachable.current() != nil {
		return nil
	}
	if v.t.link.quality(clock.Now()) == down {
		return errUnreachable
	}
	ctx, cancel := context.WithTimeout(ctx, leaderGrace)
	defer cancel()
	if _, err := v.local.Fetcher.Restat(ctx, v.id.Root()); err != nil {
		return err
	}
	v.writeBackMappings(ctx) // before a fetch replaces the version that they belong to
	v.local.Editor.AdvanceTimes()
	v.reachable.begin()
	v.t.hoardDue.Notify()
	v.awaitPromises(ctx)
	return nil
}

func (v *volume) setProblem(err error) {
	if errors.Is(err, errUnreachable) || errors.Is(err, errBusy) {
		err = nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err != nil && v.problem == nil {
		v.log.Warn("cannot reintegrate; the changes stay on this machine", "err", err)
	}
	v.problem = err
}
