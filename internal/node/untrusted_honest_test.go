package node

import (
	"bytes"
	"cmp"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// TestHonestClientKeepsSession does what a kernel allows its user or its root. Each call succeeds or fails at once.
func TestHonestClientKeepsSession(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 3)
	ctx, big := r.ctx, randomBytes(1, 2<<20+999)
	sticky, dropbox := r.dir(ids.RootInode, "tmp", 0o1777, 0), r.dir(ids.RootInode, "drop", 0o733, benUID)
	public, shared := r.file(dropbox, "public", 0o644, big), r.file(sticky, "shared", 0o4660, nil)
	blind, later := r.file(sticky, "blind", 0o620, big), r.file(dropbox, "later", 0o644, []byte("later"))
	r.file(r.home, "bens", 0o600, nil)
	removed := r.file(sticky, "removed", 0o644, big[1:])
	r.ok(r.stores[0].flush(ctx))
	c := r.newClient()
	tree, files := c.mount()
	first := r.session(c.node.id)

	r.has(files, public, big)
	own, err := files.Add(ctx, r.home, "own", syscall.S_IFREG|0o444, "")
	r.ok(err)
	r.ok(cmp.Or(files.WriteAt(ctx, own.Ino, big, 0), r.chmod(files, own.Ino, 0), tree.Settle(ctx)))
	changed := slices.Concat(big[:5000], []byte("split"), big[5005:]) // the cached alias becomes invalid
	r.ok(cmp.Or(files.WriteAt(ctx, own.Ino, []byte("split"), 5000), tree.Settle(ctx)))
	r.has(files, own.Ino, changed)
	r.has(r.root, own.Ino, changed)

	r.ok(cmp.Or(files.Rename(ctx, r.home, "bens", r.home, "moved"), files.Remove(ctx, r.home, "moved")))
	r.ok(cmp.Or(files.Append(ctx, blind, []byte("x")), files.WriteAt(ctx, shared, []byte("x"), 0), files.Link(ctx, shared, r.home, "link")))
	for _, name := range []string{"a", "b", "c", "d"} {
		_, err = files.Add(ctx, dropbox, name, syscall.S_IFREG|0o600, "")
		r.ok(err)
	}
	r.ok(tree.Settle(ctx))
	if n := r.refusals(c.node.id, ""); n != 0 {
		t.Errorf("%d refusals of permitted work were audited", n)
	}

	_, device := files.Add(ctx, r.home, "disk", syscall.S_IFBLK|0o666, "")
	_, setuid := files.Add(ctx, r.home, "sh", syscall.S_IFREG|0o4755, "")
	_, foreign := files.Add(ctx, ids.RootInode, "x", syscall.S_IFDIR|0o755, "")
	for what, err := range map[string]error{
		"mknod": device, "create set-user-ID": setuid, "mkdir in root's directory": foreign,
		"chmod u+s":          r.chmod(files, own.Ino, 0o4755),
		"chmod of ben's":     r.chmod(files, shared, 0o666),
		"chmod of directory": r.chmod(files, sticky, 0o777),
		"chown":              files.SetAttr(ctx, own.Ino, vfs.SetAttr{Mask: meta.SetUid}),
		"trusted attribute":  files.SetXattr(ctx, own.Ino, "trusted.x", nil, false),
		"sticky":             files.Remove(ctx, sticky, "shared"),
		"write":              files.WriteAt(ctx, public, []byte("x"), 0),
		"link of unreadable": files.Link(ctx, blind, r.home, "pin"),
	} {
		if !meta.IsDenial(errs.ClassOf(err)) {
			t.Errorf("%s: %v", what, err)
		}
	}

	open, err := files.Open(ctx, shared, true)
	r.ok(err)
	r.ok(cmp.Or(open.WriteAt(ctx, []byte("before"), 0), r.chmod(r.root, shared, 0o640)))
	if err := open.WriteAt(ctx, []byte("after"), 0); !errs.Has(err, errs.Unauthorized) {
		t.Errorf("write after another user's chmod: %v", err)
	}
	_, err = files.Stat(ctx, shared)
	r.ok(err)
	open.Close()
	r.has(files, shared, []byte("before"))

	orphan, err := files.Open(ctx, removed, false)
	r.ok(err)
	defer orphan.Close()
	r.ok(files.WriteAt(ctx, own.Ino, big[:6000], 0))
	r.moveLeader(r.stores[r.leader().id%3])
	r.ok(cmp.Or(r.root.Remove(ctx, sticky, "removed"), r.stores[0].flush(ctx), tree.Settle(ctx)))
	r.has(files, removed, big[1:])
	r.has(files, later, []byte("later"))
	r.has(r.root, own.Ino, big)

	b, err := tree.Begin(ctx, 0)
	r.ok(err)
	ino, err := b.Reserve(ctx, 2)
	r.ok(err)
	block, err := b.Store(ctx, big[:70000])
	r.ok(err)
	_, err = b.Commit(ctx, 7, []meta.Guard{{Parent: r.home, Name: "new"}, {Ino: public}}, []meta.Op{
		{Kind: meta.OpCreate, Ino: ino, Parent: r.home, Name: "new", Mode: syscall.S_IFDIR | 0o500, Uid: anaUID, Gid: anaUID},
		{Kind: meta.OpCreate, Ino: ino + 1, Parent: ino, Name: "f", Mode: syscall.S_IFREG | 0o400, Uid: anaUID, Gid: staffGID},
		{Kind: meta.OpWrite, Ino: ino + 1, Extents: []meta.Extent{{Len: 60000, Block: &block, From: 10000}}}})
	r.ok(err)
	r.has(files, ino+1, big[10000:70000])
	if n, err := tree.LastCommit(ctx, 0); n != 7 {
		t.Errorf("last commit %d, %v", n, err)
	}
	if now := r.session(c.node.id); now != first {
		t.Errorf("session %d was replaced by %d", first, now)
	}
}

// TestDeniedFlushIsNotSilent takes a group away while the client has a write lease by it.
func TestDeniedFlushIsNotSilent(t *testing.T) {
	r := newTrustRig(t, 1)
	ino := r.file(r.home, "f", 0o664, []byte("old"))
	r.ok(r.stores[0].flush(r.ctx))
	c := r.newClient()
	tree, files := c.mount()
	held := func(req any) error {
		if _, flush := req.(server.ApplyRequest); flush {
			return errs.Unavailable.Err()
		}
		return nil
	}
	c.link.Store(&held)
	began := clock.Now()
	r.ok(files.WriteAt(r.ctx, ino, []byte("new"), 0))
	r.admin(state.Command{PutUser: &state.User{Name: "ana", UID: anaUID, GID: anaUID}})
	c.link.Store(nil)
	if err := files.Sync(r.ctx, ino); err == nil {
		t.Error("fsync of a denied write succeeded")
	}
	testenv.Await(t, "the changes count as lost", func() bool { return tree.LostSince(0, began) && tree.Ready() })
	r.has(files, ino, []byte("old"))
}

func TestClientUploadResumes(t *testing.T) {
	c := newTrustRig(t, 1).newClient()
	c.open(0)
	var cfg client.Config
	c.remote.Configure(0, &cfg)
	data, sent, cut := randomBytes(2, ids.MaxBlock), 0, false
	link := func(req any) error {
		if q, is := req.(server.PutRequest); is && q.From > ids.MaxBlock/4 && !cut {
			cut = true
			return errs.Unavailable.Err()
		} else if is {
			sent += len(q.Data)
		}
		return nil
	}
	c.link.Store(&link)
	if _, err := cfg.Blocks.Put(c.ctx, data); !errs.Has(err, errs.Unavailable) {
		t.Fatalf("put over a broken link: %v", err)
	}
	name, err := cfg.Blocks.Put(c.ctx, data)
	c.ok(err)
	again, err := cfg.Blocks.Put(c.ctx, data)
	if c.ok(err); again != name || sent > len(data)*9/8 {
		t.Errorf("three puts of %d bytes sent %d; names %x and %x", len(data), sent, name, again)
	}
	ino := c.file(c.home, "f", 0o666, nil)
	c.ok(c.stores[0].flush(c.ctx))
	c.ok(c.apply(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Len: ids.MaxBlock, Block: &name}}}))
	got, err := cfg.Blocks.Get(client.At(c.ctx, client.Place{Ino: ino}), name)
	if c.ok(err); !bytes.Equal(got, data) {
		t.Error("the block has changed")
	}
}

// A restarted daemon rebuilds its predecessor's unanswered batch, and may leave out or add the content of a removed file.
func TestClientResendsRebuiltBatch(t *testing.T) {
	r := newTrustRig(t, 1)
	r.ok(r.stores[0].flush(r.ctx))
	c := r.liar()
	create := func(name string) meta.Op {
		return meta.Op{Kind: meta.OpCreate, Parent: r.home, Name: name, Mode: syscall.S_IFREG | 0o644, Uid: anaUID, Gid: anaUID}
	}
	resend := func(ops ...meta.Op) (reply server.ApplyReply, err error) {
		err = c.call(server.MethodApply, server.ApplyRequest{Caller: c.caller, Seq: c.seq, Own: true, Inherited: true, Ops: ops}, &reply)
		return reply, err
	}
	other := create("other")
	other.Ino = r.home + 1<<20
	r.ok(c.apply(create("first")))
	reply, err := resend(meta.Op{Kind: meta.OpDrop, Ino: r.home}, other)
	if err != nil || len(reply.Results) != 1 || len(reply.Born)+len(reply.Grants) > 0 {
		t.Errorf("the reply is %+v, %v; want the earlier result without leases", reply, err)
	}
	if names, err := r.root.List(r.ctx, r.home); !slices.Equal(names, []string{"first"}) {
		t.Errorf("the directory has %q, %v", names, err)
	}

	c.refused("chown", c.apply(meta.Op{Kind: meta.OpSetAttr, Ino: r.home, Mask: meta.SetUid}))
	if _, err := resend(other); !errs.Has(err, errs.Stale) {
		t.Errorf("a denied batch counts as committed: %v", err)
	}
}
