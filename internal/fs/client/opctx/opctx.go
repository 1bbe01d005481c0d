// Package opctx creates the contexts of file system operations, which bound their waits (P7).
//
// An operation may wait for Limit, or under a Policy for the cluster's patience.
// Only time in which the process runs counts, so operations continue
// after a pause of the whole cluster. The clock starts at the first wait, because most operations never
// wait and a timer would cost more than they do.
package opctx

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// Limit bounds an operation that makes no progress. It exceeds an election plus one session term.
	Limit = 20 * time.Second
	// Tick is how often running time is sampled. A gap of more than two ticks counts as two.
	Tick = time.Second
)

// Ran returns for how long the process has run since last, and the time to pass to the next call.
func Ran(last time.Time) (time.Duration, time.Time) {
	now := time.Now()
	return min(now.Sub(last), 2*Tick), now
}

// Bounded is Policy.Bounded without patience, for work that is repeated or can be dropped.
func Bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	return impatient.Bounded(ctx)
}

// Uninterruptible is Policy.Uninterruptible without patience.
func Uninterruptible(ctx context.Context, req vfs.Request) (context.Context, context.CancelFunc) {
	return impatient.Uninterruptible(ctx, req)
}

// Until returns a context that ends with ctx, or times out at the first Tick at which expired returns true.
// Operations within it run for req's program.
func Until(ctx context.Context, req vfs.Request, expired func() bool) (context.Context, context.CancelFunc) {
	o := &operation{Context: ctx, until: expired, origin: req.Origin}
	return o, o.stop
}

// Interrupted returns a channel that is closed when the caller of an uninterruptible operation gives up.
// It returns nil for other operations.
func Interrupted(ctx context.Context) <-chan struct{} {
	if caller, ok := ctx.Value(callerKey{}).(context.Context); ok {
		return caller.Done()
	}
	return nil
}

// ReadOnly marks the context of an operation that changes nothing.
func ReadOnly(ctx context.Context) context.Context {
	return context.WithValue(ctx, readOnlyKey{}, true)
}

// IsReadOnly reports whether ctx has that mark.
func IsReadOnly(ctx context.Context) bool { return ctx.Value(readOnlyKey{}) != nil }

// Err returns the error of an operation whose context has ended. why explains a timeout.
func Err(ctx context.Context, why string) error {
	if context.Cause(ctx) == context.DeadlineExceeded {
		return errs.E(errs.Timeout, "", "", "%s", why)
	}
	return errs.E(errs.Interrupted, "", "", "interrupted")
}

// Progress counts the steps of slow work that operations wait for, such as the blocks of a flush.
type Progress struct {
	steps atomic.Uint64
}

// Step counts one step.
func (p *Progress) Step() { p.steps.Add(1) }

// Extend restarts the time limits of ctx's operations at every step, until end is called. Calls may overlap.
func (p *Progress) Extend(ctx context.Context) (end func()) {
	o, ok := ctx.Value(operationKey{}).(*operation)
	if !ok {
		return func() {}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.awaited = append(o.awaited, awaited{p, p.steps.Load()})
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		for i, a := range slices.Backward(o.awaited) { // an older entry may have steps that no tick has counted
			if a.work == p {
				o.awaited = slices.Delete(o.awaited, i, i+1)
				return
			}
		}
	}
}

// Restart restarts the time limits of the operations that ctx belongs to, because a transfer that they wait for
// has advanced.
func Restart(ctx context.Context) {
	if o, ok := ctx.Value(operationKey{}).(*operation); ok {
		o.mu.Lock()
		o.waited = 0
		o.mu.Unlock()
		Restart(o.Context)
	}
}

type (
	callerKey    struct{} // the caller's context, in an uninterruptible operation
	operationKey struct{} // the nearest operation
	readOnlyKey  struct{}
)

// operation is a context that ends after some running time.
type operation struct {
	context.Context // the caller's
	policy          *Policy
	until           func() bool // if set, it replaces the policy
	detached        bool        // the caller's context does not end it
	origin          vfs.Origin  // may be nil
	running         atomic.Pointer[running]

	mu     sync.Mutex
	waited time.Duration // without progress
	last   time.Time
	timer  *time.Timer // nil before the first wait and after stop
	over   bool

	awaited []awaited // see Extend
}

// awaited is work that an operation waits for.
type awaited struct {
	work *Progress
	seen uint64 // its steps at the last tick
}

// running is the context that an operation delegates to from its first wait on.
type running struct {
	context.Context
	cancel  context.CancelCauseFunc
	unwatch func() bool // stops watching the connection; may be nil
}

// Done starts the clock.
func (o *operation) Done() <-chan struct{} { return o.start().Done() }

// Err also starts it, because waiting loops poll it.
func (o *operation) Err() error { return o.start().Err() }

// Deadline returns the caller's deadline, unless the operation is uninterruptible.
func (o *operation) Deadline() (time.Time, bool) {
	if o.detached {
		return time.Time{}, false
	}
	return o.Context.Deadline()
}

// Value also finds the cause that package context stores in the running context.
func (o *operation) Value(key any) any {
	if o.detached && key == (callerKey{}) {
		return o.Context
	}
	if o.origin != nil && key == (vfs.OriginKey{}) {
		return o.origin
	}
	if key == (operationKey{}) {
		return o
	}
	if r := o.running.Load(); r != nil {
		return r.Value(key)
	}
	return o.Context.Value(key)
}

func (o *operation) start() *running {
	if r := o.running.Load(); r != nil {
		return r
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if r := o.running.Load(); r != nil {
		return r
	}
	parent, r := o.Context, &running{}
	req := vfs.Request{Origin: o.origin}
	if o.detached {
		req.Waits()
		parent = context.WithoutCancel(parent)
	}
	r.Context, r.cancel = context.WithCancelCause(parent)
	o.running.Store(r)
	if o.over {
		r.cancel(context.Canceled)
		return r
	}
	if o.detached {
		r.unwatch = context.AfterFunc(req.Connection(), o.stop)
	}
	o.last, o.timer = time.Now(), time.AfterFunc(Tick, o.tick)
	return r
}

func (o *operation) tick() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.timer == nil {
		return
	}
	did, now := Ran(o.last)
	o.waited, o.last = o.waited+did, now
	for i, a := range o.awaited {
		if steps := a.work.steps.Load(); steps != a.seen {
			o.awaited[i].seen, o.waited = steps, 0
			Restart(o.Context)
		}
	}
	if o.expired(o.waited) {
		o.running.Load().cancel(context.DeadlineExceeded)
		return
	}
	o.timer.Reset(Tick)
}

func (o *operation) stop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.over = true
	if o.timer == nil {
		return
	}
	o.timer.Stop()
	o.timer = nil
	r := o.running.Load()
	if r.unwatch != nil {
		r.unwatch()
	}
	r.cancel(context.Canceled)
}
