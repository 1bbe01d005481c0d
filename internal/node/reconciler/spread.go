package reconciler

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/member/members"
)

const (
	// spreadEvery is how often this node may hand over volumes so that others lead as many: a takeover makes the volume's
	// users wait for a moment.
	spreadEvery = 10 * time.Second
	// spreadShare is for how many groups that this node leads it hands over one more at a time. Other nodes may be handing
	// theirs to the same node.
	spreadShare = 16
)

// methodLed asks a node how many groups it leads: nothing -> int.
const methodLed = "node.led"

func (rc *Reconciler) serveLed(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	if rc.declinesLeaderships() {
		return nil, nil, errs.E(errs.Busy, "", "", "the daemon of %v is about to restart", rc.cfg.Self)
	}
	return rc.cfg.Replicas.Led(), nil, nil
}

func (rc *Reconciler) declinesLeaderships() bool {
	return clock.Now() < clock.Instant(rc.declining.Load())
}

// DeclineLeaderships keeps other nodes from moving their leaderships to this one for some time.
func (rc *Reconciler) DeclineLeaderships(d time.Duration) {
	rc.declining.Store(int64(clock.Now().Add(d)))
}

// spreader evens out the leaderships after a change.
type spreader struct {
	due, busy atomic.Bool
}

func (s *spreader) start(ctx context.Context, rc *Reconciler, workers *sync.WaitGroup) {
	if s.busy.Load() || !s.due.Swap(false) {
		return
	}
	s.busy.Store(true)
	workers.Go(func() {
		defer s.busy.Store(false)
		transferred, unsure := rc.spreadLeaders(ctx)
		if transferred || unsure {
			s.due.Store(true)
		}
		if transferred {
			clock.Sleep(ctx, spreadEvery)
		} else {
			clock.Sleep(ctx, tickEvery)
		}
	})
}

// spreadLeaders hands over volumes whose other voters lead fewer groups. The root volume and the cluster state stay,
// because everything would wait for them, and so do the volumes whose main writer is this node.
// unsure means that a later attempt may find more to do.
func (rc *Reconciler) spreadLeaders(ctx context.Context) (transferred, unsure bool) {
	self, led := rc.cfg.Self, rc.cfg.Replicas.Led()
	if led < 2 {
		return false, false
	}
	counts, left, stores := map[ids.Node]int{self: led}, 1+led/spreadShare, 0
	for _, n := range rc.cfg.Catalog.StorageNodes() {
		if n == self || rc.cfg.Catalog.KeepsFiles(n) && rc.silentSince(n).IsZero() {
			stores++
		}
	}
	count := func(n ids.Node) (int, bool) {
		if _, asked := counts[n]; !asked {
			ctx, cancel := context.WithTimeout(ctx, members.CallLimit)
			defer cancel()
			led := -1
			if _, err := rc.cfg.RPC.Call(ctx, n, methodLed, nil, nil, &led); err != nil {
				unsure = true
			}
			counts[n] = led
		}
		return counts[n], counts[n] >= 0
	}
	for _, g := range slices.Backward(rc.cfg.Replicas.All()) {
		if left == 0 || ctx.Err() != nil || len(counts) >= stores && even(counts, self) {
			break
		}
		if v, _ := g.ID().Volume(); v == 0 || !g.IsLeader() || rc.writers.keeps(g.ID()) {
			continue
		}
		st := g.Status()
		able, lagging := rc.successors(st)
		if lagging || st.Joint || sendsSnapshot(st) {
			unsure = true
			continue
		}
		leads := map[ids.Node]int{self: led} // as at the start, so that the node that led most keeps its turn
		able = slices.DeleteFunc(able, func(n ids.Node) bool {
			k, known := count(n)
			leads[n] = k
			return !known
		})
		to := voters.Spread(self, leads, able)
		if to == 0 || counts[to]+2 > counts[self] {
			continue
		}
		err := g.TransferLeadership(ctx, to)
		rc.cfg.Log.Info("transferring a volume's leadership: this node leads more volumes than others", "group", uint64(g.ID()), "to", to.String(), "err", err)
		counts[self], counts[to], left, transferred = counts[self]-1, counts[to]+1, left-1, true
	}
	return transferred, unsure
}

// even reports whether no node that has answered leads at least two groups fewer than self.
func even(counts map[ids.Node]int, self ids.Node) bool {
	for _, led := range counts {
		if led >= 0 && led+2 <= counts[self] {
			return false
		}
	}
	return true
}

// sendsSnapshot reports whether a transfer of the leadership would cancel a snapshot.
func sendsSnapshot(st multiraft.Status) bool {
	for _, p := range st.Progress {
		if p.State == "snapshot" && p.Active {
			return true
		}
	}
	return false
}
