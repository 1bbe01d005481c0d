package authors

import (
	"cmp"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// threadsFor is how long the authors of threads are cached. The kernel does not reuse an ID that soon.
	threadsFor = time.Second
	// fewSandboxes is how many are kept without looking for those that have ended and were not jobs.
	fewSandboxes = 1024
)

// ErrLost says that all pending changes are durable, but that earlier ones, of any author, were lost.
var ErrLost = errs.E(errs.IO, "", "", "the node lost its session with the volume; its unflushed changes are set aside on that node (unum lost list)")

// Job describes an incarnation on this node.
type Job struct {
	ID          ids.Job
	Incarnation ids.Incarnation
	Sandbox     int  // 0 if it has no processes
	Restartable bool // only these are fenced, with their steps
	Attached    bool // its caller may hold locks for it
	Local       bool // it gets errors instead of being killed
	Opaque      bool // the daemon opens or changes files for it, which counts as Outside
	Idle        bool // the daemon has no such work in progress, which only the loss of the session would interrupt
	Kill        func(why string)

	Root            ids.Job // the restartable job that it is a step of, or 0
	RootIncarnation ids.Incarnation
}

// Author is who uses files.
type Author struct {
	sandbox int
	job     atomic.Pointer[Job] // set by Registry.Running and Registry.End
	refused atomic.Bool
	harmed  atomic.Bool
	ended   atomic.Bool
	locked  volumes      // where it has asked for locks
	slot    *fusefs.Slot // while it is refused: its kind, the sandbox and its birth; guarded by Registry.mu
}

// The authors that are never jobs.
var Outside, Unknown = &Author{}, &Author{}

// Sandbox returns the argument for Registry.In.
func (a *Author) Sandbox() int { return a.sandbox }

// Job returns nil unless the author is known to be a job.
func (a *Author) Job() *Job { return a.job.Load() }

// Ended reports whether its job has ended.
func (a *Author) Ended() bool { return a.ended.Load() }

// Check returns an error if the author is refused.
func (a *Author) Check() error {
	if !a.refused.Load() {
		return nil
	}
	return errs.E(errs.IO, "", "", "the job's unflushed changes were refused after an outage, and are saved on its node (unum lost list)")
}

// Registry knows the authors of a node, in all volumes.
type Registry struct {
	// Jobs lists the jobs for which End has not been called, or returns false if they are not known yet. Nil means
	// that there are none. It and SandboxOf are set before the first use.
	Jobs      func() ([]Job, bool)
	SandboxOf func(thread int) int

	memory *fusefs.Memory
	kind   uint64
	locked volumes    // where any author has asked for locks
	naming sync.Mutex // keeps Running from naming a reused sandbox after its previous job

	mu        sync.Mutex
	sandboxes map[int]*Author
	many      int // the number of sandboxes at which they are pruned
	threads   map[uint32]*Author
	cleared   clock.Instant // when threads was last emptied
	doubt     clock.Instant // see Doubt
}

// NewRegistry returns a registry that keeps refusals in slots of the given kind.
func NewRegistry(m *fusefs.Memory, kind uint64) *Registry {
	return &Registry{SandboxOf: procinfo.Sandbox, memory: m, kind: kind, sandboxes: map[int]*Author{}, threads: map[uint32]*Author{}}
}

// Restore adopts a slot of the previous daemon, before the first use.
func (r *Registry) Restore(s *fusefs.Slot) {
	a := &Author{sandbox: int(s[1].Load()), slot: s}
	a.refused.Store(true)
	r.sandboxes[a.sandbox] = a
}

// Of returns the author of a request's thread.
func (r *Registry) Of(thread uint32) *Author {
	if thread == 0 {
		return Outside
	}
	r.mu.Lock()
	if now := clock.Now(); now.Sub(r.cleared) > threadsFor {
		clear(r.threads)
		r.cleared = now
	}
	a := r.threads[thread]
	r.mu.Unlock()
	if a != nil && !a.Ended() {
		return a
	}
	a = r.In(r.SandboxOf(int(thread)))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.threads[thread] = a
	return a
}

// In returns the current author in a sandbox.
func (r *Registry) In(sandbox int) *Author {
	if sandbox == 0 {
		return Outside
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if a := r.sandboxes[sandbox]; a != nil && !a.superseded() {
		return a
	} else if a != nil {
		r.retire(a)
	}
	a := &Author{sandbox: sandbox}
	r.sandboxes[sandbox] = a
	return a
}

// superseded reports whether another process has the PID of a refused sandbox.
func (a *Author) superseded() bool {
	if a.slot == nil {
		return false
	}
	born := procinfo.StatOf(a.sandbox).Born
	return born != 0 && born != a.slot[2].Load()
}

// retire requires r.mu.
func (r *Registry) retire(a *Author) {
	a.ended.Store(true)
	delete(r.sandboxes, a.sandbox)
	r.memory.Free(a.slot)
	a.slot = nil
}

// Prune forgets the sandboxes that have ended and were not jobs, such as containers.
func (r *Registry) Prune() {
	r.mu.Lock()
	var all map[int]*Author
	if len(r.sandboxes) > max(r.many, fewSandboxes) {
		all = maps.Clone(r.sandboxes)
	}
	r.mu.Unlock()
	if all == nil {
		return
	}
	maps.DeleteFunc(all, func(sandbox int, _ *Author) bool { return procinfo.StatOf(sandbox).State != 0 })
	if _, err := r.Running(); err != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range all {
		if a.Job() == nil && !a.Ended() {
			r.retire(a)
		}
	}
	r.many = 2 * len(r.sandboxes)
}

// name returns the author of a job that has not ended.
func (r *Registry) name(j Job) *Author {
	a := r.In(j.Sandbox)
	if a == Outside {
		a, j.Opaque, j.Idle = &Author{}, true, false
	}
	a.job.Store(&j)
	return a
}

// Running returns the authors of the jobs that have not ended.
func (r *Registry) Running() (all []*Author, err error) {
	if r.Jobs == nil {
		return nil, nil
	}
	r.naming.Lock()
	defer r.naming.Unlock()
	jobs, known := r.Jobs()
	if !known {
		return nil, errs.E(errs.Unavailable, "", "", "this node has not found the previous daemon's jobs yet")
	}
	for _, j := range jobs {
		all = append(all, r.name(j))
	}
	return all, nil
}

// LockJob returns meta.Lock.Job for a request's thread. It may call Jobs.
func (r *Registry) LockJob(thread uint32) ids.Job {
	a := r.Of(thread)
	if a != Outside && a.Job() == nil {
		_, _ = r.Running() // after an error the job is unknown
	}
	switch j := a.Job(); {
	case j != nil:
		return cmp.Or(j.Root, j.ID)
	case a == Outside && thread != 0:
		return meta.NoJob
	}
	return 0
}

// End returns the author of a job whose processes are gone. It must be called before the sandbox is reused.
// unlist removes the job from Jobs.
func (r *Registry) End(j Job, unlist func()) *Author {
	r.naming.Lock()
	defer r.naming.Unlock()
	unlist()
	a := r.name(j)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.retire(a)
	return a
}

// Refuse makes Check fail from now on.
func (r *Registry) Refuse(a *Author) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !a.refused.Swap(true) && !a.Ended() && a.sandbox != 0 {
		a.slot = r.memory.Take(r.kind, uint64(a.sandbox), procinfo.StatOf(a.sandbox).Born)
	}
}

// Harm records that an author may have made or seen changes that are lost.
func (r *Registry) Harm(a *Author) {
	if a.harmed.Store(true); a == Unknown {
		r.Doubt(clock.Now())
	}
}

// Doubt records that changes were lost at an instant, and that it is unknown whose.
func (r *Registry) Doubt(at clock.Instant) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.doubt = max(r.doubt, at)
}

// Spared reports whether no lost session can have affected an author that began at an instant, unless it is opaque.
func (r *Registry) Spared(a *Author, began clock.Instant) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return a.sandbox != 0 && !a.harmed.Load() && !a.refused.Load() && began > r.doubt
}
