package agent

import (
	"cmp"
	"context"
	"errors"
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
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/wasm"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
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
	j.from, j.timeout, j.started = clock.Instant(mt.From), clock.Instant(mt.Until), true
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
	j.recoverSuspension(&mt, alive)
	paused := j.paused()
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
	j.recoverNetwork()
	go func() { // the flush may have to wait for the shared file system, and the manager must not
		defer leave()
		stop := func() {}
		if alive {
			go func() {
				if paused {
					j.unpause(ctx)
				}
				j.recoverMove(ctx)
			}()
			stop = j.limit()
			j.watchAllocation()
			done := make(chan struct{})
			defer close(done)
			go j.lease.renew(ctx, done)
		}
		exit, err := j.task.Wait(ctx, nil)
		if stop(); err == nil {
			j.concludeRecovered(mt, exit, alive, stranded)
		}
	}()
	return nil
}

// concludeRecovered makes the record of a recovered job final. A stranded job may have run without the mount.
func (j *job) concludeRecovered(mt jobdir.Meta, exit driver.Exit, seenAlive, stranded bool) {
	m := j.m
	e := proto.Killed(fmt.Sprintf("the job was killed on node %v", m.cfg.Self))
	if mt.Boot != clock.BootID() { // even if it exited, its writes may have been lost with the power
		e = &proto.Ending{State: jobstate.Lost, Text: fmt.Sprintf("node %v went down while the job ran", m.cfg.Self)}
	} else if s := exit.Status; s != nil {
		e = &proto.Ending{State: jobstate.Exited, Code: s.Code, Signal: s.Signal, Peak: s.Peak}
	}
	if e.State != jobstate.Exited && !seenAlive {
		logs.DropZeros(j.dir)
	}
	if !j.moved() {
		j.endSteps(exit)
		if left := cmp.Or(j.endNetwork(e.State == jobstate.Exited), j.leaveScratch()); e.State == jobstate.Exited {
			e.Text = left
		}
	}
	if exit.Starved {
		j.blameMemory(e)
	}
	j.reap() // before the flush, so that the file system knows that it is the job's last
	var unflushed error
	if exit.OverLimit && e.State != jobstate.Exited {
		m.flush(context.Background(), m.cfg.Secure, j.from) // it has failed in any case
	} else if e.State == jobstate.Exited {
		if unflushed = j.flush(context.Background()); unflushed == nil && stranded {
			unflushed = errors.New(m.mountLost())
		}
		e = cmp.Or(j.closeLog(e.Code), e)
		e = j.unpublished(e, m.published(context.Background(), mt.Shim, j.from, true))
	}
	j.saving.Lock()
	defer j.saving.Unlock()
	j.mu.Lock()
	if closed(j.over) { // it has moved
		j.mu.Unlock()
		os.RemoveAll(j.dir)
		return
	}
	switch j.rec.Peak = exit.Peak; {
	case mt.Expired:
		e = j.overTime()
	case exit.OverLimit && !j.overruled:
		e = j.overMemory(exit)
	case j.why != nil && (j.overruled || e.State == jobstate.Killed):
		e = j.why
	}
	if unflushed != nil {
		e = j.restart.unflushed(e, m.cfg.Self, unflushed)
	}
	j.finish(e)
	mt.Record = j.rec
	j.mu.Unlock()
	jobdir.Write(j.dir, mt)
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
	j.recoverSuspension(&mt, true)
	j.supervisor.connect(set)
	j.rec.Differs = cmp.Or(j.rec.Differs, j.differs(b.Size))
	j.leaseEnd = j.lease.first(clock.Now()) // the shim enforces the real one
	base, leave, err := m.enter(j)
	if err != nil {
		abandon()
		set.Close()
		return err
	}
	m.strays.adopted(c.Peer.PID)
	j.recoverNetwork()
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
