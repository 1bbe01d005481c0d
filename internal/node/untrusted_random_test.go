package node

import (
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// TestRandomClientRequests sends arbitrary changes. The leader must survive them, and ben's files must not change.
func TestRandomClientRequests(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	n := r.stores[0]
	sticky, closed, open := r.dir(ids.RootInode, "a", 0o1777, 0), r.dir(ids.RootInode, "b", 0o700, benUID), r.dir(ids.RootInode, "c", 0o755, benUID)
	protected := []ids.Inode{ids.RootInode, closed, open, r.dir(closed, "b", 0o777, benUID),
		r.file(sticky, "a", 0o644, []byte("x")), r.file(closed, "a", 0o666, []byte("x")), r.file(open, "a", 0o4755, []byte("x"))}
	usable := []ids.Inode{0, r.home, r.home, sticky, r.dir(r.home, "b", 0o755, anaUID), r.file(r.home, "a", 0o666, nil), r.file(open, "b", 0o666, nil)}
	r.ok(n.flush(r.ctx))
	committed := func() (attrs []meta.Attr) {
		r.ok(n.replicas.View(0, func(v meta.View) error {
			for _, ino := range protected {
				a, _ := v.GetAttr(ino) // zero if it is gone
				attrs = append(attrs, a)
			}
			return nil
		}))
		return attrs
	}
	before, c := committed(), r.liar()
	inos, names := slices.Concat(protected, usable, usable, usable, []ids.Inode{meta.NoInode}), []string{"a", "a", "b", "c", "..", "", "user.x", meta.AccessList}
	rng, rounds, accepted := rand.New(rand.NewPCG(34, 0)), 600, 0
	if testenv.Runs(testenv.Torture) {
		rounds *= 30
	}
	ino, name := func() ids.Inode { return inos[rng.IntN(len(inos))] }, func() string { return names[rng.IntN(len(names))] }
	rarely := func() bool { return rng.IntN(6) == 0 }
	for range rounds {
		n.gate.ChargeWork(c.node.id, -time.Second) // lifts the flood limit
		q := server.ApplyRequest{Acked: c.seq - min(c.seq, 2), Own: rarely(), Prompt: rarely(), Open: rarely(), Want: []ids.Inode{ino()}}
		for range 1 + rng.IntN(2) {
			op := meta.Op{Kind: meta.OpKind(1 + rng.IntN(9)), Ino: ino(), Parent: ino(), Name: name(), ToParent: ino(), ToName: name(), Len: 1,
				Mode: syscall.S_IFDIR<<rng.IntN(2) | rng.Uint32N(0o1000), Uid: anaUID, Gid: anaUID, Value: aclFor(6, 6)}
			if rarely() {
				op.Kind, op.Flags, op.ToIno = meta.OpKind(rng.IntN(21)), rng.Uint32N(8), ino()
			}
			if op.Kind == meta.OpSetAttr {
				op.Mask = 1 << rng.IntN(8)
			}
			if q.Ops = append(q.Ops, op); q.Own {
				_, _ = c.acquire(op.Ino, server.Write), c.acquire(op.Parent, server.Write) // either may be refused
			}
		}
		switch {
		case rarely():
			q.Commit = &server.Commit{Guards: []meta.Guard{{Ino: ino()}}}
		case rarely():
			q.Judged, q.Keep = &server.Judged{Ino: ino(), ToIno: ino()}, []ids.Inode{ino()}
		case rarely():
			q.Seq = c.seq
		}
		if c.send(q) == nil {
			accepted++
		}
		if !slices.Equal(committed(), before) {
			t.Fatalf("a protected file was changed by %+v", q)
		}
	}
	if accepted < rounds/100 {
		t.Errorf("only %d of %d requests were valid", accepted, rounds)
	}
}
