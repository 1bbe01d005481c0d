package fusefs

import (
	"context"
	"sync"
)

// lazyContext is a cancellable context that registers with its parent only when it is first consulted. Most
// requests never consult theirs.
type lazyContext struct {
	context.Context // the parent

	mu        sync.Mutex
	child     context.Context // nil until then
	stop      context.CancelFunc
	cancelled bool
}

func (c *lazyContext) start() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.child == nil {
		if c.child, c.stop = context.WithCancel(c.Context); c.cancelled {
			c.stop()
		}
	}
	return c.child
}

func (c *lazyContext) cancel() {
	c.mu.Lock()
	c.cancelled = true
	stop := c.stop
	c.mu.Unlock()
	if stop != nil {
		stop()
	}
}

func (c *lazyContext) Done() <-chan struct{} { return c.start().Done() }

func (c *lazyContext) Err() error { return c.start().Err() }

// Value lets package context find the child, so that derived contexts need no goroutine.
func (c *lazyContext) Value(key any) any {
	c.mu.Lock()
	child := c.child
	c.mu.Unlock()
	if child != nil {
		return child.Value(key)
	}
	return c.Context.Value(key)
}
