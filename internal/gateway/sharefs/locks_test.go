package sharefs_test

import (
	"context"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

const testDomain = 5

func (r *rig) serveLocks(node int) context.Context {
	r.t.Helper()
	ctx, err := r.Nodes[node].Service.ServeDomain(r.ctx, testDomain, nil)
	r.ok(err)
	return ctx
}

func (r *rig) openToLock(v *sharefs.View, id sharefs.ID) *sharefs.OpenFile {
	r.t.Helper()
	o, err := v.Open(r.ctx, id, false, false)
	r.ok(err)
	r.t.Cleanup(o.Abandon)
	return o
}

// locked checks which bytes a stranger finds locked: x for a write lock, r for a read lock, . for none.
func (r *rig) locked(o *sharefs.OpenFile, want string) {
	r.t.Helper()
	got := make([]byte, len(want))
	for i := range got {
		l, found, err := o.TestLock(r.ctx, sharefs.Lock{Owner: 99, Start: uint64(i), End: uint64(i), Write: true})
		r.ok(err)
		if got[i] = '.'; found && l.Write {
			got[i] = 'x'
		} else if found {
			got[i] = 'r'
		}
	}
	if string(got) != want {
		r.t.Fatalf("the locks are %s, want %s", got, want)
	}
}

func TestLocksSurviveATakeover(t *testing.T) {
	r := newRig(t)
	r.write(r.a, "f", "")
	id := r.find(r.b, "f").ID
	span := func(start, end uint64) sharefs.Lock {
		return sharefs.Lock{Domain: testDomain, Owner: 1, Start: start, End: end, Write: true}
	}
	stranger, left, late := r.openToLock(r.b, id), r.openToLock(r.a, id), r.openToLock(r.a, id)
	r.refused(second(left.Lock(r.ctx, span(0, 3))), errs.Invalid)
	first := r.serveLocks(0)
	r.ok(second(left.Lock(r.ctx, span(0, 3))))
	r.ok(second(late.Lock(r.ctx, span(4, 5))))
	left.Abandon()
	r.locked(stranger, "xxxxxx.")

	r.serveLocks(1)
	next := r.openToLock(r.b, id)
	r.ok(next.Reclaim(r.ctx, span(2, 4)))
	r.refused(next.Reclaim(r.ctx, span(5, 6)), errs.NotFound)
	late.Close()
	r.refused(r.Nodes[0].Service.EndGrace(r.ctx, testDomain), errs.Unavailable)
	if first.Err() == nil {
		t.Error("the replaced server is not told")
	}
	r.locked(stranger, "xxxxxx.")
	r.ok(r.Nodes[1].Service.EndGrace(r.ctx, testDomain))
	r.locked(stranger, "..xxx..")

	// A file of the node's previous server stays fenced.
	r.serveLocks(1)
	r.refused(next.Unlock(r.ctx, span(0, 9)), errs.Unavailable)
	again := r.openToLock(r.b, id)
	r.ok(again.Reclaim(r.ctx, span(2, 4)))
	next.Close()
	r.locked(stranger, "..xxx..")
	again.Close()
	r.locked(stranger, ".......")
}

func TestCloseReleasesOnlyItsOwnLocks(t *testing.T) {
	r := newRig(t)
	r.serveLocks(0)
	r.write(r.a, "f", "")
	id := r.find(r.b, "f").ID
	stranger := r.openToLock(r.b, id)
	for _, domain := range []uint64{testDomain, 0} {
		one, two := r.openToLock(r.a, id), r.openToLock(r.a, id)
		whole := sharefs.Lock{Domain: domain, Owner: 1, End: meta.LockEnd, Write: true}
		shared := sharefs.Lock{Domain: domain, Owner: 1, Start: 2, End: 3}
		r.ok(second(one.Lock(r.ctx, whole)))
		conflict, err := stranger.Lock(r.ctx, sharefs.Lock{Owner: 2, Start: 7, End: 7})
		if r.refused(err, errs.LockHeld); conflict != whole {
			t.Errorf("the conflict is %+v, want %+v", conflict, whole)
		}
		r.ok(one.Unlock(r.ctx, shared))
		r.ok(second(two.Lock(r.ctx, shared)))
		r.locked(stranger, "xxrrx")
		one.Close()
		r.locked(stranger, "..rr.")
		r.refused(second(one.Lock(r.ctx, whole)), errs.Invalid)
		r.refused(second(two.Lock(r.ctx, sharefs.Lock{Domain: domain, Start: 2, End: 1})), errs.Invalid)
		two.Close()
		r.locked(stranger, ".....")
	}
}

func TestSnapshotGrantsOnlyReadLocks(t *testing.T) {
	r := newRig(t)
	r.serveLocks(0)
	live := r.openToLock(r.a, r.write(r.a, "f", "old"))
	r.Snapshot(sharefstest.Root, "s")
	past := r.openToLock(r.a, r.find(r.a, ".snapshot/s/f").ID)
	l := sharefs.Lock{Domain: testDomain, Owner: 1}
	r.ok(second(past.Lock(r.ctx, l)))
	r.ok(past.Reclaim(r.ctx, l))
	r.locked(live, ".")
	l.Write = true
	r.refused(second(past.Lock(r.ctx, l)), syscall.EROFS)
}
