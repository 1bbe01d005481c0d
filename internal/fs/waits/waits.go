// Package waits counts how long the jobs of this node wait for other nodes, so that the balancer can move a job to the
// node that it waits for.
package waits

import (
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// maxWaiters bounds the entries between two calls of Take. Further waiters are not counted.
const maxWaiters = 4096

// Waiter is the processes of one PID namespace as they wait for one node. Each job has its own namespace, which
// outlasts its short-lived processes.
type Waiter struct {
	Namespace string // as procinfo.Namespace names it
	Node      ids.Node
}

// Total is what a Waiter has waited for.
type Total struct {
	Bytes uint64
	Took  time.Duration // summed over requests, which may overlap
}

// Counter is safe for concurrent use. The zero value is empty, and nil counts nothing.
type Counter struct {
	mu  sync.Mutex
	all map[Waiter]Total
}

// Add counts a request that a thread is still waiting in.
func (c *Counter) Add(thread uint32, node ids.Node, bytes int, took time.Duration) {
	if c == nil {
		return
	}
	who := Waiter{procinfo.Namespace(int(thread), "pid"), node}
	c.mu.Lock()
	defer c.mu.Unlock()
	t, known := c.all[who]
	if who.Namespace == "" || !known && len(c.all) >= maxWaiters {
		return
	}
	if c.all == nil {
		c.all = map[Waiter]Total{}
	}
	c.all[who] = Total{t.Bytes + uint64(bytes), t.Took + took}
}

// Take returns what was counted since the last call.
func (c *Counter) Take() map[Waiter]Total {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := c.all
	c.all = nil
	return all
}
