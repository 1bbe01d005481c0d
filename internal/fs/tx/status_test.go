package tx

import (
	"context"
	"errors"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// expire has the root volume overwrite its latest outcome, as meta.KeptOutcomes further transactions would.
func (c *cluster) expire() {
	const outcomes = 12 // the field of the counters
	db, key := c.nodes[0].cfg.Host.State(), multiraft.NewSpace(ids.RootGroup).Key([]byte("c"))
	b, closer, err := db.Get(key)
	c.must(err)
	defer closer.Close()
	var counters map[int]uint64
	c.must(wire.Unmarshal(b, &counters))
	counters[outcomes] += meta.KeptOutcomes - 1
	c.must(db.Set(key, wire.MustMarshal(counters), nil))
	c.propose(0, meta.Command{Tx: &meta.TxCommand{Step: meta.TxAbort, ID: meta.TxID{Node: 9, Nonce: counters[outcomes]}}})
}

// The coordinator gives up during the decision, and the prepared volume looks for it only after it would have expired.
func TestDecisionOutlastsAbsentVolume(t *testing.T) {
	c, ctx := start(t, 1, func(m *Manager) { m.timing.every = waitLimit }), t.Context()
	c.fill()
	n, w := c.nodes[0], c.nodes[0].begin()
	w.set(0, 1)
	w.set(1, 2)
	reached, resume := c.pause(0, meta.TxApply, 0)
	done := background(w.commit)
	<-reached
	n.Interrupt("test")
	if err := <-done; !errors.Is(err, ErrUnknown) {
		t.Fatal(err)
	}
	resume()
	_, err := n.finish(ctx, 0, w.id, true) // waits for that entry
	c.must(err)
	if left, err := n.settle(ctx); err != nil || left != 1 {
		t.Errorf("%d shares are unsettled, want that of volume 1: %v", left, err)
	}
	c.expire()
	if is, err := n.Committed(ctx, w.ID(), isOwner); !is {
		t.Error("not committed:", err)
	}
	c.run(func(ctx context.Context) error { n.watch(ctx, 1, w.id); return nil })
	if n.clean(); n.numbers() != [3]uint64{1, 2, 1000} {
		t.Fatal(n.numbers())
	}

	// An applied transaction needs its decision no longer, nor does a deleted volume.
	next := n.begin()
	next.set(2, 3)
	c.must(next.commit())
	c.must(n.cfg.Host.Drop(ids.Volume(2).Group()))
	_, err = n.settle(ctx)
	if left, unread := n.local(0).TxUnsettled(); len(left) != 0 || err != nil || unread != nil {
		t.Error(left, err, unread)
	}
	for range 2 { // before and after a leader has recorded an abort for leftovers
		if _, err := n.Committed(ctx, w.ID(), isOwner); !errs.Has(err, errs.NotFound) {
			t.Error("a forgotten commit:", err)
		}
		_, err = n.finish(ctx, 0, w.id, false)
		c.must(err)
	}
	if err := (&commit{Tx: w.Tx, attempt: 1}).decide(ctx); !errors.Is(err, ErrUnknown) {
		t.Error("a repeated decision:", err)
	}
}

func TestStatus(t *testing.T) {
	n := start(t, 1).nodes[0]
	w := n.begin()
	check := func(id string, allowed func(uint32) bool, want errs.Class) {
		t.Helper()
		if is, err := n.Committed(t.Context(), id, allowed); is || errs.ClassOf(err) != want {
			t.Errorf("%s: %v, %v; want %v", id, is, err, want)
		}
	}
	check(w.ID(), isOwner, errs.Busy)
	w.Close()
	check(w.ID(), func(uint32) bool { return false }, errs.Permission)
	check("1-2-x", isOwner, errs.Invalid)
	check(w.ID()[:len(w.ID())-1], isOwner, errs.NotFound)
	check((&Manager{cfg: Config{Cluster: "another"}}).format(w.id), isOwner, errs.NotFound)
	for i, digit := range w.ID() {
		if digit != '-' && digit != '7' {
			check(w.ID()[:i]+"7"+w.ID()[i+1:], isOwner, errs.NotFound)
		}
	}
	if c, err := n.local(0).TxCounts(); err != nil || c.Outcomes != 0 {
		t.Errorf("the questions have left %+v: %v", c, err)
	}
	forged := w.id
	forged.Owner++
	check(n.format(forged), func(uint32) bool { return true }, 0)
	if o, err := n.local(0).TxOutcome(w.id); o != meta.TxUndecided {
		t.Error("another user has decided the transaction:", o, err)
	}
	check(w.ID(), isOwner, 0)
}
