package node

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// hurt damages the authority's key of the node in cfg.Dir.
func hurt(t *testing.T, cfg Config, how string) {
	t.Helper()
	b, err := pki.Load(disk.Real, cfg.dir().Join(datadir.FileCAKey))
	if err != nil {
		t.Fatal(err)
	}
	switch how {
	case "cut":
		b = b[:len(b)/2]
	case "another's": // a whole key, of another cluster
		ca, err := pki.NewCA("elsewhere")
		if err != nil {
			t.Fatal(err)
		}
		b = ca.KeyPEM()
	}
	if err := disk.Replace(disk.Real, cfg.dir().Join(datadir.FileCAKey), b); err != nil {
		t.Fatal(err)
	}
}

// A voter whose copy of the authority's key is damaged does not say that it can
// sign, says what is wrong, and has it from another voter.
func TestDamagedAuthority(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, cfg1 := founded(t)
	whole, err := pki.Load(disk.Real, cfg1.dir().Join(datadir.FileCAKey))
	if err != nil {
		t.Fatal(err)
	}
	if !n1.monitor.Report().Signs {
		t.Fatal("it cannot sign")
	}
	for _, how := range []string{"cut", "another's"} {
		hurt(t, cfg1, how)
		if n1.monitor.Report().Signs {
			t.Errorf("%s: it says that it can sign", how)
		}
		if _, err := n1.authority.CA(); !errs.Has(err, errs.Unavailable) || !strings.Contains(err.Error(), "damaged") {
			t.Errorf("%s: %v", how, err)
		}
		testenv.Await(t, how+": health says so", func() bool {
			c := find(n1.monitor.Conditions(), health.NoAuthority, "n1")
			return c != nil && strings.Contains(c.Text, "no other storage node")
		})
		if err := disk.Replace(disk.Real, cfg1.dir().Join(datadir.FileCAKey), whole); err != nil {
			t.Fatal(err)
		}
		testenv.Await(t, how+": health says no more", func() bool { return find(n1.monitor.Conditions(), health.NoAuthority, "n1") == nil })
	}

	_, cfg2, _ := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	same := func(cfg Config) bool {
		b, err := pki.Load(disk.Real, cfg.dir().Join(datadir.FileCAKey))
		return err == nil && string(b) == string(whole)
	}
	testenv.Await(t, "n2 holds the key", func() bool { return same(cfg2) })
	for _, how := range []string{"cut", "another's"} {
		for _, cfg := range []Config{cfg1, cfg2} {
			hurt(t, cfg, how)
			testenv.Await(t, how+": it is fetched again", func() bool { return same(cfg) })
		}
	}
}

// The last who can sign does not leave; when another can, it does.
func TestSignerStays(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, cfg1 := founded(t)
	n2, cfg2, _ := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	settled(t, n2, 2)
	testenv.Await(t, "n2 holds the key", func() bool { return holdsAuthority(cfg2) })
	testenv.Await(t, "a directory takes the key's place", func() bool { // so that n2 can put no other there
		if err := os.RemoveAll(cfg2.dir().Join(datadir.FileCAKey)); err != nil {
			t.Fatal(err)
		}
		return os.MkdirAll(cfg2.dir().Join(datadir.FileCAKey, "x"), 0o700) == nil // n2 may have fetched it again meanwhile
	})
	left := make(chan error, 1)
	waits := func(lctx context.Context) {
		t.Helper()
		said := make(chan string, 1000)
		go func() { left <- n1.leaver.Leave(lctx, func(s string) { said <- s }) }()
		for s := ""; !strings.Contains(s, "authority's key"); {
			select {
			case s = <-said:
			case err := <-left:
				t.Fatalf("it has left with the only key: %v", err)
			case <-ctx.Done():
				t.Fatal("it does not say what it waits for")
			}
		}
	}
	lctx, interrupt := context.WithCancel(ctx)
	waits(lctx)
	interrupt()
	if err := <-left; !errs.Has(err, errs.Interrupted) || !strings.Contains(err.Error(), "waiting for a remaining voter to receive the certificate authority's key; the node stays") {
		t.Fatalf("interrupted: %v", err)
	}
	waits(ctx)
	if err := os.RemoveAll(cfg2.dir().Join(datadir.FileCAKey)); err != nil {
		t.Fatal(err)
	}
	if err := <-left; err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "n1 has left", func() bool { return n2.catalog.Known()[1].State == state.Left })
	awaitVoters(t, n2, 2)
	if _, err := n2.authority.CA(); err != nil { // it asked one that voted no more
		t.Error(err)
	}
	testenv.Await(t, "n1 has ended, for which it asks n2", func() bool {
		_, err := os.Stat(cfg1.dir().Join(datadir.FileNode))
		return os.IsNotExist(err)
	})
}

// A node that cannot get rid of what it holds does not say that it has left, and
// keeps its directory; started again it leaves with all.
func TestNothingIsLeftBehind(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	_, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	settled(t, n1, 2)
	stop2()

	n2, err := Open(cfg2)
	if err != nil {
		t.Fatal(err)
	}
	n2.leaver.FlushLimit = 100 * time.Millisecond
	n2.job.registry.Outbox = agent.NewOutbox(func(context.Context, []jobstate.Job) error {
		return errs.E(errs.Unavailable, "", "", "nobody listens")
	}, n2.log("jobs"))
	rctx, stop := context.WithCancelCause(ctx)
	n2.end = stop
	parts := slices.DeleteFunc(n2.parts(), func(p part) bool { return p.name == "mount" || p.name == "manager" })
	ended := make(chan error, 1)
	go func() { ended <- n2.run(rctx, stop, parts) }()
	n2.job.registry.Put(jobstate.Job{ID: 7, Incarnation: 1, Home: 2, Node: 2, State: jobstate.Exited})
	if err := n2.leaver.Leave(ctx, func(string) {}); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; !errs.Has(err, errs.Unavailable) || !strings.Contains(err.Error(), "the exit of 1 jobs has not been recorded") || !strings.Contains(err.Error(), "unum leave again") {
		t.Fatalf("it ended with: %v", err)
	}
	if _, err := os.Stat(cfg2.dir().Join(datadir.FileNode)); err != nil {
		t.Fatal(err)
	}
	if m := n1.catalog.Known()[2]; m.State != state.Leaving {
		t.Fatalf("n2 is %v", m.State)
	}
	n2, stop2 = start(t, cfg2)
	if err := n2.leaver.Leave(ctx, func(string) {}); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "n2 has left", func() bool { return n1.catalog.Known()[2].State == state.Left })
	testenv.Await(t, "its directory is no node's", func() bool {
		_, err := os.Stat(cfg2.dir().Join(datadir.FileHasLeft))
		return err == nil
	})
	stop2() // it holds the directory's lock until it ends
	// Nothing makes a cluster there, until it has joined one.
	if err := Found(cfg2); !errors.Is(err, ErrLeft) || !strings.Contains(err.Error(), "unum join") {
		t.Errorf("founded: %v", err)
	}
	tok, err := n1.callers.NewToken(asRoot(ctx, n1), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := Join(ctx, cfg2, n1.cfg.Addr, tok); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{datadir.FileNode: true, datadir.FileHasLeft: false} {
		if _, err := os.Stat(cfg2.dir().Join(name)); (err == nil) != want {
			t.Errorf("%s after it has joined: %v", name, err)
		}
	}
}

// Who has a token made or a node removed is asked in the one way there is: on a
// client node by the credential of the user, and nobody else's word counts.
func TestWhoAdministers(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	c, _, _ := join(t, ctx, n1, state.RoleClient)
	_, _, stop3 := join(t, ctx, n1, state.RoleClient)
	for _, n := range []*Node{n1, c} {
		settled(t, n, 3)
	}
	stop3()
	testenv.Await(t, "n3 is gone", func() bool { return !n1.tracker.Alive(3) && !c.tracker.Alive(3) })
	root := principal.Principal{Node: n1.id}
	v := principal.NewInvite()
	for _, cmd := range []state.Command{
		{PutUser: &state.User{Name: "boss", UID: 2000, GID: 2000, Admin: true}},
		{AddLogin: &state.LoginToken{ID: v.ID(), User: "boss", Expires: n1.cfg.Clock.Wall().Add(time.Hour).UnixNano()}},
	} {
		cmd.Who = root
		if _, err := n1.state.Do(ctx, cmd); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.logins.Login(ctx, 5000, v.Text()); err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		who  string
		n    *Node
		ctx  context.Context
		want errs.Class
	}{
		{"nobody", n1, ctx, errs.Unauthorized},
		{"a user who is no administrator", n1, asUser(ctx, 1000), errs.Permission},
		{"one who has not logged in", c, asUser(ctx, 1000), errs.Unauthorized},
		{"the client node's root", c, asRoot(ctx, c), errs.Unauthorized},
	} {
		if _, err := x.n.callers.NewToken(x.ctx, 0, 0, 0); !errs.Has(err, x.want) {
			t.Errorf("a token for %s: %v", x.who, err)
		}
		if err := x.n.leaver.Remove(x.ctx, 3, false); !errs.Has(err, x.want) {
			t.Errorf("removal by %s: %v", x.who, err)
		}
	}
	// The administrator of the cluster is known on the client node, too. What the
	// record lets him do from there is its to say.
	if err := c.leaver.Remove(asUser(ctx, 5000), 3, false); !errs.Has(err, errs.Permission) {
		t.Errorf("removal by the administrator, logged in on a client node: %v", err)
	}
	if err := n1.leaver.Remove(asUser(ctx, 2000), 3, false); err != nil {
		t.Errorf("removal by the administrator on a storing node: %v", err)
	}
}

// What a storing node refuses to its own processes is in the audit, too.
func TestLocalRefusalsAreInTheAudit(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n, _ := founded(t)
	who := principal.Principal{Node: n.id, UID: 1000}
	if _, err := n.state.Read(ctx, stateclient.Query{Who: who, Audit: &stateclient.PageQuery{}}, nil); !errs.Has(err, errs.Permission) {
		t.Errorf("reading the audit: %v", err)
	}
	n.calls.Refused(socket.Cred{UID: 1000}, api.Node_Token_FullMethodName, errs.E(errs.Permission, "", "", "only root may do this"))
	for _, what := range []string{"read", "Token"} {
		testenv.Await(t, what+" is in the audit", func() bool {
			es, err := n.state.View().Audit(0, 1<<20)
			return err == nil && slices.ContainsFunc(es, func(e state.Audit) bool {
				return e.Who == who && e.What == what && e.Err == uint8(errs.Permission)
			})
		})
	}
}

// A live node is put out by force: what it could not finish is lost, for all to
// see; and nothing that it says counts any more. Where that would cost the quorum
// it is refused.
func TestRemovalByForce(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	cfg1 := config(t)
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, _ := start(t, cfg1, func(n *Node) { n.tracker.Started = n.tracker.Started.Add(-2 * members.Settling) })
	settled(t, n1, 1)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	settled(t, n1, 2)
	if err := n1.leaver.Remove(asRoot(ctx, n1), 2, true); !errs.Has(err, errs.NoQuorum) {
		t.Fatalf("one of two: %v", err)
	}
	n3, _, _ := join(t, ctx, n1, state.RoleStore)
	for _, n := range []*Node{n1, n2, n3} {
		settled(t, n, 3)
		awaitVoters(t, n, 1, 2, 3)
	}
	id, err := n3.job.registry.NewID(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n3.state.Do(ctx, state.Command{PutJobs: []jobstate.Job{{ID: id, Incarnation: 1, Home: 3, Node: 3, State: jobstate.Running, Spec: jobstate.Spec{Detached: true, Argv: [][]byte{[]byte("x")}}}}}); err != nil {
		t.Fatal(err)
	}
	if err := n1.leaver.Remove(asRoot(ctx, n1), 3, true); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "its job is lost", func() bool {
		j, err := n1.state.View().Job(id)
		return err == nil && j.State == jobstate.Lost
	})
	if _, err := n1.gate.Authenticate(ctx, 3, principal.Of(3), nil, "propose"); !errs.Has(err, errs.Unauthorized) {
		t.Errorf("it is believed: %v", err)
	}
	awaitVoters(t, n1, 1, 2)
	testenv.Await(t, "it knows that it is out", func() bool {
		c := find(n3.monitor.Conditions(), health.Removed, "n3")
		return c != nil && strings.Contains(c.Text, "removed from the cluster")
	})
}

// The authority's key stays on a node that was given it for a vote to come, and goes
// from one that will not vote once another can sign.
func TestKeyOfASpare(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	c, _, _ := join(t, ctx, n1, state.RoleStore)
	join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	n4, cfg4, _ := join(t, ctx, n1, state.RoleStore)
	settled(t, n4, 4)
	settled(t, c, 4)
	testenv.Await(t, "n4 believes the others to be alive", func() bool { return n4.tracker.Alive(1) })
	before := time.Now()
	if err := n1.authority.SendKey(ctx, 4); err != nil {
		t.Fatal(err)
	}
	now := before.Add(access.KeepKeyFor)
	drop := func(voters ...ids.Node) bool {
		lastVoter := before.Add(-2 * access.KeepKeyFor)
		n4.authority.DropKey(ctx, now, &lastVoter, voters)
		return !holdsAuthority(cfg4)
	}
	if drop(1, 2, 3) {
		t.Fatal("it is removed before the vote for which it was given")
	}
	now = time.Now().Add(2 * access.KeepKeyFor)
	if drop() {
		t.Fatal("it is removed though nobody says that he can sign")
	}
	if !drop(1, 2, 3) {
		t.Fatal("it is kept")
	}
}

// The authority's key goes with a vote about the record alone: who leads another group
// and has none can change that group's voters all the same.
func TestKeyIsForTheRecord(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, cfg1 := founded(t)
	tok, err := n1.callers.NewToken(asRoot(ctx, n1), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	cfg2 := config(t)
	if err := Join(ctx, cfg2, cfg1.Addr, tok); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(cfg1.dir().Join(datadir.FileCAKey), cfg1.dir().Join("away")); err != nil {
		t.Fatal(err)
	}
	start(t, cfg2)
	testenv.Await(t, "n2 votes about the root volume", func() bool { return slices.Equal(n1.replicas.Root().Status().Voters, []ids.Node{1, 2}) })
	if st := n1.state.Group().Status(); !slices.Equal(st.Voters, []ids.Node{1}) || holdsAuthority(cfg2) {
		t.Errorf("%v vote about the record, n2 has the key: %v", st.Voters, holdsAuthority(cfg2))
	}
	if err := os.Rename(cfg1.dir().Join("away"), cfg1.dir().Join(datadir.FileCAKey)); err != nil {
		t.Fatal(err)
	}
	awaitVoters(t, n1, 1, 2)
}

// A node that has left, whose last word was heard and not answered, knows it all the same.
func TestLastWordIsNotAnswered(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	c, cfg, stop := join(t, ctx, n1, state.RoleClient)
	settled(t, c, 2)
	for _, s := range []state.State{state.Leaving, state.Left} {
		if err := c.leaver.SetState(ctx, s); err != nil {
			t.Fatal(err)
		}
	}
	c.leaver.Commit()
	stop()
	if is, err := Exists(cfg.Dir); is || err != nil {
		t.Errorf("its directory is a node's (%v)", err)
	}
}

// heldUp is a writer on n1 that was held up: it believes that n3 alone stores.
func heldUp(n1 *Node) *block.Client {
	alone := placement.NewMap(placement.Table{Copies: 1, Nodes: []placement.Node{{ID: 3, Weight: 1}}})
	return block.New(block.Config{Self: n1.id, RPC: n1.ep, Key: n1.key, Alive: n1.tracker.Alive,
		Placement: func() *placement.Map { return alone }}).Client
}

// refuses checks that n takes no block from a writer that counts on it.
func refuses(t *testing.T, ctx context.Context, w *block.Client, n *Node, what string) {
	t.Helper()
	short, stop := context.WithTimeout(ctx, time.Second)
	defer stop()
	if _, err := w.Put(short, 0, []byte(what)); !errs.Has(err, errs.Timeout) {
		t.Errorf("%s: %v", what, err)
	}
	if n.store.segments.Has(segment.Name(block.NameOf(n.key, []byte(what)))) {
		t.Errorf("%s: it took a block", what)
	}
}

// TestLeaverTakesNoBlocks: a node that leaves and whose place others have refuses
// blocks, of a writer that does not know it yet too; what it writes itself goes to
// the others, though its own replica may not have heard who they are. When it
// stays after all it takes them again.
func TestLeaverTakesNoBlocks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	n3, _, _ := join(t, ctx, n1, state.RoleStore)
	for _, n := range []*Node{n1, n2, n3} {
		awaitVoters(t, n, 1, 2, 3)
	}
	old := heldUp(n1)
	if _, err := old.Put(ctx, 0, []byte("before")); err != nil {
		t.Fatal(err)
	}
	if err := n3.leaver.SetState(ctx, state.Leaving); err != nil {
		t.Fatal(err)
	}
	unseated := false
	testenv.Await(t, "others have its place", func() bool {
		_, err := n3.leaver.Blocker(ctx, &unseated)
		return err == nil && unseated
	})
	refuses(t, ctx, old, n3, "others have its place")
	name, err := n3.store.blocks.Put(ctx, 0, []byte("its own"))
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range []*Node{n1, n2, n3} {
		if got := n.store.segments.Has(segment.Name(name)); got != (n != n3) {
			t.Errorf("%v has it: %v", n.id, got)
		}
	}
	// It finds the next leader of the root volume, of which its own replica does not hear.
	first, next := n1, n2
	if n2.replicas.Root().IsLeader() {
		first, next = n2, n1
	}
	testenv.Await(t, "the leadership moves", func() bool {
		_ = first.replicas.Root().TransferLeadership(ctx, next.id) // tried until it works
		l, _ := first.replicas.Root().Leader()
		return l == next.id
	})
	var r server.WhereReply
	if _, err := n3.ep.Call(ctx, 3, server.MethodWhere, server.Caller{Group: ids.RootGroup}, nil, &r); err != nil || r.Leader == first.id {
		t.Errorf("it believes that %v leads still (%v)", r.Leader, err)
	}
	put(t, ctx, n3, 0, "f", "one")
	if err := n3.leaver.Stay(ctx, errs.E(errs.Interrupted, "", "", "in a test")); !errs.Has(err, errs.Interrupted) {
		t.Fatal(err)
	}
	if _, err := old.Put(ctx, 0, []byte("it stays")); err != nil {
		t.Error(err)
	}
	awaitVoters(t, n3, 1, 2, 3)
}

// A writer that has stored a block before a node left must store it again, because the node has handed over only the
// referenced blocks. If all holders of the block have left, the reference would lead nowhere.
func TestLeaverFencesDelayedWriters(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	prepare := func() (commit func() error) {
		batch, err := n1.fs.tree.Begin(ctx, 0)
		if err != nil {
			t.Fatal(err)
		}
		ino, err := batch.Reserve(ctx, 1)
		if err != nil {
			t.Fatal(err)
		}
		name, err := batch.Store(ctx, []byte("late"))
		if err != nil {
			t.Fatal(err)
		}
		return func() error {
			_, err := batch.Commit(ctx, 0, nil, []meta.Op{{Kind: meta.OpCreate, Parent: ids.RootInode, Name: "f", Ino: ino, Mode: syscall.S_IFREG | 0o644},
				{Kind: meta.OpWrite, Ino: ino, Size: 4, Extents: []meta.Extent{{Len: 4, Block: &name}}}})
			return err
		}
	}
	delayed := prepare()
	if err := n2.leaver.Leave(ctx, func(string) {}); err != nil {
		t.Fatal(err)
	}
	if err := delayed(); !errs.Has(err, errs.BlockTooOld) {
		t.Fatalf("the delayed commit: %v", err)
	}
	if err := prepare()(); err != nil {
		t.Errorf("the repeated commit: %v", err)
	}
}

// A leaving that no majority has heard of in time does not take effect when there is
// one again: the node stays.
func TestLeavingInVain(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	// On a slow machine the node may lose its leadership before it proposes to leave.
	for range 5 {
		happened := false
		if !t.Run("try", func(t *testing.T) { happened = leaveInVain(t) }) || happened {
			return
		}
	}
	t.Fatal("the proposal never reached the node's log")
}

// leaveInVain reports whether the proposal to leave was in the log when it was given up.
func leaveInVain(t *testing.T) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	_, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	settled(t, n1, 2)
	before, err := n1.catalog.Read()
	if err != nil {
		t.Fatal(err)
	}
	stop2()
	n1.state.Timeout = 300 * time.Millisecond // n1 leads still, and has it in its log
	proposed := func() uint64 {
		_, seq := n1.state.Sequence()
		return seq
	}
	first, left := proposed()+1, make(chan error, 1)
	go func() { left <- n1.leaver.Leave(ctx, func(string) {}) }()
	testenv.Await(t, "it is given up", func() bool { return proposed() > first })
	start(t, cfg2)
	if err := <-left; !stateclient.Retryable(err) {
		t.Errorf("it was told: %v", err)
	}
	if _, err := n1.state.Info(ctx); err != nil {
		t.Fatal(err)
	}
	after, err := n1.catalog.Read()
	if err != nil {
		t.Fatal(err)
	}
	if m := after.Members[0]; m.State != state.Active {
		t.Errorf("n1 is %v", m.State)
	}
	return after.Revision >= before.Revision+2
}

// TestLeaverIsSettled: a node that is marked as leaving, while nobody has it leave,
// takes no blocks as long as it has no place, also when it starts anew; and takes
// them again when it is heard that it stays after whoever wanted that has given up.
func TestLeaverIsSettled(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	n3, cfg3, stop3 := join(t, ctx, n1, state.RoleStore)
	for _, n := range []*Node{n1, n2, n3} {
		awaitVoters(t, n, 1, 2, 3)
	}
	old := heldUp(n1)
	if err := n3.leaver.SetState(ctx, state.Leaving); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "it finds out that others have its place", func() bool {
		v := n3.layout.Unseated()
		return v != nil && slices.Equal(*v, []ids.Node{1, 2})
	})
	refuses(t, ctx, old, n3, "others have its place")
	if find(n3.monitor.Conditions(), health.Leaving, "n3") == nil {
		t.Error("nobody is told that it is marked as leaving")
	}

	stop3()
	opened := false
	n3, _ = start(t, cfg3, func(n *Node) { opened = n.layout.Unseated() != nil })
	if !opened {
		t.Error("it would take blocks before it knows whether it has a place")
	}
	testenv.Await(t, "it hears of the others", func() bool { return n3.tracker.Alive(1) && n1.tracker.Alive(3) })
	refuses(t, ctx, old, n3, "started anew")
	if err := n3.leaver.SetState(ctx, state.Active); err != nil { // as when it is done after stay has given up
		t.Fatal(err)
	}
	testenv.Await(t, "it takes blocks", func() bool {
		short, stop := context.WithTimeout(ctx, time.Second)
		defer stop()
		_, err := old.Put(short, 0, []byte("it stays"))
		return err == nil
	})
	awaitVoters(t, n3, 1, 2, 3)
	if got := n3.layout.Voters(); !slices.Equal(got, []ids.Node{1, 2, 3}) {
		t.Errorf("it believes that %v store", got)
	}
}
