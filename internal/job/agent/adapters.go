package agent

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// These adapters present the manager and its jobs to packages migrate and checkpoint.

// newMigration creates the services for migration and checkpoints.
func (m *Manager) newMigration() {
	cfg := &m.cfg
	m.moves = migrate.New(migrate.Config{Self: cfg.Self, Node: jobTable{m}, RPC: cfg.RPC, Registry: cfg.Registry, People: cfg.People, Log: cfg.Log, Clock: cfg.Clock,
		Dir: cfg.Dir, Tree: cfg.Tree, Mount: cfg.Mount, Undo: cfg.Shelf, ViewsDir: cfg.Views.Dir(), Accept: cfg.Accept, OtherRoots: m.supportsRemoteRoots(), ScratchTag: cfg.scratchTag(), GiveUp: m.late, Reach: cfg.Reach})
	m.checkpoints = checkpoint.New(checkpoint.Config{Self: cfg.Self, RPC: cfg.RPC, Registry: cfg.Registry, Log: cfg.Log, Clock: cfg.Clock, Dir: cfg.Dir, Mount: cfg.Mount,
		Store: cfg.Shelf, Migrate: m.moves, Stopping: m.stopping, Patiently: m.patiently, Gone: cfg.Gone, Stores: cfg.Stores,
		Running: func(id ids.Job, uid uint32) (checkpoint.Job, error) {
			j, err := m.running(id, uid)
			return movable{j}, err
		}})
}

// jobTable implements migrate.Node.
type jobTable struct{ m *Manager }

func (t jobTable) Running(id ids.Job, uid uint32) (migrate.Source, error) {
	j, err := t.m.running(id, uid)
	return movable{j}, err
}

func (t jobTable) Find(id ids.Job) migrate.Source {
	if j, _, _ := t.m.find(id); j != nil {
		return movable{j}
	}
	return nil
}

func (t jobTable) Admit(l proto.Launch, r jobstate.Job, status string) (migrate.Arrival, context.Context, error) {
	j := t.m.jobOf(l, r)
	if j.borrowing.mustYield() {
		return nil, nil, t.m.errReclaimed()
	}
	j.task, j.arriving = t.m.drivers[l.Driver].NewTask(r.ID, j.dir), true
	j.move.SetStatus(status)
	base, leave, err := t.m.enter(j)
	return arrival{movable{j}, base, leave}, base, err
}

func (t jobTable) Remember(r jobstate.Job) { t.m.remember(r) }

// movable implements checkpoint.Job, and thus migrate.Source and migrate.Target.
type movable struct{ j *job }

func (v movable) Record() jobstate.Job        { return v.j.record() }
func (v movable) Launch() *proto.Launch       { return &v.j.l }
func (v movable) Handover() *migrate.Handover { return v.j.move }
func (v movable) Kill(why *proto.Ending)      { v.j.kill(why) }
func (v movable) Killed() *proto.Ending       { return v.j.killed() }
func (v movable) Signal(t jobapi.Tell) error  { return v.j.suspension.deliver(t) }
func (v movable) Suspended() bool             { return v.j.suspension.active() }
func (v movable) Note() []byte                { return v.j.supervisor.note() }
func (v movable) Save()                       { v.j.meta.saveOrWarn() }
func (v movable) Left() <-chan struct{}       { return v.j.left }

func (v movable) Task() driver.Migratable {
	task, _ := v.j.task.(driver.Migratable)
	return task
}

func (v movable) Update(f func(*jobstate.Job)) {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	f(&v.j.rec)
}

func (v movable) View() *hostfs.View { return v.j.root.currentView() }

func (v movable) Batch() *proto.Batch {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	return v.j.limit.batch()
}

func (v movable) Started() bool { return v.j.hasStarted() }

func (v movable) Times() (began, timeout clock.Instant, limit time.Duration) {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	timeout, _ = v.j.limit.state()
	return v.j.from, timeout, time.Duration(v.j.l.Timeout)
}

func (v movable) Flush(ctx context.Context) error {
	j := v.j // the next node would not know of a file that it has lost here
	return errs.Wrap(cmp.Or(j.m.published(ctx, j.task.PID(), j.from, false), j.author.flush(ctx)), "flush the job's writes", "")
}

func (v movable) Hold() (context.Context, func(), bool) { return v.j.hold() }

func (v movable) Offer(ctx context.Context, o jobstate.Offer) error {
	return v.j.reporter.offer(ctx, o)
}

func (v movable) MovedTo(r *jobstate.Job) {
	j := v.j
	go j.network.current().Remove() // until then, this node routes the address to what is left here
	j.mu.Lock()
	defer j.mu.Unlock()
	if !closed(j.over) {
		scratch := j.rec.Local.Scratch
		j.rec, j.fate = *r, &proto.Ending{Moved: &proto.Location{Node: r.Node, Incarnation: r.Incarnation}}
		j.rec.Local.Scratch = scratch
		close(j.over)
	}
}

func (v movable) Create() error {
	v.j.network.isolate()
	set, err := v.Task().CreateFresh()
	if err != nil {
		return errs.Wrap(err, "start the shim", "")
	}
	v.j.supervisor.connect(set)
	return v.j.network.create()
}

func (v movable) Expect(terminal int) error {
	j := v.j
	if err := j.supervisor.save(); err != nil {
		return errs.Wrap(err, "store the job's output", "")
	}
	spec := specOf(&j.l)
	if err := j.root.setUp(spec, j.record().Local.Root, ""); err != nil {
		return err
	}
	if err := j.gpus.assign(spec); err != nil {
		return err
	}
	return errs.Wrap(v.Task().Expect(spec, terminal), "start the shim", "")
}

func (v movable) Resuming(left time.Duration) clock.Instant {
	j := v.j
	j.mu.Lock()
	defer j.mu.Unlock()
	j.started = true
	lease := j.lease.resume()
	if left != 0 {
		j.limit.expireIn(left)
	}
	return lease
}

func (v movable) Destroy() {
	v.j.kill(nil)
	v.j.reap()
	v.j.supervisor.disconnect()
}

// arrival implements migrate.Arrival.
type arrival struct {
	movable
	base  context.Context
	leave func()
}

func (a arrival) MakeDir() error { return a.j.meta.makeDir() }
func (a arrival) Leave()         { a.leave() }

func (a arrival) Lapsed() bool            { return a.j.lease.lapsed() }
func (a arrival) Patience() time.Duration { return a.j.patience() }

func (a arrival) Lease() error {
	j := a.j
	lease, err := j.lease.arriving()
	if err != nil {
		return err
	}
	j.lease.set(lease)
	return nil
}

func (a arrival) Run() {
	a.j.mu.Lock()
	a.j.arriving = false
	a.j.mu.Unlock()
	r := a.j.record()
	public, _, _ := strings.Cut(r.Came, "; warning: ") // warnings name the job's files
	a.j.m.cfg.Events.Record(events.Event{Kind: events.JobMoved, Jobs: []ids.Job{r.ID}, Text: public})
	go func() {
		defer a.leave()
		a.j.supervisor.supervise(a.base)
	}()
}

func (v movable) RecordMemoryKill() bool {
	if !v.j.memory.outlivesKills() {
		return false
	}
	v.j.steps.addUsage(jobstate.Parts{Starved: v.j.memory.exceeded(driver.Exit{}).Text})
	return true
}

func (v movable) Network() *jobnet.Network { return v.j.network.current() }

func (v movable) OpenNetwork() {
	if closed(v.j.doomed) { // it may run elsewhere
		return
	}
	if err := v.j.network.open(); err != nil {
		v.j.m.cfg.Log.Warn("cannot yet reconnect a job", "job", v.j.l.Job, "err", err)
	}
}
