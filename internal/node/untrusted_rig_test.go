package node

import (
	"bytes"
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/access"
)

const (
	anaUID   = 1001
	benUID   = 1002
	staffGID = 50
)

// trustRig is a cluster whose client nodes are logged in as ana, who is in the group staff.
type trustRig struct {
	*testing.T
	ctx    context.Context
	stores []*Node
	wall   *clock.Shifted // of the first storage node
	root   *inproc.Tree   // on that node
	home   ids.Inode      // ana's directory
}

func newTrustRig(t *testing.T, stores int) *trustRig {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)
	r := &trustRig{T: t, ctx: ctx, wall: &clock.Shifted{}}
	cfg := config(t)
	cfg.Clock = r.wall
	r.ok(Found(cfg))
	n, _ := start(t, cfg)
	settled(t, n, 1)
	r.stores, r.root = []*Node{n}, n.fs.direct
	voters := []ids.Node{n.id}
	for range stores - 1 {
		other, _, _ := join(t, ctx, n, state.RoleStore)
		r.stores, voters = append(r.stores, other), append(voters, other.id)
	}
	awaitVoters(t, n, voters...)
	r.admin(state.Command{PutUser: &state.User{Name: "ana", UID: anaUID, GID: anaUID, Groups: []uint32{staffGID}}})
	r.home = r.dir(ids.RootInode, "ana", 0o755, anaUID)
	return r
}

func (r *trustRig) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *trustRig) admin(c state.Command) {
	r.Helper()
	c.Who = principal.Principal{Node: r.stores[0].id}
	_, err := r.stores[0].state.Do(r.ctx, c)
	r.ok(err)
}

func (r *trustRig) dir(in ids.Inode, name string, mode, uid uint32) ids.Inode {
	r.Helper()
	a, err := r.root.Mkdir(r.ctx, in, name, mode, uid, uid)
	r.ok(cmp.Or(err, r.stores[0].flush(r.ctx)))
	return a.Ino
}

// file creates a file of ben in the group staff. It is committed by the next flush.
func (r *trustRig) file(in ids.Inode, name string, mode uint32, data []byte) ids.Inode {
	r.Helper()
	a, err := r.root.Create(r.ctx, in, name, mode, benUID, staffGID)
	r.ok(cmp.Or(err, r.root.WriteAt(r.ctx, a.Ino, data, 0)))
	return a.Ino
}

func (r *trustRig) chmod(t *inproc.Tree, ino ids.Inode, mode uint32) error {
	return t.SetAttr(r.ctx, ino, vfs.SetAttr{Mask: meta.SetMode, Mode: mode})
}

func (r *trustRig) has(t *inproc.Tree, ino ids.Inode, want []byte) {
	r.Helper()
	got := make([]byte, len(want)+1)
	if n, err := t.ReadAt(r.ctx, ino, got, 0); !bytes.Equal(got[:n], want) {
		r.Fatalf("inode %d: read %d bytes that differ from the %d expected: %v", ino, n, len(want), err)
	}
}

func randomBytes(seed byte, n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{seed}).Read(b)
	return b
}

func (r *trustRig) leader() *Node {
	id, _ := r.stores[0].replicas.Root().Leader()
	return r.stores[max(id, 1)-1]
}

func (r *trustRig) moveLeader(to *Node) {
	testenv.Await(r.T, "the leadership moves", func() bool {
		return r.leader() == to || r.leader().replicas.Root().TransferLeadership(r.ctx, to.id) == nil && r.leader() == to
	})
}

// refusals counts the audited refusals of a node whose action contains what.
func (r *trustRig) refusals(n ids.Node, what string) (count uint64) {
	entries, err := r.stores[0].state.View().Audit(0, 1<<20)
	r.ok(err)
	for _, e := range entries {
		if e.Err != 0 && e.Who.Node == n && strings.Contains(e.What, what) {
			count += e.Count
		}
	}
	return count
}

// testClient is a client node that the test drives in place of its daemon.
type testClient struct {
	*trustRig
	node    *Node
	proof   principal.Proof
	remote  *remote.Remote
	caller  server.Caller // see open
	seq     uint64
	audited uint64 // see refused

	// link, if set, sees each request first, and can fail it.
	link atomic.Pointer[func(req any) error]
}

func (r *trustRig) newClient() *testClient {
	n, _, _ := join(r.T, r.ctx, r.stores[0], state.RoleClient)
	invite := principal.NewInvite()
	r.admin(state.Command{AddLogin: &state.LoginToken{ID: invite.ID(), User: "ana", Expires: r.wall.Wall().Add(time.Hour).UnixNano()}})
	c := &testClient{trustRig: r, node: n}
	testenv.Await(r.T, "ana logs in", func() bool {
		c.proof, _ = n.logins.RequestProof(r.ctx, access.MethodLogin, map[int]any{1: invite}, nil)
		return c.proof != nil
	})
	c.remote = remote.New(remote.Config{RPC: testLink{n.ep, c}, Proof: func() principal.Proof { return c.proof }})
	return c
}

type testLink struct {
	remote.RPC
	c *testClient
}

func (l testLink) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if f := l.c.link.Load(); f != nil {
		if err := (*f)(req); err != nil {
			return nil, err
		}
	}
	return l.RPC.Call(ctx, to, method, req, data, resp)
}

// mount runs the ordinary client. Its caller is the local root, for whom no kernel checks anything.
func (c *testClient) mount() (*client.Tree, *inproc.Tree) {
	tree := client.NewTree(client.Config{Self: c.node.id, Peers: c.remote, Own: c.remote.Configure, Members: c.stores[0].catalog.StorageNodes,
		Log: c.node.cfg.Log}, c.stores[0].catalog.FindVolume)
	ctx, cancel := context.WithCancel(c.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { tree.Run(ctx) })
	c.Cleanup(func() { cancel(); wg.Wait() })
	testenv.Await(c.T, "the client has a session", tree.Ready)
	return tree, inproc.New(tree)
}

// session returns a node's session with the root volume, or 0.
func (r *trustRig) session(n ids.Node) (id ids.Session) {
	r.ok(r.leader().replicas.View(0, func(v meta.View) error {
		all, err := v.Sessions()
		if i := slices.IndexFunc(all, func(s meta.SessionInfo) bool { return s.Node == n }); i >= 0 {
			id = all[i].ID
		}
		return err
	}))
	return id
}

func (c *testClient) call(method string, req, resp any) error {
	_, err := c.remote.Call(c.ctx, c.leader().id, method, req, nil, resp)
	return err
}

// answer makes the client give a fixed reply to a callback.
func (c *testClient) answer(method string, reply any) {
	c.remote.Handle(method, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error) { return reply, nil, nil })
}

// open opens a session for handwritten requests, and renews it with claims of progress.
func (c *testClient) open(v ids.Volume) {
	var r server.OpenReply
	testenv.Await(c.T, "a session opens", func() bool {
		return c.call(server.MethodOpen, server.OpenRequest{Caller: server.Caller{Group: v.Group()}, Nonce: rand.Uint64()}, &r) == nil
	})
	c.caller = server.Caller{Group: v.Group(), Session: r.Session, Term: r.Term}
	q := server.RenewRequest{Caller: c.caller}
	ctx, cancel := context.WithCancel(c.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; clock.Sleep(ctx, server.RenewEvery/4) && !errs.Has(c.call(server.MethodRenew, q, nil), errs.Stale); q.Steps++ {
		}
	})
	c.Cleanup(func() { cancel(); wg.Wait() })
}

// send returns the first error of a request or of its operations.
func (c *testClient) send(q server.ApplyRequest) error {
	c.seq++
	q.Caller, q.Seq = c.caller, cmp.Or(q.Seq, c.seq)
	var r server.ApplyReply
	err := c.call(server.MethodApply, q, &r)
	if r.Commit != nil && r.Commit.Aborted != nil {
		r.Results = append(r.Results, *r.Commit.Aborted)
	}
	for _, res := range r.Results {
		if res.Err != 0 {
			return errs.E(errs.Class(res.Err), "", "", "%s", res.Why)
		}
	}
	return err
}

func (c *testClient) apply(ops ...meta.Op) error { return c.send(server.ApplyRequest{Ops: ops}) }

func (c *testClient) acquire(ino ids.Inode, m server.Mode) error {
	return c.call(server.MethodAcquire, server.AcquireRequest{Caller: c.caller, Ino: ino, Mode: m}, nil)
}
