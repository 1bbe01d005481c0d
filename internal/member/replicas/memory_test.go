package replicas

import (
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/remotekv"
)

func TestViewsAvoidHungHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m memory
		view := func(n ids.Node, reads bool) {
			near, far := net.Pipe()
			defer far.Close()
			p := &pin{Reader: remotekv.NewReader(near), node: n}
			m.sharePin(1, p)
			defer m.release(p)
			if !reads {
				return
			}
			if _, _, err := p.Get([]byte("key")); !errs.Has(err, errs.Unavailable) {
				t.Fatalf("a read without an answer: %v", err)
			}
		}
		expect := func(after time.Duration, want ...ids.Node) {
			t.Helper()
			time.Sleep(after)
			if got := m.failedLast([]ids.Node{1, 2, 3}); !slices.Equal(got, want) {
				t.Fatalf("the order is %v, want %v", got, want)
			}
		}
		view(1, false)
		expect(2*pinFor, 1, 2, 3)
		view(2, true)
		expect(0, 1, 3, 2)
		view(1, true)
		expect(0, 3, 2, 1)
		expect(avoidFor, 1, 2, 3)
	})
}
