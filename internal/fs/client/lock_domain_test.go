package client

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// byteLock is a write lock on one byte.
func byteLock(owner, at uint64) meta.Lock {
	return meta.Lock{Kind: meta.LockPosix, Owner: owner, Start: at, End: at, Type: syscall.F_WRLCK}
}

// serveDomain has a tree serve domain 1 with a term, until stop is called.
func (w *woods) serveDomain(t *Tree, term time.Duration) (d *locks.Domain, stop func()) {
	w.t.Helper()
	ctx, stop := context.WithCancel(w.ctx)
	d, err := locks.ServeDomain(ctx, locks.DomainConfig{ID: 1, Volumes: domainVolumes{t}, Term: term, Log: t.cfg.Log})
	w.ok(err)
	return d, stop
}

func (w *woods) granted(conflict *meta.Lock, err error) {
	w.t.Helper()
	if conflict != nil || err != nil {
		w.t.Fatalf("not granted: %+v, %v", conflict, err)
	}
}

func (w *woods) fileIn(t *Tree, v ids.Volume) ids.Inode {
	w.t.Helper()
	e, err := t.Mknod(w.ctx, who, v.Root(), "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	w.ok(t.Settle(w.ctx))
	return e.Attr.Ino
}

// waiter has a program wait for a lock, and returns once the leader has its request.
func (w *woods) waiter(t *Tree, ino ids.Inode, l meta.Lock) <-chan error {
	got, before := make(chan error, 1), w.hub.calls(server.MethodAwait).Load()
	go func() { got <- t.SetLock(w.ctx, who, ino, 0, l, true) }()
	w.until(func() bool { return len(got) > 0 || w.hub.calls(server.MethodAwait).Load() > before })
	return got
}

func TestDomainLockIsNeverFree(t *testing.T) {
	t.Parallel()
	w := newWoods(t, 1)
	a, b, c := w.tree(1), w.tree(2), w.tree(3)
	for _, v := range []ids.Volume{0, 1} {
		ino := w.fileIn(a, v)
		held := func(at uint64) {
			t.Helper()
			for _, program := range []*Tree{a, b, c} {
				w.refused(program.SetLock(w.ctx, who, ino, 0, byteLock(7, at), false), errs.LockHeld)
			}
		}
		first, _ := w.serveDomain(b, server.DomainTerm)
		w.granted(first.Set(w.ctx, ino, byteLock(7, 0), false))
		w.granted(first.Set(w.ctx, ino, byteLock(7, 1), false))
		held(0)

		sess := b.at(ino).sess
		old := sess.ID()
		sess.Lose(sess.Epoch(), "the test ends it")
		held(0)
		if sess.ID() == old {
			t.Fatal("the session has not ended")
		}

		// The second server is replaced before any client has come back.
		second, _ := w.serveDomain(a, server.DomainTerm)
		third, _ := w.serveDomain(c, server.DomainTerm)
		w.granted(third.Set(w.ctx, ino, byteLock(7, 0), true))
		_, err := third.Set(w.ctx, ino, byteLock(8, 1), true)
		w.refused(err, errs.NotFound)

		w.refused(second.EndGrace(w.ctx), errs.Unavailable)
		_, err = first.Set(w.ctx, ino, byteLock(7, 0), true)
		w.refused(err, errs.Unavailable)
		w.refused(first.Release(ino, byteLock(7, 0)), errs.Unavailable)
		if first.Context().Err() == nil || second.Context().Err() == nil {
			t.Fatal("a replaced server goes on")
		}
		held(0)
		held(1)

		got := w.waiter(a, ino, byteLock(9, 1))
		w.ok(third.EndGrace(w.ctx))
		w.ok(<-got)
		held(0)
		got = w.waiter(c, ino, byteLock(9, 0))
		w.ok(third.Release(ino, byteLock(7, 0)))
		w.ok(<-got)
	}
}

// The successor releases abandoned locks in a volume that it has never used, and is not hindered by a deleted one.
func TestEndGraceReachesAllVolumes(t *testing.T) {
	t.Parallel()
	w := newWoods(t, 1, 2)
	a, b := w.tree(1), w.tree(2)
	kept, deleted := w.fileIn(a, 1), w.fileIn(a, 2)
	first, stop := w.serveDomain(a, server.DomainTerm)
	w.granted(first.Set(w.ctx, kept, byteLock(7, 0), false))
	w.granted(first.Set(w.ctx, deleted, byteLock(7, 0), false))
	stop()
	w.gone.Store(ids.Volume(2), true)
	second, _ := w.serveDomain(b, server.DomainTerm)
	w.ok(second.EndGrace(w.ctx))
	w.ok(a.SetLock(w.ctx, who, kept, 0, byteLock(9, 0), false))
}

// A volume without locks gets no renewals, and is listed again before its next lock.
func TestEmptyVolumeIsNotRenewed(t *testing.T) {
	t.Parallel()
	w := newWoods(t, 1)
	a := w.tree(1)
	inRoot, ino := w.fileIn(a, 0), w.fileIn(a, 1)
	d, _ := w.serveDomain(a, time.Hour)
	w.granted(d.Set(w.ctx, ino, byteLock(7, 0), false))
	w.ok(d.Release(ino, byteLock(7, 0)))
	sent := w.hub.calls(server.MethodDomain)
	w.until(func() bool {
		before := sent.Load()
		w.ok(d.EndGrace(w.ctx)) // which renews too
		return sent.Load() == before
	})
	w.granted(d.Set(w.ctx, inRoot, byteLock(7, 0), false))
	w.granted(d.Set(w.ctx, ino, byteLock(7, 0), false))
	next, _ := w.serveDomain(a, time.Hour)
	w.ok(next.EndGrace(w.ctx))
	w.ok(a.SetLock(w.ctx, who, ino, 0, byteLock(9, 0), false))
}

// A node that manages a file's locks in its cache sees a domain's locks, and the domain sees its.
func TestDomainLockMeetsLocalLocks(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.tree(1), w.tree(2)
	ino, fh := w.file(a.root, "f")
	in := a.root.inodes.get(ino)
	for i, node := range []*Tree{a, b} {
		at := uint64(10 * i)
		d, _ := w.serveDomain(node, server.DomainTerm)
		w.until(func() bool {
			w.ok(a.SetLock(w.ctx, who, ino, fh, byteLock(1, 99), false))
			in.mu.Lock()
			defer in.mu.Unlock()
			return in.locks.Local()
		})
		w.ok(a.SetLock(w.ctx, who, ino, fh, byteLock(1, at), false))
		if conflict, err := d.Set(w.ctx, ino, byteLock(1, at), false); err != nil || conflict == nil {
			t.Fatalf("beside a cached lock: %+v, %v", conflict, err)
		}
		w.granted(d.Set(w.ctx, ino, byteLock(1, at+1), false))
		if conflict, err := d.Test(w.ctx, ino, byteLock(1, at+1)); err != nil || conflict != nil {
			t.Fatalf("a lock conflicts with its owner: %+v, %v", conflict, err)
		}
		for range 2 { // at the leader, and in the cache again
			w.refused(a.SetLock(w.ctx, who, ino, fh, byteLock(1, at+1), false), errs.LockHeld)
			w.ok(a.SetLock(w.ctx, who, ino, fh, byteLock(1, 99), false))
		}
	}
}

func TestUnservedDomainExpires(t *testing.T) {
	t.Parallel()
	const term = 300 * time.Millisecond
	w := &woods{world: newWorld(t)}
	var wg sync.WaitGroup
	w.halt()
	w.tune = func(c *server.Config) { c.DomainTerm = term }
	w.serve(&wg)
	t.Cleanup(func() { w.halt(); wg.Wait() })
	a := w.tree(1)
	ino := w.fileIn(a, 0)
	d, _ := w.serveDomain(a, time.Hour) // it neither renews in time nor notices
	began := time.Now()
	w.granted(d.Set(w.ctx, ino, byteLock(7, 0), false))
	w.ok(a.SetLock(w.ctx, who, ino, 0, byteLock(9, 0), true))
	if waited := time.Since(began); waited < term {
		t.Errorf("the lock has expired after %v", waited)
	}
	_, err := d.Set(w.ctx, ino, byteLock(7, 1), false)
	w.refused(err, errs.Unavailable)
}

// Within the patience, a domain without a server loses only the locks that somebody wants.
func TestUnservedDomainKeepsUncontestedLocks(t *testing.T) {
	t.Parallel()
	const term = 300 * time.Millisecond
	w := &woods{world: newWorld(t)}
	var wg sync.WaitGroup
	w.halt()
	w.tune = func(c *server.Config) { c.DomainTerm, c.Patience = term, func() time.Duration { return time.Hour } }
	w.serve(&wg)
	t.Cleanup(func() { w.halt(); wg.Wait() })
	a := w.tree(1)
	ino := w.fileIn(a, 0)
	d, _ := w.serveDomain(a, time.Hour)
	began := time.Now()
	for owner := range uint64(3) {
		w.granted(d.Set(w.ctx, ino, byteLock(owner, owner), false))
	}
	w.ok(a.SetLock(w.ctx, who, ino, 0, byteLock(9, 0), true))
	if waited := time.Since(began); waited < term {
		t.Errorf("the lock was taken after %v", waited)
	}
	w.ok(a.SetLock(w.ctx, who, ino, 0, byteLock(9, 1), true))
	_, err := d.Set(w.ctx, ino, byteLock(7, 7), false)
	w.refused(err, errs.Unavailable)

	next, _ := w.serveDomain(a, time.Hour)
	_, err = next.Set(w.ctx, ino, byteLock(1, 1), true)
	w.refused(err, errs.NotFound)
	w.granted(next.Set(w.ctx, ino, byteLock(2, 2), true))
}

func TestCutOffServerStops(t *testing.T) {
	t.Parallel()
	const term = 3 * time.Second
	w := newWoods(t)
	b := w.tree(2)
	ino := w.fileIn(b, 0)
	d, _ := w.serveDomain(b, term)
	w.granted(d.Set(w.ctx, ino, byteLock(7, 0), false))
	renewals := map[uint64]bool{}
	w.until(func() bool {
		domains, err := meta.NewView(w.host.State(), w.rep.Space()).LockingDomains()
		w.ok(err)
		renewals[domains[0].Renewed] = true
		return len(renewals) > 2 || d.Context().Err() != nil // a busy machine can be too slow for this term
	})
	w.hub.away.Store(1 << 2)
	w.until(func() bool { return d.Context().Err() != nil })
	w.refused(context.Cause(d.Context()), errs.Unavailable)
	w.hub.away.Store(0)
	next, _ := w.serveDomain(b, server.DomainTerm)
	w.granted(next.Set(w.ctx, ino, byteLock(7, 0), true))
}
