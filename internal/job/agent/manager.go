package agent

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/driver/runc"
	"github.com/unum-os/unum/internal/job/gather"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/logs/logcopy"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sched/consent"
)

// ManagerConfig is what NewManager needs.
type ManagerConfig struct {
	// Transactions has the views of unum tx. Nil: there are none.
	Transactions Transactions

	Self     ids.Node
	RPC      proto.RPC
	Registry proto.Registry
	Log      *slog.Logger
	// Dir is the node's data directory; detached jobs keep their output in
	// Dir/jobs/ID.
	Dir string
	// Output says how much is kept of it.
	Output logs.Bound
	// Stores returns the live nodes that keep something for others: some get copies of it. Nil: none does.
	Stores func() []ids.Node
	// Exe is the light binary, whose shim starts programs. It is opened once by
	// NewManager: replacing the file later changes nothing for this daemon.
	Exe string
	// Cgroup is the path of the node's control group below each hierarchy's root,
	// as in "unum/n2".
	Cgroup string
	// CgroupParent, if set, takes the place of the root in the unified hierarchy.
	CgroupParent string
	// Accept decides by this node's own fresh numbers whether a job may start
	// here: nil, or an error of class Busy. Nil accepts all.
	Accept func(jobstate.Demand) error
	// Drained reports whether this node starts only what root names it for. Nil: it never is.
	Drained func() bool
	// MoveSettings returns what administrators have said about automatic moves. Nil: they allow none.
	MoveSettings func() consent.Settings
	// Allocated reports whether a user's queued job has an allocation on a node. Nil: none has.
	Allocated func(job ids.Job, uid uint32, n ids.Node) bool
	// GPUs knows the queue's GPUs on this node. Nil: it has none.
	GPUs GPUSource
	// Secrets returns the values of a user's secrets. Nil: there are none.
	Secrets func(owner uint32, names []string) (map[string][]byte, error)
	// Heirs says which writable layers of containers this node keeps; see runc.Driver. Nil: none.
	Heirs func(ctx context.Context, current bool) (container.Heirs, error)
	// Socket, when set, becomes UNUM_SOCKET of the programs started here.
	Socket string
	// Secure makes safe what programs here have written to the tree since an
	// instant, or says that it is lost. It comes before another node is told that a
	// command has ended well or ill: whoever knows the exit code can rely on the
	// files. Nil: there is no tree.
	Secure func(ctx context.Context, since clock.Instant) error
	// SecureRemote does that for one job's changes to the volumes of other sites. It may be nil, and needs Files.
	SecureRemote func(ctx context.Context, job *authors.Author, uid uint32, began clock.Instant) error
	// Published fails if a job has lost a file of a session volume; see sessionfs.Tree.Published. It may be nil.
	Published func(ctx context.Context, sandbox int, since clock.Instant, ended bool) error
	// Session returns the end of this node's session with the tree, 0 if it has none
	// now. A job that is to run again lives within it.
	Session func() clock.Instant
	// Gone reports whether a node surely has no session with the tree: nothing that was
	// done there and is not in the tree will ever be.
	Gone func(ctx context.Context, n ids.Node) bool
	// Fence is Gone for a job's incarnations up to the given one. The node's other jobs keep their changes and locks.
	Fence func(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool
	// FenceSteps is Fence for a node that runs only steps of the job. It need not wait for that node's planned restart,
	// which extends no step's lease. Nil: Fence.
	FenceSteps func(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool
	// Members returns the nodes that may run jobs, responsive or not. It may be nil.
	Members func() []ids.Node
	// Files tells which jobs a lost session has affected. Nil: all of them.
	Files Attribution
	// Patience returns the cluster's patience. Nil: 0.
	Patience func() time.Duration
	// Events may be nil.
	Events *events.Recorder
	// Clock gives the times of jobs; nil: the machine's.
	Clock clock.Clock
	// Numbers supplies the PIDs of jobs. It may be nil.
	Numbers process.PIDs
	// Tree is the file tree, for jobs that move, and Mount where it is. Nil: there is none.
	Tree  migrate.Tree
	Mount string
	// MountState describes that mount. Nil: jobs do not depend on one.
	MountState *MountState
	// Shelf is where checkpoints are kept. Nil: there are none.
	Shelf *checkpoint.Store
	// Views gives jobs the files of other nodes. Nil: they get none.
	Views *hostfs.Views
	// Subnet has the addresses of private networks; zero: the default.
	Subnet netip.Prefix
	// Addresses assigns those on the LAN. Nil: jobs get none.
	Addresses *ipam.Allocator
	// Reach, if it is set, is called at each step of a move, which waits for it.
	Reach func(migrate.Step)
	// People says who is who. Nil: numbers mean the same everywhere.
	People proto.People
}

// liveSession returns the end of this node's session with the shared file system, or an error if it has none.
func (c *ManagerConfig) liveSession() (clock.Instant, error) {
	if end := c.Session(); end > clock.Now() {
		return end, nil
	}
	return 0, errs.E(errs.Unavailable, "", "", "node %v has no session with the shared file system", c.Self)
}

// maxJobs bounds the jobs of one node: each costs a shim and some ten
// descriptors. Of one user other than root there are maxUserJobs at most, and rootJobs
// are root's alone, so that nobody can keep the others out.
const (
	maxJobs     = 1500
	maxUserJobs = 1200
	rootJobs    = 100
)

// keepEnded is how many ended jobs a node remembers for those who ask, beyond what the
// record keeps: so many detached ones, with their output, and as many others.
const keepEnded = 1000

const (
	// tidyEvery is how often there is looked for output that is to go.
	tidyEvery = 10 * time.Second
)

// Manager runs the jobs of one node.
type Manager struct {
	cfg   ManagerConfig
	count *counts

	drivers     map[string]driver.Driver // see drivers.go
	containers  *runc.Driver             // one of them; it keeps writable layers for later jobs
	process     *process.Driver          // one of them; its shims reattach through the control socket
	moves       *migrate.Service
	checkpoints *checkpoint.Service
	copies      *logcopy.Copier
	networks    *jobnet.Host
	strays      strays
	meetings    gather.Table
	pipes       waitingPipes

	late chan struct{} // closed proto.KillTimeout after Run was told to end

	refusing       atomic.Bool // see shutdown.go
	reclaimed      atomic.Bool // see evicted.go
	reclaimChanged chan struct{}

	mu         sync.Mutex // guards what follows
	jobs       map[ids.Job]*job
	users      map[uint32]int // the number of jobs of each user
	ended      map[ids.Job]jobstate.Job
	whyClosed  map[ids.Job]string // for some of ended: see job.whyStreamsClosed
	last       [2][]ids.Job       // the keys of ended, oldest first: attached jobs, and detached ones
	base       context.Context    // of Run; nil before and after
	recovered  bool               // Run has taken over the jobs of the previous daemon
	evicted    clock.Instant      // of the last Evict, which also kills older jobs that are recovered later
	evictedWhy string
	wg         sync.WaitGroup // jobs, migrations and checkpoints; Add under mu, while base is set
}

// NewManager returns a manager and registers its handlers. Run starts it.
func NewManager(cfg ManagerConfig) (*Manager, error) {
	if cfg.Clock == nil {
		cfg.Clock = clock.Real
	}
	if cfg.Patience == nil {
		cfg.Patience = func() time.Duration { return 0 }
	}
	if cfg.FenceSteps == nil {
		cfg.FenceSteps = cfg.Fence
	}
	m := &Manager{cfg: cfg, count: newCounts(), late: make(chan struct{}), reclaimChanged: make(chan struct{}, 1), jobs: map[ids.Job]*job{}, users: map[uint32]int{}, ended: map[ids.Job]jobstate.Job{},
		whyClosed: map[ids.Job]string{}}
	if err := m.newDrivers(); err != nil {
		return nil, err
	}
	m.newMigration()
	m.networks = jobnet.NewHost(jobnet.Config{Subnet: cfg.Subnet, Log: cfg.Log})
	m.copies = logcopy.New(logcopy.Config{Self: cfg.Self, RPC: cfg.RPC, Log: cfg.Log, Dir: cfg.Dir, Output: cfg.Output, Stores: cfg.Stores, Jobs: m.detachedJobs})
	m.copies.Register()
	peerServer{m}.register(cfg.RPC)
	return m, nil
}

// Register makes the manager known to the node's control socket, where shims bring
// the attached jobs of an earlier daemon, and those of its jobs ask that run commands
// for another node (package taskrunner).
func (m *Manager) Register(s *socket.Server) {
	s.Handle(shim.Verb, m.reattach)
	s.Handle(jobapi.VerbSettle, func(ctx context.Context, c *socket.Conn, req []byte) error {
		var q jobapi.Settle
		if err := wire.Unmarshal(req, &q); err != nil {
			return err
		}
		since := clock.Now().Add(-max(time.Duration(q.Ago), 0))
		if err := m.publishedByCaller(ctx, c.Peer.PID, since); err != nil || q.CheckOnly {
			return err
		}
		if err := m.flush(ctx, m.cfg.Secure, since); err != nil || m.cfg.SecureRemote == nil {
			return err
		}
		uid := proto.OrSameIDs(m.cfg.People).Map().ToTree.Of(idmap.User, c.Peer.UID)
		return m.cfg.SecureRemote(ctx, m.cfg.Files.Authors().Of(uint32(c.Peer.PID)), uid, since)
	})
}

// Run recovers the detached jobs of an earlier daemon, and then serves until the context ends. It returns when
// the attached jobs have been killed and its goroutines have ended. For detached jobs, see leaveMount.
func (m *Manager) Run(until context.Context) error {
	if err := os.MkdirAll(jobdir.Root(m.cfg.Dir), 0o711); err != nil {
		return errs.Wrap(err, "make job directory", jobdir.Root(m.cfg.Dir))
	}
	for _, d := range m.drivers {
		defer d.Close()
		if err := d.Open(); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(until))
	m.recoverAll(ctx)
	m.findStrays()
	for _, d := range m.drivers {
		d.Serve(ctx)
	}
	began := m.cfg.Clock.Wall().UnixNano()
	m.mu.Lock()
	m.base, m.recovered = ctx, true
	m.mu.Unlock()
	m.wakeReclaimLoop()
	var wg sync.WaitGroup
	wg.Go(func() { m.orphans(ctx, began) })
	wg.Go(func() { m.copies.Run(ctx) })
	networks, stopNetworks := context.WithCancel(context.WithoutCancel(ctx))
	wg.Go(func() { m.networks.Run(networks) })
	wg.Go(func() {
		if clock.Sleep(ctx, tidyEvery) { // by then, attached jobs have come back or are dead
			m.sweepScratch()
		}
	})
	wg.Go(func() {
		for m.tidy(); clock.Sleep(ctx, tidyEvery); {
			m.tidy()
		}
	})
	<-until.Done()
	m.mu.Lock()
	m.base = nil
	m.mu.Unlock()
	m.leaveMount()
	cancel()
	defer time.AfterFunc(proto.KillTimeout, func() { close(m.late) }).Stop()
	m.wg.Wait()
	stopNetworks() // after the jobs, whose rules it removes
	wg.Wait()
	return nil
}

// flush makes durable what programs on this node have written since the given time.
func (m *Manager) flush(ctx context.Context, secure func(context.Context, clock.Instant) error, since clock.Instant) error {
	if secure == nil {
		return nil
	}
	ctx, cancel := m.patiently(ctx, proto.FlushTimeout)
	defer cancel()
	return secure(ctx, since)
}

func (m *Manager) jobCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.jobs)
}

// Evict kills the jobs that run here for other nodes, attached or not, and those that are
// to run again, and returns when they are dead. Their homes are told why. What waits to run
// again has done nothing that could be lost, and goes on waiting. Jobs that the loss cannot have affected continue.
func (m *Manager) Evict(why string) {
	m.mu.Lock()
	m.evicted, m.evictedWhy = clock.Now(), why
	var evicted []*job
	for _, j := range m.jobs {
		if spared, _ := j.author.standing(); !spared && j.evictable() && j.record().State != jobstate.Waiting && !closed(j.task.Done()) {
			evicted = append(evicted, j)
		}
	}
	m.mu.Unlock()
	for _, j := range evicted {
		j.kill(m.killed(why))
	}
	t := time.NewTimer(proto.KillTimeout)
	defer t.Stop()
	for _, j := range evicted {
		select {
		case <-j.task.Done():
		case <-j.over: // never started
		case <-t.C:
			m.cfg.Log.Error("cannot kill an evicted job", "job", j.rec.ID, "why", why)
			return
		}
	}
}

// Yield kills those that are to run again: they do so elsewhere. To say so again changes
// nothing.
func (m *Manager) Yield(why string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.jobs {
		if j.restart != never && !closed(j.task.Done()) {
			j.kill(m.killed(why))
		}
	}
}

// killed is the end of a job that this node has killed.
func (m *Manager) killed(why string) *proto.Ending {
	return proto.KilledOn(m.cfg.Self, why)
}

// Outputs returns the directory with what detached jobs have printed here, by job; "" if
// there is none.
func (m *Manager) Outputs() string {
	if jobs, err := os.ReadDir(jobdir.Root(m.cfg.Dir)); err != nil || len(jobs) == 0 {
		return ""
	}
	return jobdir.Root(m.cfg.Dir)
}

func (m *Manager) jobDir(id ids.Job) string { return jobdir.Path(m.cfg.Dir, id) }

// Jobs returns the jobs running here, by id.
func (m *Manager) Jobs() []proto.JobInfo {
	m.mu.Lock()
	js := make([]*job, 0, len(m.jobs))
	for _, j := range m.jobs {
		if j.here() {
			js = append(js, j)
		}
	}
	m.mu.Unlock()
	out := make([]proto.JobInfo, 0, len(js))
	for _, j := range js {
		out = append(out, j.info())
	}
	sort.Slice(out, func(a, b int) bool { return out[a].Record.ID < out[b].Record.ID })
	return out
}

// enter makes room for a job. The function it returns gives it back.
func (m *Manager) enter(j *job) (ctx context.Context, leave func(), err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	uid := j.rec.Spec.UID
	switch {
	case m.base == nil:
		return nil, nil, errs.E(errs.Unavailable, "", "", "node %v is not ready for jobs", m.cfg.Self)
	case m.refusing.Load():
		return nil, nil, m.errShuttingDown()
	case uid != 0 && m.users[uid] >= maxUserJobs:
		return nil, nil, errs.E(errs.Busy, "", "", "user %d runs %d jobs on node %v, which is the per-user limit", uid, m.users[uid], m.cfg.Self)
	case uid != 0 && len(m.jobs) >= maxJobs-rootJobs:
		return nil, nil, errs.E(errs.Busy, "", "", "node %v runs %d jobs, its limit: the remaining slots are reserved for root", m.cfg.Self, len(m.jobs))
	}
	leave, err = m.admitLocked(j)
	return m.base, leave, err
}

// admitLocked is enter, while there is no base yet too.
func (m *Manager) admitLocked(j *job) (leave func(), err error) {
	switch {
	case len(m.jobs) >= maxJobs:
		return nil, errs.E(errs.Busy, "", "", "node %v runs %d jobs, its limit", m.cfg.Self, maxJobs)
	case m.jobs[j.rec.ID] != nil && !m.jobs[j.rec.ID].declined(): // else it is asked for the last time
		return nil, errs.E(errs.Exists, "", "", "job %d already runs on %v", j.rec.ID, m.cfg.Self)
	}
	m.jobs[j.rec.ID] = j
	m.users[j.rec.Spec.UID]++
	m.wg.Add(1)
	if j.suspension.active() { // by the previous daemon
		m.wakeReclaimLoop()
	}
	if j.from < m.evicted && j.evictable() {
		j.kill(m.killed(m.evictedWhy))
	}
	runHooks(j.hooks.admitted)
	return func() {
		runHooks(j.hooks.released)
		r, whyClosed := j.record(), j.whyStreamsClosed()
		if r.State.Finished() && !j.declined() || r.Node != m.cfg.Self {
			m.remember(r)
		}
		m.mu.Lock()
		if _, remembered := m.ended[r.ID]; remembered {
			m.whyClosed[r.ID] = whyClosed
		}
		if m.jobs[r.ID] == j {
			delete(m.jobs, r.ID)
		}
		if m.users[r.Spec.UID]--; m.users[r.Spec.UID] == 0 {
			delete(m.users, r.Spec.UID)
		}
		m.mu.Unlock()
		close(j.left)
		if !j.declined() {
			j.checkpoints.dropDefault(r)
		}
		m.wg.Done()
	}, nil
}

// remember keeps an ended job for those who ask, and forgets the oldest of its kind when
// there are too many: then the output of a detached one goes too.
func (m *Manager) remember(r jobstate.Job) {
	r.Spec.Argv = jobstate.CutArgv(r.Spec.Argv, proto.KeptArgv)
	last := &m.last[0]
	if r.Spec.Detached {
		last = &m.last[1]
	}
	m.mu.Lock()
	if _, again := m.ended[r.ID]; again {
		*last = slices.DeleteFunc(*last, func(id ids.Job) bool { return id == r.ID })
	}
	m.ended[r.ID] = r
	*last = append(*last, r.ID)
	var old ids.Job
	if len(*last) > keepEnded {
		old, *last = (*last)[0], (*last)[1:]
		delete(m.ended, old)
		delete(m.whyClosed, old)
	}
	gone := old != 0 && r.Spec.Detached && m.jobs[old] == nil // else it runs here again
	m.mu.Unlock()
	if gone {
		if err := os.RemoveAll(m.jobDir(old)); err != nil {
			m.cfg.Log.Warn("cannot remove the output of a finished job", "job", old, "err", err)
		}
	}
}

// tidy removes what ended jobs have printed and is old, or takes space that the disk is
// short of, the oldest first.
func (m *Manager) tidy() {
	m.mu.Lock()
	var ended []jobstate.Job
	for _, id := range m.last[1] {
		if m.jobs[id] == nil {
			ended = append(ended, m.ended[id])
		}
	}
	m.mu.Unlock()
	old := m.cfg.Clock.Wall().Add(-logs.KeepFor).UnixNano()
	for _, r := range ended {
		dir := m.jobDir(r.ID)
		if r.End > old && !(m.cfg.Output.Short(jobdir.Root(m.cfg.Dir)) && logs.Size(dir) > logs.Little) {
			continue
		}
		if err := os.RemoveAll(dir); err != nil {
			m.cfg.Log.Warn("cannot remove the output of a finished job", "job", r.ID, "err", err)
		}
	}
}

// find returns a running job, or what is remembered of one that has ended or moved on. One
// that is on its way here is not known yet.
func (m *Manager) find(id ids.Job) (*job, jobstate.Job, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	j := m.jobs[id]
	if j != nil && !j.arrives() {
		return j, jobstate.Job{}, true
	}
	r, ok := m.ended[id]
	return nil, r, ok && j == nil
}

// arrives reports whether a job is on its way to this node.
func (m *Manager) arrives(id ids.Job) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.jobs[id] != nil
}

// attached returns a running attached job of that home; the error is of class
// NotFound if it is over, of class Stale if it has moved, of class Unavailable if it may still turn up.
func (m *Manager) attached(from ids.Node, id ids.Job, inc ids.Incarnation) (*attachment, error) {
	final := m.strays.none() && !m.arrives(id) // first, because the job may turn up meanwhile
	j, rec, known := m.find(id)
	if j != nil && j.home == from {
		if a, ok := j.supervisor.(*attachment); ok {
			return a, nil
		}
	}
	switch {
	case known && j == nil && rec.Node != m.cfg.Self:
		return nil, errMoved(&rec)
	case known && j == nil && rec.Home == from && rec.Incarnation >= inc:
		m.mu.Lock()
		why := cmp.Or(rec.Text, m.whyClosed[id], "some of its output may be lost")
		m.mu.Unlock()
		return nil, errs.E(errs.NotFound, "", "", "job %d has ended (%v) and its streams are closed: %s", id, rec.State, why)
	case final && !known:
		return nil, errs.E(errs.NotFound, "", "", "node %v was unresponsive and no longer has job %d: whether the command ended there is unknown", m.cfg.Self, id)
	}
	return nil, errs.E(errs.Unavailable, "", "", "node %v no longer has job %d", m.cfg.Self, id)
}

// detachedJobs returns the detached jobs that run here or are remembered.
func (m *Manager) detachedJobs() map[ids.Job]jobstate.Job {
	jobs := map[ids.Job]jobstate.Job{}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range m.last[1] {
		jobs[id] = m.ended[id]
	}
	for id, j := range m.jobs {
		if delete(jobs, id); j.l.Detach && !j.arrives() {
			jobs[id] = j.record()
		}
	}
	return jobs
}

// errMoved says that a job is another node's by now.
func errMoved(r *jobstate.Job) error {
	return errs.E(errs.Stale, "", "", "job %d has moved to node %v", r.ID, r.Node)
}

// running returns a job that runs here, for its owner or root.
func (m *Manager) running(id ids.Job, uid uint32) (*job, error) {
	j, r, known := m.find(id)
	if j != nil {
		r = j.record()
	}
	switch {
	case !known && m.arrives(id):
		return nil, errs.E(errs.Stale, "", "", "job %d is moving to node %v", id, m.cfg.Self)
	case !known:
		return nil, errs.E(errs.NotFound, "", "", "no job %d on node %v", id, m.cfg.Self)
	case r.Node != m.cfg.Self:
		return nil, errMoved(&r)
	case j == nil, closed(j.over):
		return nil, errs.E(errs.NotFound, "", "", "job %d has ended (%v)", id, r.State)
	case uid != 0 && uid != r.Spec.UID:
		return nil, errs.E(errs.Permission, "", "", "job %d belongs to another user", id)
	}
	return j, nil
}

// stopping reports whether the daemon is.
func (m *Manager) stopping() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.base == nil || m.base.Err() != nil
}

// liveJobs returns the jobs that have, or are about to have, processes on this node.
func (m *Manager) liveJobs() (jobs []*job) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.jobs {
		if j.here() && j.record().State != jobstate.Waiting && !closed(j.task.Done()) {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

// parent returns the job on this node in which a command was started, or nil.
func (m *Manager) parent(id ids.Job) *job {
	if id == 0 {
		return nil
	}
	j, _, _ := m.find(id)
	return j
}
