package node

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
)

// join makes another node of n's cluster and starts it.
func join(t *testing.T, ctx context.Context, n *Node, role state.Role, change ...func(*Node)) (*Node, Config, func()) {
	t.Helper()
	return joinWith(t, ctx, n, role, nil, change...)
}

// joinWith is join for a node with labels.
func joinWith(t *testing.T, ctx context.Context, n *Node, role state.Role, labels map[string]string, change ...func(*Node)) (*Node, Config, func()) {
	t.Helper()
	tok, err := n.callers.NewToken(asRoot(ctx, n), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	cfg := config(t)
	cfg.Role, cfg.Labels = role, labels
	if err := Join(ctx, cfg, n.cfg.Addr, tok); err != nil {
		t.Fatal(err)
	}
	m, stop := start(t, cfg, change...)
	return m, cfg, stop
}

// awaitVoters waits until the groups of n have these voters, and n knows a leader.
func awaitVoters(t *testing.T, n *Node, want ...ids.Node) {
	t.Helper()
	testenv.Await(t, "the voters are as they should be", func() bool {
		for _, g := range n.replicas.All() {
			if st := g.Status(); st.Leader == 0 || st.Joint || !slices.Equal(st.Voters, want) {
				return false
			}
		}
		return true
	})
}

func holdsAuthority(cfg Config) bool {
	_, err := os.Lstat(cfg.dir().Join(datadir.FileCAKey))
	return err == nil
}

// Nodes come, leave in good order and are put out; voters follow, and the
// authority's key with them. The last survivor goes on alone.
func TestComeAndGo(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	n1, cfg1 := founded(t)
	n2, cfg2, _ := join(t, ctx, n1, state.RoleStore)
	n3, cfg3, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3) // or n4 may catch up first and get the third seat
	n4, cfg4, _ := join(t, ctx, n1, state.RoleStore)
	for _, n := range []*Node{n1, n2, n3, n4} {
		settled(t, n, 4)
	}
	v := addVolume(t, ctx, n1, "v")
	put(t, ctx, n1, v, "f", "one")
	awaitVoters(t, n1, 1, 2, 3)
	for i, c := range []Config{cfg1, cfg2, cfg3, cfg4} {
		if holdsAuthority(c) != (i < 3) {
			t.Fatalf("n%d holds the authority's key: %v", i+1, i >= 3)
		}
	}

	// The leader leaves; the fourth takes its seat.
	var said []string
	if err := n1.leaver.Leave(ctx, func(s string) { said = append(said, s) }); err != nil {
		t.Fatal(err, said)
	}
	testenv.Await(t, "nothing is left of n1 in its directory but that it has left", func() bool {
		m, err := filepath.Glob(filepath.Join(cfg1.Dir, "*"))
		return err == nil && slices.Equal(m, []string{cfg1.dir().Join(datadir.FileHasLeft)})
	})
	awaitVoters(t, n2, 2, 3, 4)
	testenv.Await(t, "n1 has left", func() bool { return n2.catalog.Known()[1].State == state.Left })
	holds(t, n4, v, 1)
	testenv.Await(t, "n4 holds the authority's key", func() bool { return holdsAuthority(cfg4) })
	if len(said) == 0 || !strings.Contains(said[len(said)-1], "is stopping") {
		t.Errorf("it said %q", said)
	}

	// One dies for good and is put out.
	if err := n2.leaver.Remove(asRoot(ctx, n2), 3, false); !errs.Has(err, errs.Busy) {
		t.Fatalf("removal of a live node: %v", err)
	}
	stop3()
	testenv.Await(t, "n3 is dead", func() bool { return !n2.tracker.Alive(3) })
	if err := n2.leaver.Remove(asRoot(ctx, n2), 3, false); err != nil {
		t.Fatal(err)
	}
	awaitVoters(t, n2, 2, 4)
	back, err := Open(cfg3)
	if err != nil {
		t.Fatal(err)
	}
	bctx, bcancel := context.WithCancelCause(ctx)
	back.end = bcancel
	bended := make(chan error, 1)
	go func() { bended <- back.run(bctx, bcancel, []part{{"rpc", back.ep.Run}}) }()
	if _, err := back.ep.Call(ctx, 2, members.MethodReport, nil, nil, nil); err == nil {
		t.Error("one that was put out is heard")
	}
	bcancel(nil)
	if err := <-bended; err != nil {
		t.Error(err)
	}

	// The survivor of a clean leave goes on alone.
	if err := n4.leaver.Leave(ctx, func(string) {}); err != nil {
		t.Fatal(err)
	}
	awaitVoters(t, n2, 2)
	put(t, ctx, n2, v, "g", "two")
	if _, err := n2.callers.NewToken(asRoot(ctx, n2), 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	if err := n2.leaver.Leave(ctx, func(string) {}); !errs.Has(err, errs.Invalid) {
		t.Fatalf("the last one leaves: %v", err)
	}
	// And a machine that left may come again, under a new number.
	tok, err := n2.callers.NewToken(asRoot(ctx, n2), 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := Join(ctx, cfg1, cfg2.Addr, tok); err != nil {
		t.Fatal(err)
	}
	again, _ := start(t, cfg1)
	if again.id != 5 {
		t.Fatalf("it came back as %v", again.id)
	}
	awaitVoters(t, n2, 2, 5)
	if a, b := n2.catalog.Peers(), again.catalog.Peers(); !slices.Equal(a, []ids.Node{5}) || !slices.Equal(b, []ids.Node{2}) {
		t.Errorf("they look for %v and %v: n1, n3 and n4 are gone", a, b)
	}
}

// A dead voter's seat goes to a spare node, and stays there when it returns.
func TestDeadVoterIsReplaced(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n1.tracker.Grace = time.Second
	join(t, ctx, n1, state.RoleStore, func(n *Node) { n.tracker.Grace = time.Second }) // either of the two may lead
	_, cfg3, stop3 := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 3)
	_, cfg4, _ := join(t, ctx, n1, state.RoleStore)
	settled(t, n1, 4)
	stop3()
	awaitVoters(t, n1, 1, 2, 4)
	if !holdsAuthority(cfg4) {
		t.Error("n4 votes without the authority's key")
	}
	n3, _ := start(t, cfg3)
	settled(t, n3, 4)
	testenv.Await(t, "n3 is a learner", func() bool { return slices.Contains(n3.state.Group().Status().Learners, 3) })
	awaitVoters(t, n3, 1, 2, 4)
}

// A client node is a member, holds no keys and no replicas, and is refused what
// it may not ask for.
func TestClientNode(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, cfg1 := founded(t)
	c, cfg, stop := join(t, ctx, n1, state.RoleClient)
	settled(t, c, 2)
	settled(t, n1, 2)
	if err := c.monitor.Healthy(); err != nil {
		t.Fatal(err)
	}
	for _, f := range []string{datadir.FileCAKey, datadir.FileVolumeKey, "groups", "blocks"} {
		if _, err := os.Lstat(cfg.dir().Join(f)); !os.IsNotExist(err) {
			t.Errorf("a client node has %s (%v)", f, err)
		}
	}
	awaitVoters(t, n1, 1)
	for _, m := range []string{stateclient.MethodPropose, access.MethodFetchKey, access.MethodSendKey, access.MethodJoin, "vice.open", "vice.txflush", "vice.txrecall", "vice.txprepare", "vice.txstep", "vice.txprogress", "tx.running", "block.get", "block.put", "block.catchup", "block.fence", "refs.read", "refs.references", "refs.hint", "job.list"} {
		if _, err := c.ep.Call(ctx, 1, m, nil, nil, nil); !errs.Has(err, errs.Unauthorized) {
			t.Errorf("%s: %v", m, err)
		}
	}
	for _, s := range []string{multiraft.Service, "gossip", "job"} {
		if _, err := c.ep.Dial(ctx, 1, s); !errs.Has(err, errs.Unauthorized) {
			t.Errorf("stream %s: %v", s, err)
		}
	}
	// What it joined by, asked again, does not make it more.
	tok, err := n1.callers.NewToken(asRoot(ctx, n1), 0, 0, state.RoleClient)
	if err != nil {
		t.Fatal(err)
	}
	other := config(t)
	other.Role = state.RoleStore
	if err := Join(ctx, other, cfg1.Addr, tok); !errs.Has(err, errs.Unauthorized) {
		t.Fatalf("a client's token makes a storing node: %v", err)
	}
	// Its certificate ends while it is off: its key opens the door. That it is off
	// is no fault, and is seen.
	if m := n1.monitor.Status(ctx).Members[1]; !m.Alive || m.Silent != nil {
		t.Errorf("while it is on: %v", m)
	}
	stop()
	testenv.Await(t, "it is known since when it is off", func() bool {
		m := n1.monitor.Status(ctx).Members[1]
		return !m.Alive && !m.Unheard && m.Silent.AsDuration() > 0
	})
	for _, c := range n1.monitor.Conditions() {
		if c.Code == health.MemberDead || c.Subject == "n2" {
			t.Errorf("a client node is off: %+v", c)
		}
	}
	b, err := pki.Load(disk.Real, cfg1.dir().Join(datadir.FileCAKey))
	if err != nil {
		t.Fatal(err)
	}
	ca, err := pki.ParseCA(n1.holder.Trust().CertPEM(), b)
	if err != nil {
		t.Fatal(err)
	}
	age(t, cfg, ca, c.id, pki.RoleClient, time.Now().Add(-2*pki.NodeValidity))
	was, err := pki.Load(disk.Real, cfg.dir().Join(datadir.FileCert))
	if err != nil {
		t.Fatal(err)
	}
	c, _ = start(t, cfg)
	testenv.Await(t, "the certificate is a new one", func() bool {
		now, err := pki.Load(disk.Real, cfg.dir().Join(datadir.FileCert))
		return err == nil && !bytes.Equal(was, now)
	})
	settled(t, c, 2)
}

// holding returns a file below dir that has the bytes in it.
func holding(dir string, secret []byte) (found string, err error) {
	err = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || err == nil && !e.Type().IsRegular() {
			return nil
		}
		if err != nil {
			return err
		}
		b, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) { // databases take away what they do not need
			return nil
		}
		if bytes.Contains(b, secret) {
			found = path
		}
		return err
	})
	return found, err
}

// Two nodes and a witness: it votes, holds logs and no keys, and lets either of
// the two die; a third storing node takes its seat.
func TestWitness(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	settled(t, n2, 2)
	w, wcfg, _ := join(t, ctx, n1, state.RoleWitness)
	for _, n := range []*Node{n1, n2, w} {
		settled(t, n, 3)
		awaitVoters(t, n, 1, 2, 3)
	}
	if err := w.monitor.Healthy(); err != nil {
		t.Fatal(err)
	}
	for _, f := range []string{datadir.FileCAKey, datadir.FileVolumeKey, "blocks"} {
		if _, err := os.Lstat(wcfg.dir().Join(f)); !os.IsNotExist(err) {
			t.Errorf("a witness has %s (%v)", f, err)
		}
	}
	// Nor is the volume's key in what the groups write, of which the witness has a part.
	if n1.key != n2.key {
		t.Error("two nodes that store have two keys for one volume")
	}
	for _, n := range []*Node{n1, n2, w} {
		if file, err := holding(n.cfg.dir().Join(datadir.DirGroups), n1.key[:]); err != nil || file != "" {
			t.Errorf("%v has the volume's key in %q (%v)", n.id, file, err)
		}
	}
	if got := n1.layout.Voters(); !slices.Equal(got, []ids.Node{1, 2}) {
		t.Errorf("blocks are kept by %v", got)
	}
	if got := n1.tracker.Running(); !slices.Equal(got, []ids.Node{1, 2}) {
		t.Errorf("%v are asked for their jobs", got)
	}
	if err := w.leaver.Leave(ctx, func(string) {}); err != nil { // and in again, under another number
		t.Fatal(err)
	}
	awaitVoters(t, n1, 1, 2)
	w, _, _ = join(t, ctx, n1, state.RoleWitness)
	awaitVoters(t, n1, 1, 2, 4)
	awaitVoters(t, n2, 1, 2, 4)

	lead, _ := n1.state.Group().Leader()
	stop2() // with the leader or without
	testenv.Await(t, "the record is written again", func() bool {
		_, err := n1.callers.NewToken(asRoot(ctx, n1), 0, 0, 0)
		return err == nil
	})
	t.Logf("n2 died, n%d led", lead)
	// Volumes are made meanwhile, and one is deleted, which n2 never hears of.
	v, brief := addVolume(t, ctx, n1, "v"), addVolume(t, ctx, n1, "brief")
	put(t, ctx, n1, v, "f", "one")
	put(t, ctx, n1, brief, "f", "one")
	for _, c := range []state.Command{{UpdateVolume: &state.UpdateVolume{ID: brief, Delete: true}}, {DropVolume: brief}} {
		if _, err := n1.callers.Do(asRoot(ctx, n1), c); err != nil {
			t.Fatal(err)
		}
	}
	n2, _ = start(t, cfg2)
	settled(t, n2, 3)
	holds(t, n2, v, 1)
	for _, n := range []*Node{n1, n2, w} {
		testenv.Await(t, "nothing is left of the deleted volume", func() bool { return len(n.replicas.All()) == 3 && len(n.replicas.Host().Groups()) == 3 })
	}
	if err := n2.catalog.FindVolume(ctx, brief); !errs.Has(err, errs.NotFound) {
		t.Error(err)
	}
	testenv.Await(t, "n2 has caught up", func() bool { return n2.state.Group().Status().Applied == n1.state.Group().Status().Applied })
	n3, _, _ := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2, 5)
	awaitVoters(t, n3, 1, 2, 5)
	testenv.Await(t, "the witness is a learner", func() bool { return slices.Contains(n1.state.Group().Status().Learners, w.id) })
}

// TestForgedProposals: what a client node's root proposes in the name of others
// is refused at the door, and stands in the audit; what the node may, it may.
func TestForgedProposals(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, _ := join(t, ctx, n1, state.RoleClient)
	token := &state.Token{ID: state.TokenID{1}, Uses: 1, Role: state.RoleStore}
	for i, who := range []principal.Principal{
		{Node: 1},             // root of the other node
		{Node: 2},             // its own root
		{Node: 2, UID: 1000},  // a user without a credential
		principal.Of(n1.id),   // the other node
		{UID: 7, User: "ana"}, // of no node
	} {
		before, err := n1.state.View().Audit(0, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := n2.state.Do(ctx, state.Command{Who: who, AddToken: token}); !errs.Has(err, errs.Unauthorized) {
			t.Errorf("%v: %v", who, err)
		}
		after, err := n1.state.View().Audit(before[len(before)-1].Seq, 10)
		if err != nil || !slices.ContainsFunc(after, func(e state.Audit) bool {
			return e.Who == who && e.Door == n1.id && e.On == n2.id.String() && e.Err == uint8(errs.Unauthorized)
		}) { // others may have done something meanwhile
			t.Errorf("%d: the audit has %+v, %v", i, after, err)
		}
	}
	all, err := n1.state.View().Audit(0, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	r, err := n1.state.Read(ctx, stateclient.Query{Who: principal.Principal{Node: n1.id}, Audit: &stateclient.PageQuery{Limit: 2, Newest: true}}, nil)
	if err != nil || len(r.Audit) != 2 || r.Audit[1].Seq < all[len(all)-1].Seq || r.Audit[0].Seq+1 != r.Audit[1].Seq {
		t.Errorf("the newest two: %+v, %v", r, err)
	}
	if _, err := n2.state.Do(ctx, state.Command{AddToken: token}); !errs.Has(err, errs.Permission) { // itself, but no administrator
		t.Error(err)
	}
	if _, err := n2.state.Do(ctx, state.Command{UpdateMember: &state.UpdateMember{Node: 2, Addr: "moved:1"}}); err != nil {
		t.Error(err)
	}
	if ts, err := n1.state.View().Tokens(); err != nil || slices.ContainsFunc(ts, func(t state.Token) bool { return t.ID == token.ID }) {
		t.Errorf("%+v %v", ts, err)
	}
}

// Of two nodes one is lost for good: the other is told so, and goes on alone
// with everything; what is left of the lost one is refused.
func TestWithout(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	cfg1 := config(t)
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, stop1 := start(t, cfg1)
	settled(t, n1, 1)
	n2, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	settled(t, n2, 2)
	awaitVoters(t, n2, 1, 2)
	if _, err := n2.callers.NewToken(asRoot(ctx, n2), 7, 0, 0); err != nil {
		t.Fatal(err)
	}
	v := addVolume(t, ctx, n1, "v")
	put(t, ctx, n1, v, "f", strings.Repeat("x", blockSized))
	holds(t, n2, v, 1)
	known := func(n *Node) (blocks int) {
		if err := n.replicas.WalkBlocks(func(_ ids.Volume, b ids.BlockName) bool { blocks++; return true }); err != nil {
			t.Error(err)
		}
		return blocks
	}
	testenv.Await(t, "n2 knows whose the block is", func() bool { return known(n2) > 0 })
	stop1()
	stop2()
	cfg2.Without = 3
	if _, err := Open(cfg2); !errs.Has(err, errs.Invalid) {
		t.Fatalf("without a stranger: %v", err)
	}
	cfg2.Without = 1
	n2, _ = start(t, cfg2, func(n *Node) {
		if known(n) == 0 {
			t.Error("a node that starts knows of no block of its volumes")
		}
	})
	awaitVoters(t, n2, 2)
	testenv.Await(t, "n1 is put out", func() bool { return n2.catalog.Known()[1].State == state.Removed })
	put(t, ctx, n2, v, "g", "two")
	holds(t, n2, v, 2)
	ts, err := n2.state.View().Tokens()
	if err != nil || !slices.ContainsFunc(ts, func(t state.Token) bool { return t.Uses == 7 }) {
		t.Fatalf("what was acknowledged is not there: %+v %v", ts, err)
	}
	n1, stop1 = start(t, cfg1)
	n3, _, _ := join(t, ctx, n2, state.RoleStore)
	settled(t, n3, 2)
	awaitVoters(t, n2, 2, 3)
	awaitVoters(t, n3, 2, 3)
	if _, err := n1.ep.Call(ctx, 2, members.MethodReport, nil, nil, nil); err == nil {
		t.Error("the lost node is heard")
	}
	// It must not go on alone, too: there would be two clusters of one name.
	testenv.Await(t, "the lost node knows that it is out", func() bool { return find(n1.monitor.Conditions(), health.Removed, "n1") != nil })
	if c := find(n1.monitor.Conditions(), health.NoQuorum, "group 1"); c != nil {
		t.Errorf("it is told besides: %+v", c)
	}
	stop1()
	cfg1.Without = 2
	if _, err := Open(cfg1); !errs.Has(err, errs.Unauthorized) || !strings.Contains(err.Error(), "unum token") {
		t.Errorf("the lost node goes on alone: %v", err)
	}
}
