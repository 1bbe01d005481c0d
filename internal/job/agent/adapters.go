package agent

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/proto"
)

// These adapters present the manager and its jobs to packages migrate and checkpoint.

// newMigration creates the services for migration and checkpoints.
func (m *Manager) newMigration() {
	cfg := &m.cfg
	m.moves = migrate.New(migrate.Config{Self: cfg.Self, Node: jobTable{m}, RPC: cfg.RPC, Registry: cfg.Registry, People: cfg.People, Log: cfg.Log, Clock: cfg.Clock,
		Dir: cfg.Dir, Tree: cfg.Tree, Mount: cfg.Mount, Undo: cfg.Shelf, Accept: cfg.Accept, OtherRoots: m.lendsRoots(), ScratchTag: cfg.scratchTag(), GiveUp: m.late, Reach: cfg.Reach})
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
	if j.unwelcome() {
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
func (v movable) Signal(t jobapi.Tell) error  { return v.j.deliver(t) }
func (v movable) Suspended() bool             { return v.j.suspended() }
func (v movable) Note() []byte                { return v.j.supervisor.note() }
func (v movable) Save()                       { v.j.save() }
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

func (v movable) View() *hostfs.View {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	return v.j.view
}

func (v movable) Batch() *proto.Batch {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	return v.j.batch()
}

func (v movable) Started() bool {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	return v.j.started
}

func (v movable) Times() (began, timeout clock.Instant, limit time.Duration) {
	v.j.mu.Lock()
	defer v.j.mu.Unlock()
	return v.j.from, v.j.timeout, time.Duration(v.j.l.Timeout)
}

func (v movable) Flush(ctx context.Context) error {
	j := v.j // the next node would not know of a file that it has lost here
	return errs.Wrap(cmp.Or(j.m.published(ctx, j.task.PID(), j.from, false), j.flush(ctx)), "flush the job's writes", "")
}

func (v movable) Hold() (context.Context, func(), bool) {
	m := v.j.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.base == nil {
		return nil, nil, false
	}
	m.wg.Add(1)
	ctx, cancel := v.j.alive(m.base)
	return ctx, func() {
		cancel()
		m.wg.Done()
	}, true
}

func (v movable) Offer(ctx context.Context, o jobstate.Offer) error {
	j := v.j
	j.reporting.Lock()
	defer j.reporting.Unlock()
	if j.offered = nil; o.To != 0 {
		j.offered = &o
	}
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	r := j.record()
	if r.State != jobstate.Running {
		return errs.E(errs.NotFound, "", "", "the job has ended")
	}
	r.Offer = &o
	return j.m.cfg.Registry.Commit(ctx, r)
}

func (v movable) MovedTo(r *jobstate.Job) {
	j := v.j
	go j.network.Load().Remove() // until then, this node routes the address to what is left here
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
	v.j.isolate()
	set, err := v.Task().CreateFresh()
	if err != nil {
		return errs.Wrap(err, "start the shim", "")
	}
	v.j.supervisor.connect(set)
	return v.j.createNetwork()
}

func (v movable) Expect(terminal int) error {
	j := v.j
	if err := j.supervisor.save(); err != nil {
		return errs.Wrap(err, "store the job's output", "")
	}
	spec := specOf(&j.l)
	if err := j.giveRoot(spec, j.record().Local.Root, ""); err != nil {
		return err
	}
	if err := j.giveGPUs(spec); err != nil {
		return err
	}
	return errs.Wrap(v.Task().Expect(spec, terminal), "start the shim", "")
}

func (v movable) Resuming(left time.Duration) clock.Instant {
	j := v.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.started, j.leaseEnd = true, j.lease.resumed(j.leaseEnd); left != 0 {
		j.timeout = clock.Now().Add(left)
	}
	return j.leaseEnd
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

func (a arrival) MakeDir() error { return a.j.makeDir() }
func (a arrival) Leave()         { a.leave() }

func (a arrival) Lease() error {
	j := a.j
	lease, err := j.lease.arriving()
	if err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.leaseEnd = lease
	return nil
}

func (a arrival) Run() {
	a.j.mu.Lock()
	a.j.arriving = false
	a.j.mu.Unlock()
	go func() {
		defer a.leave()
		a.j.supervisor.supervise(a.base)
	}()
}

// scratchTag distinguishes this node's temporary directories from those of other nodes with the same /tmp.
func (c *ManagerConfig) scratchTag() string { return filepath.Base(c.Cgroup) }

// leaveScratch puts what a job that has ended has left in its own /tmp into the machine's. It returns
// what its user is to be told of that, if anything.
func (j *job) leaveScratch() string {
	r := j.record()
	kept, err := tmpfiles.Own(r.Local.Scratch).Leave(int(r.Person().Here.UID))
	if err != nil {
		j.m.cfg.Log.Warn("cannot move all of a job's temporary files to the machine's directories", "job", r.ID, "err", err)
	}
	if len(kept) == 0 {
		return ""
	}
	return fmt.Sprintf("the job's remaining temporary files are in %s on node %v, because other files there have the same names or they include copies of other users' files", strings.Join(kept, " and "), j.m.cfg.Self)
}

// sweepScratch removes those that an earlier daemon has left, and that are no job's.
func (m *Manager) sweepScratch() {
	found := tmpfiles.List(m.cfg.scratchTag())
	m.mu.Lock()
	for _, j := range m.jobs {
		own := tmpfiles.Own(j.record().Local.Scratch)
		found = slices.DeleteFunc(found, func(o tmpfiles.Own) bool { return o == own })
	}
	m.mu.Unlock()
	for _, o := range found {
		if err := o.Remove(); err != nil {
			m.cfg.Log.Warn("cannot remove the temporary files of a job that no longer exists", "dir", string(o), "err", err)
		}
	}
}
