package node

import (
	"bytes"
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/store/block"
)

// refused checks that a request fails and is audited. Each client has access.RefusalBurst of these.
func (c *testClient) refused(what string, err error) {
	c.Helper()
	if class := errs.ClassOf(err); !meta.IsDenial(class) && class != errs.Stale && class != errs.NoSpace && class != errs.Quota {
		c.Errorf("%s was not refused: %v", what, err)
		return
	}
	c.audited++
	testenv.Await(c.T, what+" is audited", func() bool { return c.refusals(c.node.id, "") >= c.audited })
}

// liar returns a client that has a session and gives leases back.
func (r *trustRig) liar() *testClient {
	c := r.newClient()
	c.answer(server.MethodRecall, server.RecallReply{})
	c.open(0)
	return c
}

// aclFor returns an ACL that gives ana and others the permissions in question.
func aclFor(ana, others byte) []byte {
	return []byte{2, 0, 0, 0, 1, 0, 6, 0, 0, 0, 0, 0, 2, 0, ana, 0, anaUID & 255, anaUID >> 8, 0, 0,
		4, 0, others, 0, 0, 0, 0, 0, 16, 0, 6, 0, 0, 0, 0, 0, 32, 0, others, 0, 0, 0, 0, 0}
}

func (r *trustRig) volume(name string, at ...string) ids.Volume {
	n := r.stores[0]
	_, err := n.fs.volumes.Create(asRoot(r.ctx, n), &api.CreateVolumeRequest{Name: name, At: []byte(filepath.Join(n.cfg.Mount, filepath.Join(at...), name))})
	r.ok(err)
	v, _, err := n.fs.volumes.Named(asRoot(r.ctx, n), name)
	r.ok(cmp.Or(err, r.chmod(r.root, v.ID.Root(), 0o777), n.flush(r.ctx)))
	return v.ID
}

func TestLyingClientCannotRead(t *testing.T) {
	r := newTrustRig(t, 1)
	ctx, n, secret := r.ctx, r.stores[0], []byte("secret")
	closed, blind := r.dir(ids.RootInode, "closed", 0o700, benUID), r.dir(ids.RootInode, "blind", 0o711, benUID)
	inner, hiddenVolume := r.dir(closed, "inner", 0o777, benUID), r.volume("v", "closed")
	hidden, small := r.file(inner, "f", 0o666, secret), r.file(blind, "small", 0o600, secret)
	barred, granted := r.file(blind, "barred", 0o666, secret), r.file(blind, "granted", 0o600, nil)
	r.ok(cmp.Or(r.root.SetXattr(ctx, barred, meta.AccessList, aclFor(0, 6), false), r.root.SetXattr(ctx, granted, meta.AccessList, aclFor(4, 0), false),
		r.root.SetXattr(ctx, small, "user.x", secret, false), r.root.SetXattr(ctx, granted, "trusted.x", secret, false)))
	public, private, own := r.file(blind, "public", 0o644, nil), r.file(blind, "private", 0o600, nil), r.file(blind, "own", 0o666, nil)
	b, err := n.fs.tree.Begin(ctx, 0)
	r.ok(err)
	shared, err := b.Store(ctx, []byte("secret-public-secret"))
	r.ok(err)
	write := func(ino ids.Inode, name ids.BlockName, from, n uint32) meta.Op {
		return meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Block: &name, From: from, Len: n}}}
	}
	_, err = b.Commit(ctx, 0, nil, []meta.Op{write(public, shared, 7, 6), write(private, shared, 0, 6)})
	r.ok(err)
	c := r.liar()
	k := c.caller

	var es server.ExtentsReply
	r.ok(c.call(server.MethodExtents, server.ExtentsRequest{Caller: k, Ino: granted}, nil))
	r.ok(c.call(server.MethodExtents, server.ExtentsRequest{Caller: k, Ino: public}, &es))
	alias := *es.Extents[0].Block
	for method, q := range map[string]any{
		server.MethodLookup:  server.LookupRequest{Caller: k, Parent: blind, Name: "small"},
		server.MethodAcquire: server.AcquireRequest{Caller: k, Ino: barred, Mode: server.Write, OrRead: true},
		server.MethodAttrs:   server.AttrsRequest{Caller: k, Inos: []ids.Inode{hidden, small, private}},
		server.MethodXattrs:  server.XattrsRequest{Caller: k, Ino: small},
		server.MethodExtents: server.ExtentsRequest{Caller: k, Ino: public},
		server.MethodSince:   server.SinceRequest{Caller: k, Dir: blind, Version: 1},
		server.MethodGet:     server.GetRequest{Caller: k, Ino: public, Name: alias, Len: 100},
	} {
		var reply cbor.RawMessage
		if r.ok(c.call(method, q, &reply)); bytes.Contains(reply, secret) || bytes.Contains(reply, shared[:]) || bytes.Contains(reply, []byte("barred")) {
			t.Errorf("%s reveals too much: %q", method, reply)
		}
	}
	var xs server.XattrsReply
	if r.ok(c.call(server.MethodXattrs, server.XattrsRequest{Caller: k, Ino: granted}, &xs)); !slices.Equal(xs.Names, []string{meta.AccessList}) {
		t.Errorf("attributes %q", xs.Names)
	}
	var got server.AcquireReply
	if r.ok(c.call(server.MethodAcquire, server.AcquireRequest{Caller: k, Ino: barred, Mode: server.Read}, &got)); got.Grant.Mode != server.Read {
		t.Errorf("a user who may not write has a %v lease", got.Grant.Mode)
	}

	for what, ino := range map[string]ids.Inode{"by mode": small, "by ACL": barred, "by path": hidden} {
		c.refused("content that is closed "+what, c.call(server.MethodExtents, server.ExtentsRequest{Caller: k, Ino: ino}, nil))
	}
	c.refused("file by number", c.acquire(hidden, server.Read))
	c.refused("attributes by number", c.call(server.MethodXattrs, server.XattrsRequest{Caller: k, Ino: hidden}, nil))
	c.refused("directory by number", c.call(server.MethodReadDir, server.ReadDirRequest{Caller: k, Dir: inner}, nil))
	c.refused("lookup", c.call(server.MethodLookup, server.LookupRequest{Caller: k, Parent: closed, Name: "inner"}, nil))
	c.refused("listing", c.call(server.MethodReadDir, server.ReadDirRequest{Caller: k, Dir: blind}, nil))
	c.refused("name guard", c.send(server.ApplyRequest{Commit: &server.Commit{Guards: []meta.Guard{{Parent: closed, Name: "guess"}}}}))
	c.refused("inode guard", c.send(server.ApplyRequest{Commit: &server.Commit{Guards: []meta.Guard{{Ino: hidden}}}}))
	c.refused("link by number", c.apply(meta.Op{Kind: meta.OpLink, Ino: hidden, Parent: r.home, Name: "x"}))
	c.refused("write by number", c.apply(meta.Op{Kind: meta.OpPunch, Ino: hidden, Len: 1}))
	c.refused("block of a private file", c.call(server.MethodGet, server.GetRequest{Caller: k, Ino: private, Name: shared, Len: 6}, nil))
	for _, from := range []uint32{6, 7, 1<<32 - 7} {
		c.refused("range outside the file", c.call(server.MethodGet, server.GetRequest{Caller: k, Ino: public, Name: alias, From: from, Len: 6}, nil))
	}
	var tail server.GetReply
	if r.ok(c.call(server.MethodGet, server.GetRequest{Caller: k, Ino: public, Name: alias, From: 4, Len: 1<<32 - 1}, &tail)); string(tail.Data) != "ic" {
		t.Errorf("a range across the file's end has %q", tail.Data)
	}
	c.refused("reference by name", c.apply(write(own, shared, 0, 6)))
	c.refused("reference beyond an alias", c.apply(write(own, alias, 0, 13)))
	var put server.PutReply
	upload := server.PutRequest{Caller: k, Size: 1, Data: []byte("x")}
	r.ok(r.liar().call(server.MethodPut, upload, &put))
	upload.Ticket = put.Ticket
	c.refused("another node's ticket", c.call(server.MethodPut, upload, nil))
	for _, method := range []string{block.MethodGet, block.MethodRead, server.MethodExtents, server.MethodOpen, server.MethodSnapshot, server.MethodFence} {
		_, err := c.node.ep.Call(ctx, n.id, method, map[int]any{1: shared}, nil, nil)
		c.refused(method, err)
	}

	// A file that the client only says it has open is not kept for it.
	r.ok(c.send(server.ApplyRequest{Ops: []meta.Op{{Kind: meta.OpDrop}}, Relinquish: []server.Held{{Ino: hidden, Open: true}}}))
	r.ok(cmp.Or(r.root.Remove(ctx, inner, "f"), n.flush(ctx)))
	if err := c.acquire(hidden, server.Read); !errs.Has(err, errs.NotFound) {
		t.Errorf("removed file: %v", err)
	}
	c.caller.Session = r.session(n.id)
	c.refused("another node's session", c.acquire(public, server.Read))
	c.refused("its renewal", c.call(server.MethodRenew, server.RenewRequest{Caller: c.caller}, nil))
	var set server.RenewSetReply
	r.ok(c.call(server.MethodRenewSet, server.RenewSetRequest{Update: []server.RenewRequest{{Caller: c.caller}}}, &set))
	if len(set.Dropped) != 1 || len(set.News) != 0 {
		t.Errorf("its renewal in a set: %+v", set)
	}
	c.open(hiddenVolume)
	c.refused("volume below a closed directory", c.acquire(hiddenVolume.Root(), server.Read))
	r.ok(cmp.Or(r.chmod(r.root, closed, 0o711), n.flush(ctx), c.acquire(hiddenVolume.Root(), server.Read)))
}

func TestLyingClientCannotChange(t *testing.T) {
	r := newTrustRig(t, 1)
	ctx, n, old := r.ctx, r.stores[0], []byte("old")
	sticky := r.dir(ids.RootInode, "tmp", 0o1777, 0)
	sub := r.dir(r.home, "sub", 0o755, benUID)
	bens, setuid, private := r.file(sticky, "bens", 0o644, old), r.file(sticky, "setuid", 0o6777, old), r.file(sticky, "private", 0o600, old)
	own, err := r.root.Create(ctx, r.home, "own", 0o755, anaUID, anaUID)
	r.ok(cmp.Or(err, r.root.SetXattr(ctx, setuid, meta.Capabilities, old, false), r.chmod(r.root, ids.RootInode, 0o777), n.flush(ctx)))
	create := func(dir ids.Inode, name string, mode, uid, gid uint32) meta.Op {
		return meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Mode: mode, Uid: uid, Gid: gid}
	}
	const file = syscall.S_IFREG | 0o755
	inline := []meta.Extent{{Len: 3, Data: []byte("new")}}
	c, committer := r.liar(), r.liar()
	for what, op := range map[string]meta.Op{
		"forged owner":      create(r.home, "x", file, 0, anaUID),
		"forged group":      create(r.home, "x", file, anaUID, 0),
		"foreign directory": create(sub, "x", file, anaUID, anaUID),
		"reserved name":     create(ids.RootInode, meta.SnapshotsName, file, anaUID, anaUID),
		"set-user-ID":       create(r.home, "x", file|0o4000, anaUID, anaUID),
		"device":            create(r.home, "x", syscall.S_IFBLK|0o666, anaUID, anaUID),
		"foreign number":    {Kind: meta.OpCreate, Ino: own.Ino + 1, Parent: r.home, Name: "x", Mode: file, Uid: anaUID, Gid: anaUID},
		"future inode":      {Kind: meta.OpSetAttr, Ino: own.Ino + 1},
		"chmod g+s":         {Kind: meta.OpSetAttr, Ino: own.Ino, Mask: meta.SetMode, Mode: 0o2755},
		"chown":             {Kind: meta.OpSetAttr, Ino: own.Ino, Mask: meta.SetUid},
		"chgrp":             {Kind: meta.OpSetAttr, Ino: own.Ino, Mask: meta.SetGid},
		"take over":         {Kind: meta.OpSetAttr, Ino: setuid, Mask: meta.SetUid, Uid: anaUID},
		"chmod":             {Kind: meta.OpSetAttr, Ino: sticky, Mask: meta.SetMode, Mode: 0o777},
		"truncate":          {Kind: meta.OpSetAttr, Ino: bens, Mask: meta.SetSize},
		"write":             {Kind: meta.OpWrite, Ino: bens, Extents: inline},
		"punch":             {Kind: meta.OpPunch, Ino: bens, Len: 1},
		"sticky unlink":     {Kind: meta.OpUnlink, Ino: bens, Parent: sticky, Name: "bens"},
		"sticky replace":    {Kind: meta.OpRename, Ino: own.Ino, Parent: r.home, Name: "own", ToIno: bens, ToParent: sticky, ToName: "bens"},
		"move directory":    {Kind: meta.OpRename, Ino: sub, Parent: r.home, Name: "sub", ToParent: sticky, ToName: "x"},
		"link":              {Kind: meta.OpLink, Ino: bens, Parent: r.home, Name: "x"},
		"ACL":               {Kind: meta.OpSetXattr, Ino: setuid, Name: meta.AccessList, Value: aclFor(6, 0)},
		"user attribute":    {Kind: meta.OpSetXattr, Ino: bens, Name: "user.x"},
		"capabilities":      {Kind: meta.OpSetXattr, Ino: own.Ino, Name: meta.Capabilities},
		"trusted attribute": {Kind: meta.OpSetXattr, Ino: own.Ino, Name: meta.PrivatePrefix + "undo"},
		"retire":            {Kind: meta.OpRetire, Ino: ids.RootInode},
	} {
		good := create(r.home, "good", file, anaUID, anaUID)
		c.refused(what, c.apply(op, good))
		committer.refused(what+" in a commit", committer.send(server.ApplyRequest{Ops: []meta.Op{good, op}, Commit: &server.Commit{}}))
	}
	c.refused("mount entry", c.apply(meta.Op{Kind: meta.OpCreate, Parent: r.home, Name: "x", Mode: syscall.S_IFDIR, Uid: anaUID, Gid: anaUID, Volume: 1}))
	c.refused("write lease", c.acquire(bens, server.Write))
	lock := func(ino ids.Inode, l meta.Lock) error {
		return c.call(server.MethodLock, server.LockRequest{Caller: c.caller, Ino: ino, Lock: l}, nil)
	}
	r.ok(lock(bens, meta.Lock{Kind: meta.LockPosix, Type: syscall.F_RDLCK}))
	c.refused("write lock", lock(bens, meta.Lock{Kind: meta.LockPosix, Type: syscall.F_WRLCK}))
	c.refused("flock", lock(private, meta.Lock{Kind: meta.LockFlock, Type: syscall.F_RDLCK}))
	c.refused("lock of a domain", lock(own.Ino, meta.Lock{Kind: meta.LockPosix, Type: syscall.F_UNLCK, Domain: 1}))
	r.ok(c.acquire(r.home, server.Write))
	c.refused("unlink without the file's lease", c.send(server.ApplyRequest{Own: true, Ops: []meta.Op{{Kind: meta.OpUnlink, Parent: r.home, Name: "own"}}}))

	r.ok(c.apply(meta.Op{Kind: meta.OpWrite, Ino: setuid, Extents: inline, Time: 1 << 62}, meta.Op{Kind: meta.OpDrop}))
	c.refused("reused sequence number", c.send(server.ApplyRequest{Seq: c.seq, Ops: []meta.Op{{Kind: meta.OpDrop}}}))
	a, err := r.root.Stat(ctx, setuid)
	if names, _ := r.root.ListXattr(ctx, setuid); err != nil || a.Mode&0o6000 != 0 || len(names) != 0 || a.Ctime == 1<<62 {
		t.Errorf("after a write: mode %o, ctime %d, attributes %q, %v", a.Mode, a.Ctime, names, err)
	}
	if names, err := r.root.List(ctx, r.home); !slices.Equal(names, []string{"own", "sub"}) {
		t.Errorf("ana's directory has %q, %v", names, err)
	}
	r.has(r.root, bens, old)
}

func TestClientQuota(t *testing.T) {
	r := newTrustRig(t, 1)
	ctx, n, quota := r.ctx, r.stores[0], uint64(2<<20)
	v := r.volume("v")
	_, err := n.fs.volumes.Set(asRoot(ctx, n), &api.SetVolumeRequest{Name: "v", Quota: &quota})
	ino := r.file(v.Root(), "f", 0o666, nil)
	r.ok(cmp.Or(err, n.flush(ctx), n.catalog.Sync(ctx)))
	c := r.liar()
	c.open(v)
	var cfg client.Config
	c.remote.Configure(v, &cfg)
	name, err := cfg.Blocks.Put(ctx, randomBytes(3, ids.MaxBlock))
	write := func(mib uint64) []meta.Op {
		return []meta.Op{{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Off: mib << 20, Len: ids.MaxBlock, Block: &name}}}}
	}
	r.ok(cmp.Or(err, c.apply(write(0)...), c.apply(write(1)...)))
	if err := c.send(server.ApplyRequest{Ops: write(2), Commit: &server.Commit{}}); !errs.Has(err, errs.NoSpace) {
		t.Errorf("commit that omits the quota: %v", err)
	}
	r.ok(cmp.Or(c.apply(write(2)...), c.apply(write(3)...))) // an honest client may have had these pending
	c.open(v)
	c.refused("write beyond the allowance", c.apply(write(4)...))

	tree, files := r.newClient().mount()
	if err := files.Append(ctx, ino, []byte("x")); !errs.Has(err, errs.NoSpace) {
		t.Errorf("honest write at the quota: %v", err)
	}
	r.ok(cmp.Or(files.WriteAt(ctx, ino, []byte("x"), 0), tree.Settle(ctx)))
}

// The leader holds a client node to the quota of a file's owner, who need not be the client's user.
func TestClientUserQuota(t *testing.T) {
	r := newTrustRig(t, 1)
	ctx, n := r.ctx, r.stores[0]
	v := r.volume("v")
	ino := r.file(v.Root(), "f", 0o666, nil) // ben's
	_, err := n.fs.volumes.Set(asRoot(ctx, n), &api.SetVolumeRequest{Name: "v", UserQuota: new(uint64(1 << 20))})
	r.ok(cmp.Or(err, n.flush(ctx), n.catalog.Sync(ctx)))
	c := r.liar()
	c.open(v)
	var cfg client.Config
	c.remote.Configure(v, &cfg)
	name, err := cfg.Blocks.Put(ctx, randomBytes(3, ids.MaxBlock))
	write := func(mib uint64) []meta.Op {
		return []meta.Op{{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Off: mib << 20, Len: ids.MaxBlock, Block: &name}}}}
	}
	r.ok(cmp.Or(err, c.apply(write(0)...)))
	if err := c.send(server.ApplyRequest{Ops: write(1), Commit: &server.Commit{}}); !errs.Has(err, errs.Quota) {
		t.Errorf("commit that omits the quota: %v", err)
	}
	r.ok(c.apply(write(1)...)) // an honest client may have had this pending
	c.open(v)
	c.refused("write beyond the allowance", c.apply(write(2)...))
	if _, files := r.newClient().mount(); !errs.Has(files.Append(ctx, ino, []byte("x")), errs.Quota) {
		t.Error("an honest client writes beyond the owner's quota")
	}

	list, err := n.fs.volumes.Quota(asRoot(ctx, n), &api.QuotaRequest{Volume: "v"})
	if err != nil || len(list.Users) != 1 || list.Users[0].Bytes != 2<<20 || list.Users[0].Quota != 1<<20 {
		t.Errorf("%v, %v", list, err)
	}
	if list, err = n.fs.volumes.Quota(asUser(ctx, 4711), &api.QuotaRequest{Volume: "v"}); err != nil || len(list.Users) != 1 || list.Users[0].Uid != 4711 {
		t.Errorf("a user sees %v, %v", list, err)
	}
	if _, err = n.fs.volumes.Quota(asUser(ctx, 4711), &api.QuotaRequest{Volume: "v", Uid: new(uint32(0))}); !errs.Has(err, errs.Permission) {
		t.Errorf("a user asks for another: %v", err)
	}
}

func TestClientLosesAccess(t *testing.T) {
	r := newTrustRig(t, 1)
	c, other := r.liar(), r.liar()
	try := func(c *testClient, p principal.Proof) error {
		_, err := c.node.ep.Call(r.ctx, r.stores[0].id, server.UntrustedPrefix+server.MethodStat, server.StatRequest{Caller: c.caller}, wire.MustMarshal(server.Envelope{Proof: p}), nil)
		return err
	}
	r.ok(cmp.Or(try(c, c.proof), try(other, other.proof)))
	c.refused("no credential", try(c, nil))
	c.refused("another node's credential", try(c, other.proof))
	c.refused("forged UID", try(c, bytes.Replace(c.proof, []byte{0x19, 0x03, 0xe9}, []byte{0x19, 0x03, 0xea}, 1)))
	r.ok(try(c, c.proof))

	ana := state.User{Name: "ana", UID: anaUID, GID: anaUID, Disabled: true}
	r.admin(state.Command{PutUser: &ana})
	other.refused("disabled user", try(other, other.proof))
	ana.Disabled = false
	r.admin(state.Command{PutUser: &ana})
	r.ok(try(other, other.proof))
	r.admin(state.Command{UpdateMember: &state.UpdateMember{Node: other.node.id, State: state.Removed}})
	if try(other, other.proof) == nil {
		t.Error("a removed node is served")
	}

	r.ok(r.wall.Set(principal.Validity, 0))
	c.refused("expired credential", try(c, c.proof))
	renewed, err := c.node.logins.RequestProof(r.ctx, access.MethodRelogin, nil, c.proof)
	r.ok(cmp.Or(err, try(c, renewed))) // in the same session
}

func TestClientFlood(t *testing.T) {
	r := newTrustRig(t, 1)
	c, other := r.liar(), r.liar()
	var limited atomic.Bool
	var wg sync.WaitGroup
	for range 16 {
		wg.Go(func() {
			for i := 0; i < 200 && !limited.Load(); i++ {
				if errs.Has(c.acquire(ids.RootInode, server.Write), errs.Busy) {
					limited.Store(true)
				}
			}
		})
	}
	if wg.Wait(); !limited.Load() {
		t.Fatal("3200 forbidden requests were all examined")
	}
	r.ok(cmp.Or(c.call(server.MethodRenew, server.RenewRequest{Caller: c.caller}, nil), other.acquire(r.home, server.Write)))
	r.stores[0].gate.Summarize(r.ctx, time.Now().Add(access.SummaryEvery))
	if r.refusals(c.node.id, "ask too much") == 0 {
		t.Error("the flood is not audited")
	}
}

// TestClientKeepsLease never answers a recall, reports progress, and opens a new session halfway.
func TestClientKeepsLease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 1)
	first, second := r.file(r.home, "1", 0o666, []byte("1")), r.file(r.home, "2", 0o666, []byte("2"))
	r.ok(r.stores[0].flush(r.ctx))
	c := r.newClient()
	ignored := make(chan struct{}, 1)
	c.remote.Handle(server.MethodRecall, func(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
		<-ctx.Done() // after server.Term
		select {
		case ignored <- struct{}{}:
		default:
		}
		return nil, nil, ctx.Err()
	})
	c.open(0)
	r.ok(c.acquire(first, server.Write))
	waited := make(chan error, 1)
	go func() { _, err := r.root.Stat(r.ctx, first); waited <- err }()
	<-ignored
	c.open(0)
	r.ok(cmp.Or(<-waited, c.acquire(second, server.Write)))
	r.has(r.root, second, []byte("2")) // within the time limit of an operation
	if err := c.call(server.MethodOpen, server.OpenRequest{Caller: c.caller, Nonce: 1}, nil); !errs.Has(err, errs.Busy) || r.refusals(c.node.id, "keep leases") != 1 {
		t.Errorf("the client is not evicted, or that is not audited: %v", err)
	}
}

func TestClientLiesInTakeover(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	r := newTrustRig(t, 3)
	n := r.stores[0]
	hidden := r.file(r.dir(r.home, "closed", 0o700, benUID), "f", 0o644, []byte("x"))
	readOnly, busy := r.file(r.home, "ro", 0o644, nil), r.file(r.home, "busy", 0o666, nil)
	r.ok(n.flush(r.ctx))
	for _, ino := range []ids.Inode{hidden, readOnly} { // recalls the write leases
		_, err := r.stores[1].fs.direct.Stat(r.ctx, ino)
		r.ok(err)
	}
	claim := func(reply server.TakeoverReply) *testClient {
		c := r.liar()
		c.answer(server.MethodTakeover, reply)
		return c
	}
	quiet := claim(server.TakeoverReply{Held: []server.Reclaimed{{Ino: hidden, Mode: server.Read}}, Open: []ids.Inode{hidden}})
	liars := map[string]*testClient{
		"a lease without permission": claim(server.TakeoverReply{Held: []server.Reclaimed{{Ino: readOnly, Mode: server.Write}}}),
		"another node's lease":       claim(server.TakeoverReply{Held: []server.Reclaimed{{Ino: busy, Mode: server.Write}}}),
		"another node's next inode":  claim(server.TakeoverReply{Held: []server.Reclaimed{{Ino: busy + 1, Mode: server.Read}}}),
		"endless pages":              claim(server.TakeoverReply{More: 1}),
	}
	before := r.session(n.id)
	r.ok(r.root.WriteAt(r.ctx, busy, []byte("pending"), 0))
	r.moveLeader(r.stores[r.leader().id%3])
	for what, c := range liars {
		testenv.Await(t, "the claim of "+what+" is refused and audited", func() bool { return r.session(c.node.id) == 0 && r.refusals(c.node.id, "claim leases") > 0 })
	}
	r.has(r.stores[2].fs.direct, busy, []byte("pending"))
	if r.session(n.id) != before {
		t.Error("a storage node has lost its session")
	}
	_, quiet.caller.Term = r.leader().replicas.Root().Leader()
	quiet.refused("a file that is only claimed", quiet.acquire(hidden, server.Read))
}
