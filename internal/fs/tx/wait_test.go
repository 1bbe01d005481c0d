package tx

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// hangInValidation starts a commit that stops once its volumes are prepared. resume returns its result.
func (w *work) hangInValidation() (resume func() error) {
	reached, proceed := make(chan struct{}), make(chan struct{})
	hang := sync.OnceFunc(func() {
		close(reached)
		select {
		case <-proceed:
		case <-w.c.Context().Done():
		}
	})
	w.memory = func(int) error { hang(); return nil }
	done := background(w.commit)
	<-reached
	return func() error { close(proceed); return <-done }
}

func TestStalledCoordinatorLoses(t *testing.T) {
	t.Parallel()
	c := start(t, 1, func(m *Manager) { m.timing.stall = 2 * time.Second })
	n, f, p := c.nodes[0], c.fill(), c.program()
	idle, w := n.begin(), n.begin()
	idle.write(f[2], "x")
	w.set(1, 1)
	resume := w.hangInValidation()
	if a, err := p.Lookup(t.Context(), ids.Volume(1).Root(), "f"); a.Size != 1000 {
		t.Fatal(a, err)
	}
	c.must(idle.commit()) // it held nothing, so it needed no progress
	if err := resume(); !errs.Has(err, errs.Stale) {
		t.Fatal(err)
	}
	if n.clean(); n.numbers()[1] != 1000 {
		t.Fatal(n.numbers())
	}
}

// However large a commit is, it gives up a blocked attempt before a leader would abort it.
func TestPatienceEndsBeforeStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var x Tx
		ctx, cancel := x.withPatience(t.Context(), time.Hour)
		defer cancel()
		for range 61 {
			if !clock.Sleep(ctx, time.Second) {
				t.Fatal("gave up while advancing")
			}
			x.steps.Add(1)
		}
		if clock.Sleep(ctx, preparedStall-askLimit) || context.Cause(ctx) != errImpatient {
			t.Fatal("still waiting:", context.Cause(ctx))
		}
	})
}

// A commit delays no operation on other inodes, and sessions learn of its progress in both phases.
func TestDuringCommit(t *testing.T) {
	t.Parallel()
	c, ctx, root := start(t, 1, func(m *Manager) { m.timing.stall = waitLimit }), t.Context(), ids.Volume(1).Root()
	c.fill()
	n, w := c.nodes[0], c.nodes[0].begin()
	var s server.OpenReply
	c.must(n.call(ctx, 1, server.MethodOpen, server.OpenRequest{Caller: caller(1)}, &s))
	progress := func() uint64 {
		var r server.RenewReply
		c.must(n.call(ctx, 1, server.MethodRenew, server.RenewRequest{Caller: server.Caller{Group: caller(1).Group, Session: s.Session}}, &r))
		return r.TxProgress
	}
	const chunks = 8 // more than the coordinator's own reports could account for
	w.set(1, 7)
	w.ops[1] = slices.Repeat(w.ops[1], (chunks+1)*meta.MaxChunkOps)
	reached, apply := c.pause(1, meta.TxApply, chunks)
	resume := w.hangInValidation()
	testenv.Await(t, "the validation's progress", func() bool { w.steps.Add(1); return progress() > 0 })
	before, done := progress(), background(resume)
	if <-reached; progress() < before+chunks {
		t.Errorf("%d applied chunks advanced the progress from %d to %d", chunks, before, progress())
	}
	p := c.program()
	a, err := p.Create(ctx, root, "a", 0o644, 0, 0)
	c.must(err)
	c.must(cmp.Or(p.Append(ctx, a.Ino, []byte("x")), p.Rename(ctx, root, "a", root, "b"), p.Sync(ctx, a.Ino), p.Remove(ctx, root, "b"), p.Sync(ctx, root)))
	apply()
	c.must(<-done)
}

// With the real time limits, operations outlast a slow commit, and fail behind one that has stopped.
func TestLongWaits(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Tx)
	t.Parallel()
	var wg sync.WaitGroup
	for _, phase := range []string{"validation", "application", "stopped"} {
		wg.Go(func() { t.Run(phase, func(t *testing.T) { longWait(t, phase) }) })
	}
	wg.Wait()
}

func longWait(t *testing.T, phase string) {
	const chunks, pause = 13, 2 * time.Second // together beyond opctx.Limit
	c, ctx, root := start(t, 1), t.Context(), ids.Volume(1).Root()
	f, p := c.fill(), c.program()
	file, err := p.Open(ctx, f[1], false)
	c.must(err)
	defer file.Close()
	w := c.nodes[0].begin()
	w.set(1, 7)
	w.ops[1] = slices.Repeat(w.ops[1], chunks*meta.MaxChunkOps)
	w.set(2, 7)
	reached := make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	slow := func(int) error { signal(); clock.Sleep(ctx, pause); return nil }
	waiters := map[string]func() error{
		"lookup": func() error { _, err := p.Lookup(ctx, root, "f"); return err },
		"stat":   func() error { _, err := p.Stat(ctx, f[1]); return err },
		"read":   func() error { _, err := file.ReadAt(ctx, make([]byte, 1), 0); return err },
		"append": func() error { return p.Append(ctx, f[1], []byte("x")) },
		"xattr":  func() error { return p.SetXattr(ctx, f[1], "user.x", nil, false) },
	}
	want := errs.Class(0)
	switch phase {
	case "validation":
		w.memory = slow
		waiters["a volume with one chunk"] = func() error { _, err := p.Lookup(ctx, ids.Volume(2).Root(), "f"); return err }
	case "application":
		c.hook(func(v ids.Volume, x *meta.TxCommand, applied bool) {
			if v == 1 && x.Step == meta.TxApply && !applied {
				slow(0)
			}
		})
	default:
		var resume func()
		reached, resume = c.pause(1, meta.TxApply, 1)
		defer resume()
		want = errs.Timeout
	}
	waiters["begin"] = func() error {
		x, err := c.nodes[0].Begin(ctx, owner)
		if err == nil {
			x.Close()
		}
		return err
	}
	done := background(w.commit)
	<-reached
	began := time.Now()
	var wg sync.WaitGroup
	for name, wait := range waiters {
		wg.Go(func() {
			if err := wait(); errs.ClassOf(err) != want || err != nil && name != "begin" && time.Since(began) > opctx.Limit+5*time.Second {
				t.Errorf("%s, after %v: %v", name, time.Since(began), err)
			}
		})
	}
	wg.Wait()
	c.must(<-done)
}
