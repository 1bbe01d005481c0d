package authors

import (
	"cmp"
	"maps"
	"sync"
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
var ErrLost = errs.E(errs.IO, "", "", "the node lost its session with the volume or a part of it; the unflushed changes are saved on that node (unum lost list)")

// Registry knows the authors of a node, in all volumes.
type Registry struct {
	// Jobs lists the jobs for which End has not been called, or returns false if they are not known yet. Nil means
	// that there are none. These functions are set before the first use.
	Jobs       func() ([]Job, bool)
	SandboxOf  func(thread int) int
	HasSockets func(sandbox int) bool

	memory *fusefs.Memory
	kind   uint64
	locked volumes    // where any author has asked for locks
	naming sync.Mutex // keeps Running from naming a reused sandbox after its previous job

	mu        sync.Mutex
	sandboxes map[int]*Author
	many      int // the number of sandboxes at which they are pruned
	threads   map[uint32]*Author
	cleared   clock.Instant // when threads was last emptied
	serial    uint64        // of the latest author
	former    []*Author     // that had ended under an earlier daemon
	forgotten clock.Instant // for new authors
	slot      *fusefs.Slot
}

// NewRegistry returns a registry that uses the kinds of slots from the given one on.
func NewRegistry(m *fusefs.Memory, kind uint64) *Registry {
	return &Registry{SandboxOf: procinfo.Sandbox, HasSockets: procinfo.SocketsBelow, memory: m, kind: kind, slot: new(fusefs.Slot), serial: reservedSerials,
		sandboxes: map[int]*Author{}, threads: map[uint32]*Author{}}
}

// Of returns the author of a request's thread.
func (r *Registry) Of(thread uint32) *Author {
	switch thread {
	case 0:
		return Outside
	case OrdererThread:
		return Orderer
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
	a := r.newAuthor(sandbox)
	r.sandboxes[sandbox] = a
	r.hold(a)
	return a
}

// newAuthor requires r.mu.
func (r *Registry) newAuthor(sandbox int) *Author {
	r.serial++
	return &Author{serial: r.serial, sandbox: sandbox, forgotten: r.forgotten}
}

// superseded reports whether another process has the PID of a refused sandbox.
func (a *Author) superseded() bool {
	if !a.is(refused) {
		return false
	}
	born := procinfo.StatOf(a.sandbox).Born
	return born != 0 && born != a.born
}

// retire requires r.mu.
func (r *Registry) retire(a *Author) {
	if a.mark(ended); r.sandboxes[a.sandbox] == a {
		delete(r.sandboxes, a.sandbox)
		r.release(a)
	}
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

// Find returns the author of a job for which End has not been called, or Outside if it has none.
func (r *Registry) Find(j Job) *Author {
	if a := r.inheritedBy(j); a != nil {
		return a
	}
	return r.In(j.Sandbox)
}

// inheritedBy finds a job of the previous daemon, even if its processes are gone.
func (r *Registry) inheritedBy(j Job) *Author {
	if j.FormerSandbox == 0 {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	same := func(k *Job) bool { return k != nil && k.ID == j.ID && k.Incarnation == j.Incarnation }
	for _, a := range r.former {
		if a.sandbox == j.FormerSandbox && same(a.Job()) {
			return a
		}
	}
	if a := r.sandboxes[j.FormerSandbox]; a != nil && a.inherited && (a.Job() == nil || same(a.Job())) {
		return a
	}
	return nil
}

// name is Find that also records the job in its author.
func (r *Registry) name(j Job) *Author {
	a := r.Find(j)
	if a == Outside {
		r.mu.Lock()
		a = r.newAuthor(0)
		r.mu.Unlock()
		j.Opaque, j.Idle = j.Opaque || !j.Unstarted, false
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
	if !a.permanent() && a.Job() == nil {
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
	if !a.is(refused|ended) && a.sandbox != 0 {
		a.born = procinfo.StatOf(a.sandbox).Born
	}
	a.mark(refused)
}

// Harm records that an author may have made or seen changes that are lost.
func (r *Registry) Harm(a *Author) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a.mark(harmed)
}

// Doubt records that changes were lost at an instant, and that it is unknown whose.
func (r *Registry) Doubt(at clock.Instant) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.slot[registryDoubt].Store(max(r.slot[registryDoubt].Load(), uint64(at)))
}

// Spared reports whether no lost session can have affected an author that began at an instant, unless it is opaque.
func (r *Registry) Spared(a *Author, began clock.Instant) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return a.sandbox != 0 && !a.is(harmed|refused) && began > max(a.forgotten, clock.Instant(r.slot[registryDoubt].Load()))
}
