package outage

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
)

// crowd is a large cluster whose nodes are alive, but may lack their sessions.
type crowd struct {
	sessions atomic.Bool
	probes   atomic.Int64
}

const crowdSize = 60

func (c *crowd) Majority() bool          { return true }
func (c *crowd) Planned(ids.Node) bool   { return false }
func (c *crowd) Patience() time.Duration { return patience.Default }

func (c *crowd) Nodes() map[ids.Node]bool {
	well := map[ids.Node]bool{}
	for n := range ids.Node(crowdSize) {
		well[n+1] = true
	}
	return well
}

func (c *crowd) Probe(context.Context, ids.Node) error {
	if c.probes.Add(1); !c.sessions.Load() {
		return syscall.EAGAIN
	}
	return nil
}

func TestManySuspectsAreProbedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &crowd{}
		w := NewWatcher(c)
		go w.Run(t.Context())
		time.Sleep(4 * probeRarely)
		if n := c.probes.Load(); n < 3*crowdSize || n > 6*crowdSize || len(w.Suspects()) != crowdSize {
			t.Errorf("%d probes of %d suspects", n, len(w.Suspects()))
		}
		c.sessions.Store(true)
		if time.Sleep(probeRarely + 3*watchEvery); len(w.Suspects()) > 0 {
			t.Errorf("%d nodes are still suspects", len(w.Suspects()))
		}
	})
}
