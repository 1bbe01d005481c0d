package opctx

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// retryFirst and retryMost bound the pauses of Retry.
const retryFirst, retryMost = 20 * time.Millisecond, 500 * time.Millisecond

// Policy creates the contexts of operations that wait for an outage to pass. Its functions must not block. They
// are called at every Tick, so a new patience also applies to operations that are already waiting.
type Policy struct {
	Patience func() time.Duration // nil means 0
	// Outage reports whether the volume is unreachable. It may be nil.
	Outage func() bool
}

var impatient Policy

func (p *Policy) patience() time.Duration {
	if p.Patience == nil {
		return 0
	}
	return p.Patience()
}

// Limit returns how long an operation may wait without progress.
func (p *Policy) Limit() time.Duration { return max(Limit, p.patience()) }

// Bounded returns a context that ends with ctx or after the limit. Its cause tells which.
func (p *Policy) Bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	o := &operation{Context: ctx, policy: p}
	return o, o.stop
}

// Uninterruptible is Bounded for an operation whose outcome would be unknown if a signal stopped it
// halfway. It ends with the request's connection instead of ctx, unless ctx is vfs.Abortable.
//
// Once its caller has given up, it has no patience. If a program abandons it during an outage, it times out at once.
func (p *Policy) Uninterruptible(ctx context.Context, req vfs.Request) (context.Context, context.CancelFunc) {
	o := &operation{Context: ctx, policy: p, detached: !req.Aborts(ctx), origin: req.Origin}
	return o, o.stop
}

// Retry repeats f for the patience while it fails because nodes do not respond. Without patience it calls f once.
func (p *Policy) Retry(ctx context.Context, f func() error) error {
	err := f()
	if !errs.Transient(err) {
		return err
	}
	wait, cancel := p.Bounded(ctx)
	defer cancel()
	for delay := backoff.New(retryFirst, retryMost); errs.Transient(err) && p.patience() > 0; err = f() {
		if delay.Wait(wait); wait.Err() != nil {
			return Err(wait, err.Error())
		}
	}
	return err
}

// expired reports whether the operation ends after it has waited for so long.
func (o *operation) expired(waited time.Duration) bool {
	switch {
	case o.until != nil:
		return o.until()
	case o.detached && Program(o).Abandoned():
		return waited >= Limit || o.policy.Outage != nil && o.policy.Outage()
	case o.detached && o.Context.Err() != nil:
		return waited >= Limit
	}
	return waited >= o.policy.Limit() && !Program(o).Paused()
}

// Program returns a request that describes the program which waits for ctx, if one does.
func Program(ctx context.Context) vfs.Request {
	origin, _ := ctx.Value(vfs.OriginKey{}).(vfs.Origin)
	return vfs.Request{Origin: origin}
}
