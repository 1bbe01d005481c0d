package agent

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/driver/wasm"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
)

// recoverAll takes over the detached jobs of an earlier daemon, and reports those that have ended since.
func (m *Manager) recoverAll(ctx context.Context) {
	root := jobdir.Root(m.cfg.Dir)
	es, err := os.ReadDir(root)
	if err != nil {
		m.cfg.Log.Warn("cannot list the previous daemon's jobs", "err", err)
		return
	}
	var ended []jobstate.Job
	var left []jobdir.Meta
	for _, e := range es {
		switch mt, err := jobdir.Read(filepath.Join(root, e.Name())); {
		case err != nil: // not a job, or one that never began
		case mt.Record.State.Finished():
			ended = append(ended, mt.Record)
		default:
			left = append(left, mt)
		}
	}
	sort.Slice(ended, func(a, b int) bool { return ended[a].End < ended[b].End })
	for _, r := range ended {
		m.remember(r) // the cluster state may not have heard of it
	}
	sort.SliceStable(left, func(a, b int) bool { // a job that shares a network looks for its provider
		return !left[a].Record.Local.Net.Shared() && left[b].Record.Local.Net.Shared()
	})
	for _, mt := range left {
		if err := m.recover(ctx, mt); err != nil {
			m.cfg.Log.Warn("cannot adopt a job of the previous daemon", "job", mt.Record.ID, "err", err)
		}
	}
}

// jobFrom returns a job of an earlier daemon. The caller sets its task.
func (m *Manager) jobFrom(mt *jobdir.Meta) *job {
	r := &mt.Record
	j := m.jobOf(proto.Launch{Job: r.ID, Incarnation: r.Incarnation, Detach: r.Spec.Detached, Timeout: mt.Limit, Driver: mt.Driver, Limits: r.Local.Limits, Batch: mt.Batch, Guest: mt.Guest}, *r)
	j.from, j.limit.deadline, j.started = clock.Instant(mt.From), clock.Instant(mt.Until), true
	j.unsettled.Store(true)
	j.author.former = mt.Handle().PID
	return j
}

// recover takes over one detached job.
func (m *Manager) recover(ctx context.Context, mt jobdir.Meta) error {
	if err := m.checkDriver(mt.Driver); err != nil {
		return err
	}
	j, alive := m.jobFrom(&mt), false
	j.recovered = true
	j.task, alive = m.drivers[mt.Driver].Recover(j.l.Job, j.dir, mt.Handle())
	j.suspension.recover(&mt, alive)
	paused := j.mount.paused()
	stranded := m.remounted() && !paused && mt.Boot == clock.BootID()
	if stranded && (alive || m.cfg.MountState.Died) {
		j.kill(m.killed(m.mountLost()))
	}
	m.mu.Lock()
	leave, err := m.admitLocked(j)
	m.mu.Unlock()
	if err != nil {
		return err
	}
	j.network.recover()
	go func() { // the flush may have to wait for the shared file system, and the manager must not
		defer leave()
		if alive {
			go func() {
				if paused {
					j.mount.unpause(ctx)
				}
				j.recoverMove(ctx)
			}()
			runHooks(j.hooks.running)
			done := make(chan struct{})
			defer close(done)
			go j.lease.renew(ctx, done)
		} else {
			m.moves.AwaitReturn(ctx, &mt.Record)
		}
		exit, err := j.task.Wait(ctx, nil)
		if alive {
			runHooks(j.hooks.afterWait)
		}
		if err == nil {
			j.concludeRecovered(mt, exit, alive, stranded)
		}
	}()
	return nil
}

// reattach takes over an attached job of an earlier daemon from its shim, which has kept the streams. The
// job's home finds it here when it asks again.
func (m *Manager) reattach(ctx context.Context, c *socket.Conn, req []byte) error {
	if !c.Peer.Root() {
		return errs.E(errs.Permission, "", "", "only a job's shim may reattach the job")
	}
	var b shim.Back
	var mt jobdir.Meta
	if err := wire.Unmarshal(req, &b); err != nil {
		return err
	}
	if err := wire.Unmarshal(b.Note, &mt); err != nil {
		return err
	}
	mt.Record.Spec.Argv = b.Argv
	task, set, abandon, err := m.process.Reattach(ctx, c, mt.Record.ID, b.Program, mt.Handle())
	if err != nil {
		return err
	}
	j := m.jobFrom(&mt)
	j.task, j.l.Program = task, jobapi.Program{Argv: b.Argv, Size: mt.Size}
	if mt.Driver == jobapi.WasmDriver {
		j.task = wasm.Wrap(task)
	}
	j.suspension.recover(&mt, true)
	j.supervisor.connect(set)
	j.rec.Differs = cmp.Or(j.rec.Differs, j.differs(b.Size))
	j.lease.set(j.lease.first(clock.Now())) // the shim enforces the real one
	base, leave, err := m.enter(j)
	if err != nil {
		abandon()
		set.Close()
		return err
	}
	m.strays.adopted(c.Peer.PID)
	j.network.recover()
	if m.remounted() {
		j.kill(m.killed(m.mountLost()))
	} else if mt.Record.Local.InTransaction {
		j.kill(m.killed("its transaction ended with the previous daemon"))
	}
	m.cfg.Registry.Put(j.record()) // the earlier daemon may have had no time for that
	go func() {
		defer leave()
		go j.recoverMove(base)
		j.supervisor.supervise(base)
	}()
	return nil
}

// orphanTick is how often the record is asked again when it could not be read.
const orphanTick = time.Second

// orphans tells the record how jobs of an earlier life of this daemon, begun before
// the time given (Unix nanoseconds), have ended, if it has not heard of it: those of
// which nothing is known here are lost, and nobody else may be left to see it. Shims
// have their lease's time to bring theirs. It returns when the record could be asked,
// or ctx has ended.
func (m *Manager) orphans(ctx context.Context, began int64) {
	select {
	case <-time.After(proto.LeaseTerm):
	case <-ctx.Done():
		return
	}
	t := time.NewTicker(orphanTick)
	defer t.Stop()
	for {
		rs, err := m.cfg.Registry.List(ctx)
		if err == nil {
			for _, r := range rs {
				j, end, known := m.find(r.ID)
				if r.Node != m.cfg.Self || r.State != jobstate.Running || r.Start >= began || j != nil || m.arrives(r.ID) {
					continue
				}
				if known && end.Incarnation >= r.Incarnation { // after a loss of power, the disk may hold an earlier one
					if end.Incarnation == r.Incarnation {
						m.cfg.Registry.Put(end)
					}
					continue
				}
				m.moves.AwaitReturn(ctx, &r)
				r.State, r.End = jobstate.Lost, m.cfg.Clock.Wall().UnixNano()
				r.Text = fmt.Sprintf("the daemon of node %v was restarted", m.cfg.Self)
				m.cfg.Registry.Put(r)
			}
			m.reportUnrecorded(rs, began)
			return
		}
		m.cfg.Log.Debug("cannot query the previous daemon's jobs", "err", err)
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
	}
}

// recoverMove settles a migration that the previous daemon may have left unfinished.
func (j *job) recoverMove(ctx context.Context) {
	j.move.Recover(ctx)
	j.unsettled.Store(false)
}
