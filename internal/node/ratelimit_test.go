package node

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/access"
)

// TestLoudClient is a client node that proposes what is refused as fast as it
// can: the audit has some of it and how much there was besides, the others are
// heard as ever, and in the log is no more of it than in the audit.
func TestLoudClient(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	loud, _, _ := join(t, ctx, n1, state.RoleClient)
	other, _, _ := join(t, ctx, n1, state.RoleClient)
	settled(t, n1, 3)
	propose := func(n *Node, seq uint64) error {
		c := state.Command{Client: 7, Seq: seq, Acked: seq, Who: principal.Of(n.id), Now: 1 << 62, GrantJobs: uint32(seq)}
		var res state.Result
		if _, err := n.ep.Call(ctx, n1.id, stateclient.MethodForward, cbor.RawMessage(wire.MustMarshal(c)), nil, &res); err != nil {
			return err
		}
		return res.Refusal.Error("", "")
	}
	const attempts = 600
	began := time.Now()
	var busy, denied atomic.Int64
	var wg sync.WaitGroup
	for w := range uint64(6) {
		wg.Go(func() {
			for i := range uint64(attempts / 6) {
				switch err := propose(loud, w*attempts+i+1); errs.ClassOf(err) {
				case errs.Busy:
					busy.Add(1)
				case errs.Permission:
					denied.Add(1)
				default:
					t.Errorf("%v", err)
				}
			}
		})
	}
	wg.Wait()
	borne := int64(access.RefusalBurst + access.RefusalRate*(time.Since(began).Seconds()+1))
	if busy.Load() == 0 || denied.Load() == 0 || denied.Load() > borne || busy.Load()+denied.Load() != attempts {
		t.Errorf("%d refused, %d borne, %d turned away", denied.Load(), borne, busy.Load())
	}
	if err := propose(other, 1); !errs.Has(err, errs.Permission) {
		t.Errorf("another client node is not heard: %v", err)
	}
	before := time.Now()
	n1.gate.Summarize(ctx, before.Add(access.SummaryEvery))
	all, err := n1.state.View().Audit(0, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	heard := map[ids.Node]int64{}
	summary := ""
	for _, e := range all {
		switch {
		case e.What == "grant jobs":
			heard[e.Who.Node] += int64(e.Count)
			if e.Time > before.Add(time.Hour).UnixNano() {
				t.Errorf("the audit has the sender's time: %v", time.Unix(0, e.Time))
			}
		case e.What == "ask too much" && e.Who == principal.Of(loud.id) && e.Door == n1.id:
			summary = e.Why
		}
	}
	if heard[loud.id] != denied.Load() || heard[other.id] != 1 {
		t.Errorf("the audit has %v refusals, %d were answered", heard, denied.Load())
	}
	if want := fmt.Sprintf("%d attempts in ", busy.Load()); !strings.HasPrefix(summary, want) {
		t.Errorf("the audit says %q, want %q", summary, want)
	}
	if _, n := n1.gate.Dropped(); n != uint64(busy.Load()) {
		t.Errorf("%d counted as turned away, %d were", n, busy.Load())
	}
}
