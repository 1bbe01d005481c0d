package node

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func mkdirOp(in ids.Inode, name string) meta.Op {
	return meta.Op{Kind: meta.OpCreate, Parent: in, Name: name, Mode: syscall.S_IFDIR | 0o755, Uid: anaUID, Gid: anaUID}
}

func (c *testClient) commit(guards []meta.Guard, ops ...meta.Op) error {
	return c.send(server.ApplyRequest{Ops: ops, Commit: &server.Commit{Guards: guards}})
}

func TestClientSeesOnlyNamesOfTheDirectory(t *testing.T) {
	r := newTrustRig(t, 1)
	n, closed := r.stores[0], r.dir(ids.RootInode, "closed", 0o700, benUID)
	f := r.file(closed, "secret", 0o644, nil)
	r.ok(n.flush(r.ctx))
	before, err := r.root.Stat(r.ctx, r.home)
	r.ok(err)
	b, err := n.fs.tree.Begin(r.ctx, 0)
	r.ok(err)
	_, err = b.Commit(r.ctx, 0, nil, []meta.Op{
		{Kind: meta.OpRename, Ino: f, Parent: closed, Name: "secret", ToParent: r.home, ToName: "public"},
		{Kind: meta.OpRename, Ino: f, Parent: r.home, Name: "public", ToParent: closed, ToName: "secret too"}})
	c, stray := r.liar(), mkdirOp(r.home, "d")
	stray.ToName = "stray"
	var got server.SinceReply
	r.ok(cmp.Or(err, c.apply(stray), c.call(server.MethodSince, server.SinceRequest{Caller: c.caller, Dir: r.home, Version: before.Version}, &got)))
	if es := got.Entries; len(es) != 2 || es[0].Name != "d" || es[1].Name != "public" {
		t.Errorf("changed names: %+v", es)
	}
}

// TestClientCannotMultiplyWork sends requests whose cost is the product of their length and the state's size.
func TestClientCannotMultiplyWork(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	f, inheriting := r.file(r.home, "f", 0o666, []byte("x")), r.dir(r.home, "acl", 0o755, anaUID)
	r.ok(r.stores[0].flush(r.ctx))
	tooMuch := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "too much work") {
			t.Errorf("%s: %v", what, err)
		}
	}
	series := func(n int, op func(i int) meta.Op) (ops []meta.Op) {
		for i := range n {
			ops = append(ops, op(i))
		}
		return ops
	}

	c := r.liar()
	var attrs server.AttrsReply
	r.ok(cmp.Or(c.acquire(f, server.Read), c.call(server.MethodAttrs, server.AttrsRequest{Caller: c.caller, Inos: []ids.Inode{f, f, f}}, &attrs)))
	if len(attrs.Found) != 1 {
		t.Errorf("one inode was queued %d times", len(attrs.Found))
	}
	tooMuch("one byte written again and again", c.apply(meta.Op{Kind: meta.OpWrite, Ino: f, Extents: slices.Repeat([]meta.Extent{{Len: 1, Data: []byte("y")}}, 100)}))
	large := series(12, func(i int) meta.Op {
		return meta.Op{Kind: meta.OpSetXattr, Ino: f, Name: fmt.Sprint("user.", i), Value: make([]byte, meta.MaxXattr)}
	})
	r.ok(c.apply(large...))
	for i := range large {
		large[i].Name += "b"
	}
	if err := c.apply(large...); !errs.Has(err, errs.NoSpace) {
		t.Errorf("attributes that exceed the limit together: %v", err)
	}
	r.ok(c.acquire(f, server.Write))
	tooMuch("many locks", c.send(server.ApplyRequest{Own: true, Ops: series(800, func(i int) meta.Op {
		return meta.Op{Kind: meta.OpSetLock, Ino: f, Lock: &meta.Lock{Kind: meta.LockPosix, Type: syscall.F_RDLCK, Owner: uint64(i)}}
	})}))

	c = r.liar()
	acl := aclFor(6, 0)
	for uid := uint64(2000); len(acl) < 60<<10; uid++ {
		acl = binary.LittleEndian.AppendUint64(acl, uid<<32|2)
	}
	r.ok(c.apply(meta.Op{Kind: meta.OpSetXattr, Ino: inheriting, Name: meta.DefaultList, Value: acl}))
	tooMuch("copies of a large ACL", c.commit(nil, series(300, func(i int) meta.Op { return mkdirOp(inheriting, fmt.Sprint(i)) })...))
	if err := c.apply(mkdirOp(r.home, "next")); !errs.Has(err, errs.Busy) {
		t.Errorf("a change right after an expensive one: %v", err)
	}

	const depth = 1500
	b, err := r.stores[0].fs.tree.Begin(r.ctx, 0)
	r.ok(err)
	first, err := b.Reserve(r.ctx, depth)
	r.ok(err)
	deepest, guards := r.home, []meta.Guard{}
	_, err = b.Commit(r.ctx, 0, nil, series(depth, func(i int) meta.Op {
		op := mkdirOp(deepest, "d")
		op.Ino = first + ids.Inode(i)
		deepest, guards = op.Ino, append(guards, meta.Guard{Ino: op.Ino})
		return op
	}))
	r.ok(err)
	if c = r.liar(); cmp.Or(c.commit(guards), c.commit(nil)) != nil {
		t.Error("checking the directories of one path used up the client's share")
	}
	tooMuch("moves below a long path", r.liar().commit(nil, slices.Repeat([]meta.Op{
		{Kind: meta.OpRename, Ino: inheriting, Parent: r.home, Name: "acl", ToParent: deepest, ToName: "acl"},
		{Kind: meta.OpRename, Ino: inheriting, Parent: deepest, Name: "acl", ToParent: r.home, ToName: "acl"}}, 3000)...))

	c = r.liar()
	emptyExtents := struct {
		server.Caller
		Ops []map[int][]struct{} `cbor:"5,keyasint"`
	}{c.caller, []map[int][]struct{}{{18: make([]struct{}, 1<<20)}}}
	if c.call(server.MethodApply, emptyExtents, nil) == nil || !errs.Has(c.acquire(r.home, server.Read), errs.Busy) {
		t.Error("a request is not charged for what it takes when decoded")
	}
}

func TestHonestClientTakesManyLocks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	c := r.newClient()
	tree, _ := c.mount()
	req, before := vfs.Request{InProcess: true, Uid: anaUID, Gid: anaUID}, r.session(c.node.id)
	e, o, err := tree.Create(r.ctx, req, r.home, "f", syscall.S_IFREG|0o644, syscall.O_RDWR)
	r.ok(err)
	tree.Replied(vfs.OpOther, e.Attr.Ino)
	const held = 50
	for i := range uint64(held) {
		r.ok(tree.SetLock(r.ctx, req, e.Attr.Ino, o.Handle, meta.Lock{Kind: meta.LockPosix, Type: syscall.F_WRLCK, Start: 2 * i, End: 2 * i}, false))
	}
	// Cached changes of so many locks could add up to a flush that is refused.
	r.ok(r.leader().replicas.View(0, func(v meta.View) error {
		locks, err := v.Locks(e.Attr.Ino)
		if len(locks) != held || r.session(c.node.id) != before {
			t.Errorf("the leader has %d of %d locks, or the session has ended", len(locks), held)
		}
		return err
	}))
}

func TestClientFlushInDebtFindsPath(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	f := r.file(r.home, "f", 0o666, nil)
	r.ok(r.stores[0].flush(r.ctx))
	c := r.liar()
	// The request's own cost exceeds the burst, and the leader has no hint for the file.
	r.ok(c.apply(meta.Op{Kind: meta.OpSetAttr, Ino: f, Keep: make([]ids.Session, 430_000)}))
}
