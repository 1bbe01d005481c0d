package fusefs

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// request is a kernel request in progress. It is both the context and the vfs.Origin of the calls to the Tree.
type request struct {
	head
	lazyContext             // derived from the mount's
	mount       *Mount      // nil in tests
	turn        uint64      // of the worker that carries it out
	timer       *time.Timer // reads an interrupted caller's signals; guarded by requestTable.mu
	killable    atomic.Bool // only a fatal signal ends it
	abandoned   atomic.Bool // a signal has ended it
	answered    atomic.Bool
	locksInode  atomic.Bool  // excludesHeldCopies holds, and the reply is not written yet
	pausedUntil atomic.Int64 // a clock.Instant; see Paused
	waiting     atomic.Int64 // the clock.Instant of its first wait, or 0
	own         bool         // it comes of Refresh
	before      lookups      // of the same thread, just before

	place   atomic.Pointer[chan struct{}] // Mount.slots or Mount.parked, while it is admitted
	scanned bool                          // by Mount.park; guarded by requestTable.mu

	memory *Memory
	resent bool     // an earlier process has read it
	slot   *Slot    // what is noted of it; nil: nothing
	begun  bool     // and that was by an earlier process
	after  []func() // to be called when it has been answered

	space []byte // of a read: where its data go
	lent  []byte // or what is sent instead; nil: nothing
}

var _ vfs.Origin = (*request)(nil)

// forTree returns the request as the Tree gets it.
func (r *request) forTree() vfs.Request {
	return vfs.Request{Uid: r.uid, Gid: r.gid, Pid: r.pid, Origin: r}
}

// Done hands over the listener's role, because its caller is about to wait.
func (r *request) Done() <-chan struct{} {
	r.Waits()
	return r.lazyContext.Done()
}

// Value also answers vfs.OriginKey.
func (r *request) Value(key any) any {
	if key == (vfs.OriginKey{}) {
		return r
	}
	return r.lazyContext.Value(key)
}

func (r *request) Waits() {
	if r.waiting.Load() == 0 {
		r.waiting.Store(int64(clock.Now()))
	}
	if r.mount != nil {
		r.mount.relieve(r.turn)
	}
}

func (r *request) Connection() context.Context {
	if r.mount == nil {
		return context.Background()
	}
	return r.mount.ctx
}

func (r *request) Killable() { r.killable.Store(true) }

func (r *request) Thread() uint32 { return r.pid }

func (r *request) Reentrant() bool { return r.own }

// resentBit marks the unique number of a request that the kernel delivers again.
const resentBit = 1 << 63

func (r *request) ID() (uint64, bool) { return r.unique &^ resentBit, r.resent }

func (r *request) Record(p vfs.Progress) {
	if r.memory == nil {
		return
	}
	r.begun = false
	if r.slot == nil {
		r.slot = r.memory.Take(slotRequest, r.unique&^resentBit, p.Step, p.Detail, uint64(p.Inode))
		return
	}
	if r.slot[2].Load() == p.Step && r.slot[3].Load() == p.Detail {
		return // a previous process recorded it, and it must not disappear even briefly
	}
	r.slot[2].Store(0) // a successor must not see a mix of old and new words
	r.slot[3].Store(p.Detail)
	if p.Inode != 0 {
		r.slot[4].Store(uint64(p.Inode))
	}
	r.slot[2].Store(p.Step)
}

func (r *request) Recorded() vfs.Progress {
	if !r.begun {
		return vfs.Progress{}
	}
	return vfs.Progress{Step: r.slot[2].Load(), Detail: r.slot[3].Load(), Inode: ids.Inode(r.slot[4].Load())}
}

func (r *request) AfterReply(f func()) { r.after = append(r.after, f) }

func (r *request) Lend(buf, data []byte) bool {
	if len(buf) == 0 || len(r.space) == 0 || &buf[0] != &r.space[0] || len(data) > len(r.space) {
		return false
	}
	r.lent = data
	return true
}

// Requests returns what an earlier process has noted of the requests that it left
// unanswered: slots with the unique number and both words, from the second on. They
// are freed when that is over.
func (m *Memory) Requests() (ss []*Slot) {
	for s := range m.Slots() {
		if s[0].Load() == slotRequest {
			ss = append(ss, s)
		}
	}
	return ss
}

// requestTable holds the requests in progress, and what each thread looked up before its next one.
type requestTable struct {
	mu          sync.Mutex
	running     map[uint64]*request // by the kernel's unique number
	lookups     map[uint32]lookups  // by thread, if its latest request was a lookup
	manyLookups int                 // the size of lookups at which old entries are dropped
	scanned     clock.Instant       // by Mount.park
}

func (t *requestTable) enter(r *request) {
	t.mu.Lock()
	t.running[r.unique] = r
	before, known := t.lookups[r.pid]
	r.before = before
	if before.apart = true; known && (r.op == opGetattr || r.op == opGetxattr) { // mostly of the directory: who may change a name in it
		t.lookups[r.pid] = before
	} else {
		delete(t.lookups, r.pid)
	}
	t.mu.Unlock()
}

func (t *requestTable) leave(r *request) {
	t.mu.Lock()
	delete(t.running, r.unique)
	timer := r.timer
	t.mu.Unlock()
	if timer != nil {
		timer.Stop()
	}
	r.finish()
}

// finish follows the reply.
func (r *request) finish() {
	r.answered.Store(true)
	r.cancel()
	r.memory.Free(r.slot)
	for _, f := range r.after {
		f()
	}
}

// remember keeps a thread's look-ups until its next request.
func (t *requestTable) remember(thread uint32, l lookups) {
	if thread == 0 {
		return // one that cannot be seen from here: they all have this number
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.lookups) >= t.manyLookups {
		maps.DeleteFunc(t.lookups, func(_ uint32, old lookups) bool { return l.at.Sub(old.at) > lookupsKept })
		t.manyLookups = max(fewLookups, 2*len(t.lookups))
	}
	t.lookups[thread] = l
}
