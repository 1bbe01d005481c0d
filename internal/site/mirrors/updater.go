package mirrors

import (
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/catalog"
)

const (
	// minRetry and maxRetry bound the pause after a failed update.
	minRetry, maxRetry = time.Second, 20 * time.Second
	// storeEvery is how often an unchanged mirror stores that it is current. Each time wakes its volume.
	storeEvery = 10 * time.Minute
	// maxRequests bounds the requests of one update: another follows a resumed or damaged transfer, a rollback and a kept state.
	maxRequests = 8
	// damagedRest is how many times its own duration an update pauses after it has failed on damaged data, because each
	// attempt reads from the start.
	damagedRest = 10
	// maxPruned bounds the snapshots that one update deletes, so that a clock that is wrong for a moment costs few.
	maxPruned = 2
)

// progress is meta.Mirror.Progress. Without a Target, the live files can only be rolled back or replaced.
type progress struct {
	Transfer transfer `cbor:"1,keyasint"`
	Aside    string   `cbor:"2,keyasint,omitempty"` // see archive.Update
	Asked    int64    `cbor:"3,keyasint,omitempty"` // when the target was requested
}

// updater keeps one mirror, with one version of its settings.
type updater struct {
	*Service
	volume   state.Volume
	settings catalog.MirrorSettings
	stop     context.CancelFunc
	hurry    notify.Signal
	began    time.Time
	received atomic.Uint64
	status   status // Service.mu guards it

	fruitless int  // attempts in a row that the source has answered, and that have not advanced
	damaged   bool // a transfer has met damaged data, and none has succeeded since

	// These are as last read or written.
	mirror    meta.Mirror
	snapshots history
	lacking   gaps // of the shown state
}

func (u *updater) report(edit func(*status)) {
	u.mu.Lock()
	defer u.mu.Unlock()
	edit(&u.status)
}

func (u *updater) run(ctx context.Context) {
	for retries := backoff.New(minRetry, maxRetry); ctx.Err() == nil; {
		began := clock.Now()
		err := u.update(ctx)
		if ctx.Err() != nil {
			return
		}
		problem, wait := "", u.settings.Every-clock.Now().Sub(began)
		if err != nil {
			problem, wait = errs.Line(err), retries.Next()
			if isDamage(err) {
				wait = max(wait, damagedRest*clock.Now().Sub(began))
			}
		} else if retries.Reset(); u.lacking.State != "" && !u.settings.Promote {
			problem = "the mirror " + u.lacking.describe() + "; restore or remove them there"
		}
		u.report(func(st *status) {
			if st.Problem == "" && err != nil {
				u.cfg.Log.Warn("cannot update a mirror", "volume", u.volume.Name, "err", problem)
			}
			st.Attempt, st.Problem, st.Copying = began, problem, false
		})
		select {
		case <-time.After(wait):
		case <-u.hurry:
		case <-ctx.Done():
		}
	}
}

func (u *updater) update(ctx context.Context) error {
	if err := u.load(ctx); err != nil {
		return err
	}
	// The settings are checked after the revision was read, so a former leader cannot undo a promotion or demotion.
	v, _, err := u.cfg.Volumes.Named(ctx, u.volume.Name)
	if err != nil || v.ID != u.volume.ID || catalog.SettingsOf(v).Mirror != u.settings {
		u.wake.Notify()
		return cmp.Or(err, error(errs.E(errs.Stale, "", "", "the mirror's settings have changed")))
	}
	if u.settings.Promote {
		return u.promote(ctx)
	}
	if u.mirror.Writer == 0 {
		err = u.demote(ctx)
	}
	for n := 0; err == nil && n < maxRequests; n++ {
		var current bool
		if current, err = u.pull(ctx); current {
			return cmp.Or(err, u.prune(ctx))
		}
	}
	if errs.Has(err, errs.NoSpace) || errs.Has(err, errs.TooLarge) {
		_ = u.prune(ctx) // the first error says more
	}
	return cmp.Or(err, error(errs.E(errs.Corrupt, "", "", "the other site keeps choosing another base")))
}

func (u *updater) load(ctx context.Context) error {
	err := u.read(ctx, u.volume.ID, func(now meta.View) (err error) {
		if u.mirror, err = now.Mirror(); err != nil {
			return err
		}
		return u.loadSnapshots(now)
	})
	u.report(func(st *status) { st.Current = cmp.Or(st.Current, u.mirror.Current) })
	return err
}

// loadSnapshots reads the history, and the gaps of the state that u.mirror shows.
func (u *updater) loadSnapshots(now meta.View) (err error) {
	if u.snapshots, err = now.Snapshots(); err != nil {
		return err
	}
	if u.lacking, err = readGaps(now.At(u.shown()), u.volume.ID, u.shown().Name); err != nil {
		return err
	}
	u.report(func(st *status) {
		st.Lacks, st.Replaced, st.BeforeLoss = u.lacking.describe(), u.snapshots.withPrefix(replacedPrefix), u.snapshots.withPrefix(beforeLossPrefix)
	})
	return nil
}

func (u *updater) shown() meta.Snapshot {
	return u.snapshots.find(func(s meta.Snapshot) bool { return s.ID == u.mirror.Shown })
}

// commit changes the mirror's state, unless another node has done so since it was read. It makes this node the writer.
func (u *updater) commit(ctx context.Context, take *meta.TakeSnapshot, edit func(*meta.Mirror)) error {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	// Changes from an earlier attempt must not arrive later, least of all after another node has been the writer.
	if err := u.cfg.Tree.SettleVolume(ctx, u.volume.ID); err != nil {
		return err
	}
	q := server.MirrorRequest{Caller: server.Caller{Group: u.volume.ID.Group()}, Change: meta.MirrorChange{State: u.mirror, Snapshot: take}}
	q.Change.State.Writer = u.cfg.Self
	edit(&q.Change.State)
	q.Flush = q.Change.State.Writer != u.mirror.Writer
	var m meta.Mirror
	if _, err := u.cfg.Replicas.CallLeader(ctx, u.volume, server.MethodMirror, q, &m); err != nil {
		return err
	}
	if m.Current != u.mirror.Current {
		u.report(func(st *status) { st.Current = m.Current })
	}
	if u.mirror = m; take == nil {
		return nil
	}
	return u.read(ctx, u.volume.ID, u.loadSnapshots)
}

// demote closes the volume to other writers. A snapshot keeps its files, if it has any.
func (u *updater) demote(ctx context.Context) error {
	now := u.cfg.Clock.Wall()
	name := unsentPrefix + now.UTC().Format(nameTime)
	err := u.commit(ctx, &meta.TakeSnapshot{Name: name, Time: now.UnixNano()}, func(m *meta.Mirror) { m.Current = 0 })
	if err != nil || u.shown().Inodes > 1 {
		return err
	}
	if err := u.commit(ctx, nil, func(m *meta.Mirror) { m.Shown = 0 }); err != nil {
		return err
	}
	return u.dropSnapshot(ctx, u.volume, name)
}

// promote returns to the last complete state, and opens the volume.
func (u *updater) promote(ctx context.Context) (err error) {
	if len(u.mirror.Progress) > 0 {
		err = u.rollBack(ctx, u.shown())
	}
	if err == nil {
		err = u.dropPartial(ctx)
	}
	if err == nil {
		err = u.commit(ctx, nil, func(m *meta.Mirror) { m.Writer, m.Shown = 0, 0 })
	}
	if err != nil {
		return err
	}
	defer u.wake.Notify()
	return u.cfg.Volumes.Update(ctx, u.volume.ID, func(set *catalog.VolumeSettings) {
		if set.Mirror == u.settings {
			set.Mirror, set.PromotedFrom = catalog.MirrorSettings{}, u.settings.Site
		}
	})
}

// rollBack makes the live files equal a snapshot, which readers see from then on.
func (u *updater) rollBack(ctx context.Context, to meta.Snapshot) error {
	if to.ID == 0 {
		return errNoCopy
	}
	if err := u.dropPartial(ctx); err != nil {
		return err
	}
	take := &meta.TakeSnapshot{Name: partialPrefix + rand.Text(), Time: u.cfg.Clock.Wall().UnixNano()}
	if err := u.commit(ctx, take, func(m *meta.Mirror) {
		if m.Progress = wire.MustMarshal(progress{}); m.Shown != to.ID {
			m.Shown, m.Current = to.ID, to.Time
		}
	}); err != nil {
		return err
	}
	r, w := io.Pipe()
	var sending sync.WaitGroup
	from := u.snapshots.named(take.Name)
	sending.Go(func() { w.CloseWithError(archive.Send(ctx, w, u.source(ctx, u.volume, archive.Position{}), to, &from)) })
	err := u.apply(ctx, r, &progress{Transfer: transfer{Base: take.Name, Target: to.Name}, Aside: newAside()}, gaps{}, false)
	r.Close()
	if sending.Wait(); err == nil {
		err = u.commit(ctx, nil, func(m *meta.Mirror) { m.Progress = nil })
	}
	return errs.Wrap(cmp.Or(err, u.dropPartial(ctx)), "roll back to snapshot", to.Name)
}

var errNoCopy = errs.E(errs.Invalid, "", "", "the mirror has no complete copy yet")

func (u *updater) dropPartial(ctx context.Context) (err error) {
	for _, name := range u.snapshots.withPrefix(partialPrefix) {
		if err == nil {
			err = u.dropSnapshot(ctx, u.volume, name)
		}
	}
	return err
}

func (u *updater) prune(ctx context.Context) error {
	names, err := u.snapshots.expired(u.mirror.Shown, u.settings.Keep, u.cfg.Clock.Wall()), u.dropPartial(ctx)
	for i := 0; err == nil && i < min(len(names), maxPruned); i++ {
		err = u.dropSnapshot(ctx, u.volume, names[i])
	}
	return err
}
