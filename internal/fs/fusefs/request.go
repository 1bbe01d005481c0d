package fusefs

import (
	"context"
	"time"
)

// request is a request being carried out, and its context.
type request struct {
	head
	context.Context // comes of the mount's
	cancel          context.CancelFunc
	mount           *Mount      // nil in tests
	turn            uint64      // of the worker that carries it out
	timer           *time.Timer // cancels it when patience ends; guarded by Mount.mu
	own             bool        // it comes of Refresh
	through         uint64      // of a GetLock: the handle
	before          lookups     // of the same thread, just before

	memory *Memory
	slot   *Slot    // what is noted of it; nil: nothing
	begun  bool     // and that was by an earlier process
	after  []func() // to be called when it has been answered

	space []byte // of a read: where its data go
	lent  []byte // or what is sent instead; nil: nothing
}

type requestKey struct{}

// Value makes the request known to what it is carried out by.
func (r *request) Value(key any) any {
	if key == (requestKey{}) {
		return r
	}
	return r.Context.Value(key)
}

// Done is asked for by whoever is about to wait.
func (r *request) Done() <-chan struct{} {
	r.waits()
	return r.Context.Done()
}

func (r *request) waits() {
	if r != nil && r.mount != nil {
		r.mount.relieve(r.turn)
	}
}

// Waits says that the request which ctx comes of is about to wait, so that others do not wait
// with it. To ask ctx for its Done channel says the same.
func Waits(ctx context.Context) { requestOf(ctx).waits() }

func requestOf(ctx context.Context) *request {
	r, _ := ctx.Value(requestKey{}).(*request)
	return r
}

// Apart returns a context for what is done on the side of a request: it ends with ctx, and comes of no request.
// So nothing that is done with it is noted as the request's, or taken for done by an earlier process.
func Apart(ctx context.Context) context.Context {
	if requestOf(ctx) == nil {
		return ctx
	}
	return context.WithValue(ctx, requestKey{}, (*request)(nil))
}

// resentBit marks, in a request's unique number, one that was read before and has not
// been answered.
const resentBit = 1 << 63

// Request returns the number of the request that ctx comes of, and whether an earlier
// process may have begun with it; 0 if ctx comes of none.
func Request(ctx context.Context) (unique uint64, again bool) {
	r := requestOf(ctx)
	if r == nil {
		return 0, false
	}
	return r.unique &^ resentBit, r.unique&resentBit != 0
}

// Thread returns the number of the thread that made the request which ctx comes of; 0 if it is not known.
func Thread(ctx context.Context) uint32 {
	if r := requestOf(ctx); r != nil {
		return r.pid
	}
	return 0
}

// Asker returns the thread and the user of the request that ctx comes of; zeros if they are not known.
func Asker(ctx context.Context) Caller {
	if r := requestOf(ctx); r != nil {
		return Caller{Uid: r.uid, Pid: r.pid}
	}
	return Caller{}
}

// Through returns the handle through which the GetLock that ctx comes of was asked for; else 0.
func Through(ctx context.Context) uint64 {
	if r := requestOf(ctx); r != nil {
		return r.through
	}
	return 0
}

// Note has two words about a request outlive the process until it is answered: before
// something is done that must not be done twice. About is a third one, for About.
func Note(ctx context.Context, a, b uint64, about ...uint64) {
	r := requestOf(ctx)
	if r == nil || r.memory == nil {
		return
	}
	r.begun = false
	if r.slot == nil {
		r.slot = r.memory.Take(slotRequest, append([]uint64{r.unique &^ resentBit, a, b}, about...)...)
		return
	}
	if r.slot[2].Load() == a && r.slot[3].Load() == b {
		return // noted by an earlier process: it is not missing for a moment
	}
	r.slot[2].Store(0) // neither a pair of old and new
	r.slot[3].Store(b)
	for _, w := range about {
		r.slot[4].Store(w)
	}
	r.slot[2].Store(a)
}

// Noted returns what an earlier process noted of the request, until something else is
// noted; zeros: nothing.
func Noted(ctx context.Context) (a, b uint64) {
	r := requestOf(ctx)
	if r == nil || !r.begun {
		return 0, 0
	}
	return r.slot[2].Load(), r.slot[3].Load()
}

// About returns the third word that an earlier process noted of the request.
func About(ctx context.Context) uint64 {
	if r := requestOf(ctx); r != nil && r.begun {
		return r.slot[4].Load()
	}
	return 0
}

// Resend returns a context as that of a request which the kernel sends again, with what
// earlier processes have noted of it in the memory. It is for tests.
func (m *Memory) Resend(ctx context.Context, unique uint64) context.Context {
	r := &request{head: head{unique: unique | resentBit}, Context: ctx, memory: m}
	for _, s := range m.Requests() {
		if s[1].Load() == unique {
			r.slot, r.begun = s, true
		}
	}
	return r
}

// Answered calls f when the request that ctx comes of has been answered; at once if it
// comes of none.
func Answered(ctx context.Context, f func()) {
	if r := requestOf(ctx); r != nil {
		r.after = append(r.after, f)
		return
	}
	f()
}

// Lend has the reply to the read that ctx comes of be data, without a copy, if buf is what
// that read was to fill; else it does nothing and returns false. It is the last thing the
// read does, and nobody changes data until the request is Answered.
func Lend(ctx context.Context, buf, data []byte) bool {
	r := requestOf(ctx)
	if r == nil || len(buf) == 0 || len(r.space) == 0 || &buf[0] != &r.space[0] || len(data) > len(r.space) {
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

func (m *Mount) enter(r *request) {
	m.mu.Lock()
	m.requests[r.unique] = r
	before, known := m.lookups[r.pid]
	r.before = before
	if before.apart = true; known && (r.op == opGetattr || r.op == opGetxattr) { // mostly of the directory: who may change a name in it
		m.lookups[r.pid] = before
	} else {
		delete(m.lookups, r.pid)
	}
	m.mu.Unlock()
}

func (m *Mount) leave(r *request) {
	m.mu.Lock()
	delete(m.requests, r.unique)
	t := r.timer
	m.mu.Unlock()
	if t != nil {
		t.Stop()
	}
	r.cancel()
	r.memory.Free(r.slot)
	for _, f := range r.after {
		f()
	}
}
