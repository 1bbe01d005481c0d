package offline

import (
	"context"
	"sync"
	"sync/atomic"
)

// period is a condition that holds for a time, such as being connected.
type period struct{ span atomic.Pointer[span] }

type span struct {
	context.Context
	cancel context.CancelFunc
}

// current returns a context that ends with the period, or nil if the condition does not hold.
func (p *period) current() context.Context {
	if s := p.span.Load(); s != nil {
		return s.Context
	}
	return nil
}

func (p *period) begin() {
	if p.current() != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	if !p.span.CompareAndSwap(nil, &span{ctx, cancel}) {
		cancel()
	}
}

func (p *period) end() {
	if s := p.span.Swap(nil); s != nil {
		s.cancel()
	}
}

// during calls f with a context that ends with ctx or with a period.
func during[R any](ctx, period context.Context, f func(context.Context) (R, error)) (R, error) {
	j := &joined{Context: ctx, period: period}
	defer j.release()
	return f(j)
}

// joined watches its two contexts only once somebody waits, because the mount takes a call of Done as a sign that the
// request will block.
type joined struct {
	context.Context
	period context.Context

	mu       sync.Mutex
	both     context.Context
	stop     func()
	released bool
}

func (j *joined) start() context.Context {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.both == nil {
		parent := j.Context
		if j.released { // the request may have been reused
			parent = context.Background()
		}
		both, cancel := context.WithCancel(parent)
		unwatch := context.AfterFunc(j.period, cancel)
		j.both, j.stop = both, func() { unwatch(); cancel() }
		if j.released {
			j.stop()
		}
	}
	return j.both
}

func (j *joined) release() {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.released = true; j.stop != nil {
		j.stop()
	}
}

// Done implements context.Context.
func (j *joined) Done() <-chan struct{} { return j.start().Done() }

// Err implements context.Context.
func (j *joined) Err() error { return j.start().Err() }
