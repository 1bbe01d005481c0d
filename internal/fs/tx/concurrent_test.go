package tx

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// patient keeps leaders from aborting a commit that a test has stopped.
func patient(m *Manager) { m.timing.stall = waitLimit }

// mkdirs creates a directory in each volume.
func (c *cluster) mkdirs(name string) (dirs [3]ids.Inode) {
	w := c.nodes[0].begin()
	for _, v := range volumes {
		dirs[v] = w.create(v.Root(), name, syscall.S_IFDIR)
	}
	c.must(w.commit())
	return dirs
}

func TestUnrelatedCommitsDoNotWait(t *testing.T) {
	t.Parallel()
	c := start(t, 1, patient)
	c.fill()
	n, dirs := c.nodes[0], c.mkdirs("d")
	unrelated := func(name string) *work {
		w := n.begin()
		for _, dir := range dirs {
			w.create(dir, name, syscall.S_IFREG)
		}
		return w
	}
	large := n.begin()
	large.setInSteps(0, 1)
	large.setInSteps(1, 2)
	resume := large.hangInValidation()
	c.must(unrelated("beside the validation").commit())
	second := unrelated("beside the application")
	reached, apply := c.pause(0, meta.TxApply, 1)
	done := background(resume)
	<-reached
	c.must(second.commit())
	apply()
	c.must(<-done)
	if n.clean(); n.numbers() != [3]uint64{1, 2, 1000} {
		t.Error(n.numbers())
	}
}

// Two transactions each hold what the other has read. One yields, and then finds a conflict.
func TestWriteSkewWhileBothArePrepared(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.fill()
	n := c.nodes[0]
	a, b := n.begin(), n.begin()
	a.set(1, a.get(2)+1)
	b.set(2, b.get(1)+1)
	var rehearsed, prepared sync.WaitGroup
	rehearsed.Add(2)
	prepared.Add(2)
	c.hook(func(v ids.Volume, x *meta.TxCommand, applied bool) {
		switch {
		case x.Step != meta.TxPrepare || x.Attempt != 1 || !applied:
		case v == 0: // else one's rehearsal could wait for the other's hold
			rehearsed.Done()
			rehearsed.Wait()
		default:
			prepared.Done()
			prepared.Wait()
		}
	})
	if !a.id.Older(b.id) {
		a, b = b, a
	}
	older, younger := background(a.commit), background(b.commit)
	c.must(<-older)
	if err := <-younger; !isConflict(err) {
		t.Errorf("the younger transaction: %v", err)
	}
	if got := n.numbers(); got[1]+got[2] != 2001 {
		t.Error(got)
	}
}

// A name that other transactions create and remove between the passes may never have been absent together with the
// rest of the read set. The commit validates again, and at last keeps the others out.
func TestOvertakenValidationIsRepeated(t *testing.T) {
	t.Parallel()
	c := start(t, 1, patient)
	c.fill()
	n, dir := c.nodes[0], c.mkdirs("d")[1]
	w := n.begin()
	w.lookup(dir, "lock")
	w.set(2, 7)
	var exclusions []meta.TxExclusion
	var passes, alone atomic.Int32
	c.hook(func(v ids.Volume, x *meta.TxCommand, applied bool) {
		if v == 0 && x.ID == w.id && x.Step == meta.TxPrepare && applied {
			exclusions = append(exclusions, x.Excludes)
			alone.Store(int32(x.Excludes))
		}
	})
	recall, _ := n.handlers.Load(server.MethodTxRecall)
	n.Handle(server.MethodTxRecall, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		var q server.TxRecallRequest
		c.must(wire.Unmarshal(req, &q))
		if q.ID == w.id && q.Holding && slices.Contains(q.Inos, dir) && passes.Add(1)%2 == 0 && alone.Load() == 0 {
			other := n.begin()
			lock := other.create(dir, "lock", syscall.S_IFREG)
			c.must(other.commit())
			other = n.begin()
			other.add(meta.Op{Kind: meta.OpUnlink, Parent: dir, Name: "lock", Ino: lock})
			c.must(other.commit())
		}
		return recall.(handler)(ctx, from, req, data)
	})
	c.must(w.commit())
	if want := append(make([]meta.TxExclusion, optimisticValidations), meta.TxExcludesAll); !slices.Equal(exclusions, want) {
		t.Errorf("the attempts exclude %v, want %v", exclusions, want)
	}
}

// Transactions that each fit into a quota do not exceed it together.
func TestConcurrentCommitsShareAQuota(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	var works []*work
	for i := range 4 {
		dir := c.mkdirs(fmt.Sprint(i))[1]
		w := c.nodes[0].begin()
		w.write(w.create(dir, "f", syscall.S_IFREG), fmt.Sprintf("%600d", i))
		works = append(works, w)
	}
	c.quota.Store(1000)
	var results []chan error
	for _, w := range works {
		results = append(results, background(w.commit))
	}
	committed := 0
	for _, result := range results {
		if err := <-result; err == nil {
			committed++
		} else if !errs.Has(err, errs.NoSpace) {
			t.Error(err)
		}
	}
	if committed != 1 {
		t.Errorf("%d transactions have committed", committed)
	}
}
