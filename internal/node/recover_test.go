package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/node/apiserver"
	"github.com/unum-os/unum/internal/store/segment"
)

// fleet is a cluster whose nodes a test stops and starts.
type fleet struct {
	t    *testing.T
	ctx  context.Context
	node map[ids.Node]*Node
	cfg  map[ids.Node]Config
	halt map[ids.Node]func()
}

// newFleet starts n1 and then a node for each role.
func newFleet(t *testing.T, roles ...state.Role) *fleet {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	t.Cleanup(cancel)
	f := &fleet{t, asRoot(ctx, nil), map[ids.Node]*Node{}, map[ids.Node]Config{1: config(t)}, map[ids.Node]func(){}}
	if err := Found(f.cfg[1]); err != nil {
		t.Fatal(err)
	}
	f.start(1)
	settled(t, f.node[1], 1)
	for _, role := range roles {
		n, cfg, stop := join(t, ctx, f.node[1], role)
		f.node[n.id], f.cfg[n.id], f.halt[n.id] = n, cfg, stop
	}
	for _, n := range f.node {
		settled(t, n, len(f.node))
	}
	return f
}

func (f *fleet) start(nodes ...ids.Node) {
	for _, p := range nodes {
		f.node[p], f.halt[p] = start(f.t, f.cfg[p])
	}
}

func (f *fleet) stop(nodes ...ids.Node) {
	done := make(chan struct{})
	for _, p := range nodes {
		go func() { f.halt[p](); done <- struct{}{} }()
	}
	for range nodes {
		<-done
	}
}

func (f *fleet) recover(on ids.Node, confirmed bool, lost ...string) (*api.RecoverResponse, error) {
	return apiserver.NewNode(f.node[on].apiConfig()).Recover(f.ctx, &api.RecoverRequest{Lost: lost, Confirmed: confirmed})
}

// refuses checks that a recovery is refused, with these words.
func (f *fleet) refuses(on ids.Node, class errs.Class, words string, lost ...string) {
	f.t.Helper()
	if _, err := f.recover(on, true, lost...); !errs.Has(err, class) || !strings.Contains(err.Error(), words) {
		f.t.Fatalf("recovery on %v without %v: %v; want %v with %q", on, lost, err, class, words)
	}
	if lost := f.node[on].file.Info().Lost; class != errs.Unauthorized && len(lost) > 0 {
		f.t.Fatalf("a refused recovery has declared %v lost", lost)
	}
}

// volume creates a volume in the top directory.
func (f *fleet) volume(on ids.Node, name string) ids.Volume {
	f.t.Helper()
	v, err := f.node[on].fs.volumes.Create(f.ctx, &api.CreateVolumeRequest{Name: name, At: []byte(filepath.Join(f.cfg[on].Mount, name))})
	if err != nil {
		f.t.Fatal(err)
	}
	return ids.Volume(v.Volume.Id)
}

// bulk is content that is too long for the log, so that it needs a block of its own.
func bulk(name string) string { return strings.Repeat(name+" ", blockSized/(len(name)+1)) }

// readsBulk checks the content of a file that was put with bulk.
func readsBulk(t *testing.T, ctx context.Context, n *Node, v ids.Volume, name string) {
	t.Helper()
	e, err := n.fs.tree.Lookup(ctx, vfs.Request{}, v.Root(), name)
	if err != nil {
		t.Fatalf("%s on %v: %v", name, n.id, err)
	}
	o, err := n.fs.tree.Open(ctx, vfs.Request{}, e.Attr.Ino, syscall.O_RDONLY, false)
	if err != nil {
		t.Fatal(err)
	}
	defer n.fs.tree.Release(e.Attr.Ino, o.Handle, 0, false)
	b := make([]byte, 1<<20)
	got, err := n.fs.tree.Read(ctx, vfs.Request{}, e.Attr.Ino, o.Handle, 0, b)
	n.fs.tree.Replied(vfs.OpRead, e.Attr.Ino)
	if err != nil || string(b[:got]) != bulk(name) {
		t.Fatalf("%s on %v: %d bytes, %v", name, n.id, got, err)
	}
}

// blockOf waits until n has a file's name and returns its first block.
func blockOf(t *testing.T, n *Node, v ids.Volume, name string) (b segment.Name) {
	t.Helper()
	testenv.Await(t, "the replica has "+name, func() bool {
		return nil == n.replicas.View(v, func(now meta.View) error {
			a, err := now.Lookup(v.Root(), name)
			if err != nil {
				return err
			}
			es, _, err := now.Extents(a.Ino, 0, 1, 1<<20)
			if err != nil || len(es) == 0 || es[0].Block == nil {
				return errs.NotFound.Err()
			}
			b = segment.Name(*es[0].Block)
			return nil
		})
	})
	return b
}

// lostFiles collects the files of which content is lost, and fails on any other fault.
type lostFiles struct {
	grpc.ServerStream
	f     *fleet
	paths []string
}

func (s *lostFiles) Context() context.Context { return s.f.ctx }

func (s *lostFiles) Send(m *api.CheckResponse) error {
	if m.Fault != nil && m.Fault.Lost > 0 {
		s.paths = append(s.paths, string(m.Fault.Path))
	} else if m.Fault != nil && m.Fault.State == "unknown" {
		s.f.t.Error(m.Fault.Text)
	}
	return nil
}

// Two of three nodes are lost. The recovery is interrupted and repeated; the lost nodes return
// as a majority and change nothing; a new machine joins.
func TestRecoverOneOfThree(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[3], 1, 2, 3)
	v := f.volume(1, "v")
	put(t, f.ctx, f.node[1], 0, "first", bulk("first"))
	put(t, f.ctx, f.node[2], v, "second", bulk("second"))
	a, b := blockOf(t, f.node[3], 0, "first"), blockOf(t, f.node[3], v, "second")
	testenv.Await(t, "n3 has the blocks", func() bool { return f.node[3].store.segments.Has(a) && f.node[3].store.segments.Has(b) })
	f.refuses(3, errs.Busy, "answers: it is not lost", "n1", "n2")
	f.refuses(3, errs.Invalid, "is this node", "n3")
	f.refuses(3, errs.NotFound, "no node n9", "n9")
	f.stop(1)
	f.refuses(3, errs.Invalid, "unum remove", "n1")
	f.stop(2)

	n3 := f.node[3]
	testenv.Await(t, "status advises the recovery", func() bool {
		c := find(n3.monitor.Conditions(), health.NoQuorum, "group 1")
		return c != nil && strings.HasSuffix(c.Remedy, "sudo unum recover n1 n2")
	})
	if err := n3.leaver.Remove(f.ctx, 2, true); !errs.Has(err, errs.NoQuorum) || !strings.HasSuffix(err.Error(), "sudo unum recover n1 n2") {
		t.Errorf("remove --force: %v", err)
	}
	if r, err := f.recover(3, false, "n1", "n2"); err != nil || len(r.Warnings) > 0 || n3.file.Fenced(1) {
		t.Fatalf("unconfirmed: %v, %v", r, err)
	}

	// The first attempt ends when only the cluster state is back.
	r, err := n3.recovery.Plan(f.ctx, []string{"n1", "n2"})
	if err == nil {
		err = r.RescueState(f.ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	f.stop(3)
	f.start(1, 2) // the lost majority returns, with later terms and longer logs
	put(t, f.ctx, f.node[1], 0, "forked", bulk("forked"))
	put(t, f.ctx, f.node[2], v, "forked", bulk("forked"))
	f.start(3)
	n3 = f.node[3]
	for range 2 {
		if r, err := f.recover(3, true, "n1", "n2"); err != nil || !slices.Equal(r.Volumes, []string{"root", "v"}) {
			t.Fatalf("%v, %v", r, err)
		}
	}
	awaitVoters(t, n3, 3)
	put(t, f.ctx, n3, v, "third", bulk("third"))
	testenv.Await(t, "a lost node knows that it is removed", func() bool { return find(f.node[1].monitor.Conditions(), health.Removed, "n1") != nil })
	f.refuses(1, errs.Unauthorized, "continued without this node", "n3")

	n4, _, _ := join(t, f.ctx, n3, state.RoleStore)
	settled(t, n4, 2)
	awaitVoters(t, n4, 3, 4)
	for _, n := range []*Node{n3, n4} {
		readsBulk(t, f.ctx, n, 0, "first")
		readsBulk(t, f.ctx, n, v, "second")
		readsBulk(t, f.ctx, n, v, "third")
		for _, in := range []ids.Volume{0, v} {
			if _, err := n.fs.tree.Lookup(f.ctx, vfs.Request{}, in.Root(), "forked"); !errs.Has(err, errs.NotFound) {
				t.Errorf("what the lost nodes wrote later is on %v: %v", n.id, err)
			}
		}
	}

	// The finished recovery does not permit another one while the cluster has a majority.
	n5, _, stop := join(t, f.ctx, n3, state.RoleClient)
	stop()
	if _, err := f.recover(3, true, n5.id.String()); !errs.Has(err, errs.Invalid) || !strings.Contains(err.Error(), "needs no recovery") || n3.file.Fenced(n5.id) {
		t.Errorf("recovery of a healthy cluster: %v", err)
	}
}

// A survivor that was off while another node joined must not impose its old state.
func TestRecoverBehindLaterMember(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[3], 1, 2, 3)
	f.stop(3)
	n4, _, _ := join(t, f.ctx, f.node[1], state.RoleStore)
	testenv.Await(t, "n4 knows n3", func() bool { return n4.catalog.IsKnown(n4.id) && n4.catalog.IsKnown(3) })
	f.stop(1, 2)
	f.start(3)
	n3, began := f.node[3], time.Now()
	testenv.Await(t, "n4 contacts n3", func() bool { return len(n3.gate.UnknownPeers()) > 0 })
	t.Logf("n4 contacted n3 after %v", time.Since(began))
	f.refuses(3, errs.Invalid, "n4 is running and joined later", "n1", "n2")
}

// Three of five nodes are lost. The recovery runs on a survivor that has missed files and a whole
// volume. The other survivor's state wins, the blocks of both count, and the rest is listed.
func TestRecoverTwoOfFive(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, slices.Repeat([]state.Role{state.RoleStore}, 4)...)
	for _, n := range f.node {
		awaitVoters(t, n, 1, 2, 3, 4, 5)
		testenv.Await(t, "blocks are placed on five nodes", func() bool {
			p := n.catalog.Placement()
			return p != nil && len(p.Table.Nodes) == 5
		})
	}
	type file struct {
		v    ids.Volume
		name string
	}
	blocks := map[file]segment.Name{}
	write := func(v ids.Volume, names ...string) {
		for _, name := range names {
			put(t, f.ctx, f.node[1], v, name, bulk(name))
			blocks[file{v, name}] = blockOf(t, f.node[5], v, name)
		}
	}
	write(0, "on-n4", "on-n5", "nowhere")
	if _, err := f.node[1].fs.volumes.Snapshot(f.ctx, &api.SnapshotRequest{Volume: state.RootVolume, Name: "s"}); err != nil {
		t.Fatal(err)
	}
	f.stop(4)
	v := f.volume(1, "v")
	write(0, "late")
	write(v, "in-v")
	f.stop(1, 2, 3)
	f.refuses(5, errs.Unavailable, "sudo unum recover n1 n2 n3 n4", "n1", "n2", "n3")
	f.stop(5)

	// Each survivor gets exactly the blocks that the test wants it to have.
	for _, p := range []ids.Node{4, 5} {
		cfg := f.cfg[p]
		if err := os.RemoveAll(cfg.dir().Join(datadir.DirBlocks)); err != nil {
			t.Fatal(err)
		}
	}
	f.start(4, 5)
	for x, b := range blocks {
		p := map[string]ids.Node{"on-n4": 4, "on-n5": 5, "late": 5, "in-v": 5}[x.name]
		if p != 0 {
			if err := f.node[p].store.segments.Put(b, []byte(bulk(x.name))); err != nil {
				t.Fatal(err)
			}
		}
	}
	r, err := f.recover(4, true, "n1", "n2", "n3")
	if err != nil || !slices.Equal(r.Volumes, []string{"root", "v"}) || len(r.LostVolumes) > 0 ||
		len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], "may lack file content of volume root (copies: 3), volume v") {
		t.Fatalf("%v, %v", r, err)
	}
	lost := &lostFiles{f: f}
	if err := f.node[4].fs.checker.Check(&api.CheckRequest{Volumes: r.Volumes, All: true}, lost); err != nil {
		t.Fatal(err)
	}
	if want := []string{filepath.Join(f.cfg[4].Mount, "nowhere")}; !slices.Equal(lost.paths, want) {
		t.Errorf("lost are %q, want %q", lost.paths, want)
	}
	for _, p := range []ids.Node{4, 5} {
		n := f.node[p]
		awaitVoters(t, n, 4, 5)
		for x := range maps.Keys(blocks) {
			if x.name != "nowhere" {
				readsBulk(t, f.ctx, n, x.v, x.name)
			}
		}
		put(t, f.ctx, n, v, fmt.Sprint("from-", p), bulk("after"))
		if err := n.replicas.View(0, func(now meta.View) error {
			ss, err := now.Snapshots()
			if len(ss) != 1 {
				t.Errorf("%v has snapshots %v", p, ss)
			}
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
}

// A survivor that has just started has not opened its replicas yet, which does not make their volumes lost.
func TestRecoverWaitsForStoredReplicas(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[3], 1, 2, 3)
	v := f.volume(1, "v")
	put(t, f.ctx, f.node[1], v, "file", "content")
	testenv.Await(t, "n3 has the volume", func() bool { return f.node[3].replicas.Current(v) })
	f.stop(1, 2, 3)

	n3, _ := startWithout(t, f.cfg[3], []string{"reconciler"})
	preview := func(ctx context.Context) (*api.RecoverResponse, error) {
		return apiserver.NewNode(n3.apiConfig()).Recover(ctx, &api.RecoverRequest{Lost: []string{"n1", "n2"}})
	}
	impatient, cancel := context.WithTimeout(f.ctx, 8*time.Second)
	defer cancel()
	if r, err := preview(impatient); !errs.Has(err, errs.Interrupted) {
		t.Fatalf("before the replica is open: %v, %v", r, err)
	}

	ctx, stop := context.WithCancel(f.ctx)
	ended := make(chan error)
	go func() { ended <- n3.replicas.Follow(ctx) }()
	r, err := preview(ctx)
	stop()
	if err = errors.Join(err, <-ended); err != nil || len(r.Warnings) > 0 {
		t.Errorf("%v, %v", r, err)
	}
}

// The only surviving replica has missed a deletion, after which another survivor has freed the block. The file returns,
// is listed, and fails to read. The collection numbers of the discarded history are void.
func TestRecoverBringsBackDeletedFile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[3], 1, 2, 3)
	n1 := f.node[1]
	put(t, f.ctx, n1, 0, "kept", bulk("kept"))
	put(t, f.ctx, n1, 0, "deleted", bulk("deleted"))
	kept, deleted := blockOf(t, f.node[3], 0, "kept"), blockOf(t, f.node[3], 0, "deleted")
	testenv.Await(t, "n3 has the blocks", func() bool { return f.node[3].store.segments.Has(kept) && f.node[3].store.segments.Has(deleted) })
	f.stop(3)
	if err := errors.Join(n1.fs.tree.Unlink(f.ctx, vfs.Request{}, ids.RootInode, "deleted"), n1.fs.tree.Settle(f.ctx)); err != nil {
		t.Fatal(err)
	}
	f.stop(1, 2)

	// n3 stands for a holder that has followed the deletion, beside a replica that has not.
	cfg := f.cfg[3]
	if err := os.RemoveAll(cfg.dir().Join(datadir.DirBlocks)); err != nil {
		t.Fatal(err)
	}
	f.start(3)
	n3 := f.node[3]
	if err := n3.store.segments.Put(kept, []byte(bulk("kept"))); err != nil {
		t.Fatal(err)
	}
	r, err := f.recover(3, true, "n1", "n2")
	lost := &lostFiles{f: f}
	if err == nil {
		err = n3.fs.checker.Check(&api.CheckRequest{Volumes: r.Volumes, All: true}, lost)
	}
	if want := []string{filepath.Join(f.cfg[3].Mount, "deleted")}; err != nil || !slices.Equal(lost.paths, want) {
		t.Fatalf("lost are %q, want %q: %v", lost.paths, want, err)
	}
	readsBulk(t, f.ctx, n3, 0, "kept")
	e, err := n3.fs.tree.Lookup(f.ctx, vfs.Request{}, ids.RootInode, "deleted")
	if err != nil {
		t.Fatal(err)
	}
	o, err := n3.fs.tree.Open(f.ctx, vfs.Request{}, e.Attr.Ino, syscall.O_RDONLY, false)
	if err != nil {
		t.Fatal(err)
	}
	got, err := n3.fs.tree.Read(f.ctx, vfs.Request{}, e.Attr.Ino, o.Handle, 0, make([]byte, 4096))
	n3.fs.tree.Replied(vfs.OpRead, e.Attr.Ino)
	if n3.fs.tree.Release(e.Attr.Ino, o.Handle, 0, false); !errs.Has(err, errs.IO) {
		t.Errorf("the read returns %d bytes: %v", got, err)
	}
	testenv.Await(t, "the node misses the block", func() bool { blocks, _ := n3.store.blocks.Repair.LostFor(); return blocks == 1 })
	put(t, f.ctx, n3, 0, "after", bulk("after"))
	if a, err := n3.store.refs.References(f.ctx, 0, nil); err != nil || a.Collections < 1<<32 {
		t.Errorf("the collection number is %d: %v", a.Collections, err)
	}
}

// No survivor has the root volume, so there is nothing to continue.
func TestRecoverWithoutRootVolume(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore, state.RoleStore)
	awaitPlaced(t, f.nodes(1, 2, 3, 4), func(_ ids.Volume, voters []ids.Node) bool { return slices.Equal(voters, []ids.Node{1, 2, 3}) })
	f.stop(1, 2, 3)
	f.refuses(4, errs.NotFound, "no survivor has a copy of volume root", "n1", "n2", "n3")
}

// All voters of the cluster state are lost. A learner and a witness survive; the learner lacks one volume and the key
// of the certificate authority, and the recovery says so.
func TestRecoverWithoutVoters(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[1], 1, 2, 3)
	for _, role := range []state.Role{state.RoleStore, state.RoleWitness} {
		n, cfg, stop := join(t, f.ctx, f.node[1], role)
		f.node[n.id], f.cfg[n.id], f.halt[n.id] = n, cfg, stop
	}
	placesVolumes(t, f.node[1])
	all := f.nodes(1, 2, 3, 4, 5)
	awaitPlaced(t, all, func(ids.Volume, []ids.Node) bool { return true })
	v := f.volume(1, "v")
	want := map[ids.Volume][]ids.Node{0: {1, 2, 4}, v: {1, 2, 3}}
	placeAll(t, f.ctx, f.node[1], want)
	awaitPlaced(t, all, func(v ids.Volume, voters []ids.Node) bool { return slices.Equal(voters, want[v]) })
	put(t, f.ctx, f.node[1], 0, "small", "content")
	for _, p := range []ids.Node{4, 5} {
		settled(t, f.node[p], 5)
		testenv.Await(t, "it knows the volume", func() bool { _, listed := f.node[p].catalog.Volume(v); return listed })
	}
	testenv.Await(t, "n4 has the file", func() bool {
		return nil == f.node[4].replicas.View(0, func(now meta.View) error { _, err := now.Lookup(ids.RootInode, "small"); return err })
	})
	testenv.Await(t, "n4 knows that it does not get every block", func() bool { return f.node[4].catalog.Placement() != nil })
	f.stop(1, 2, 3)
	f.refuses(5, errs.Invalid, "surviving storage node", "n1", "n2", "n3")
	jobs := f.node[4].job.registry
	jobs.SetRange(5001, 6001) // a grant that only the lost nodes have stored
	r, err := f.recover(4, true, "n1", "n2", "n3")
	if err != nil || !slices.Equal(r.Volumes, []string{"root"}) || !slices.Equal(r.LostVolumes, []string{"v"}) ||
		len(r.Warnings) != 3 || !strings.Contains(r.Warnings[0], "may lack file content") || !strings.Contains(r.Warnings[1], "metadata of volume v") ||
		!strings.Contains(r.Warnings[2], "no machine can join") {
		t.Fatalf("%v, %v", r, err)
	}
	n4 := f.node[4]
	if id, err := jobs.NewID(f.ctx); err != nil || id <= state.MaxGrant {
		t.Errorf("the first job ID after the recovery is %d, %v", id, err)
	}
	if _, err := n4.fs.tree.Lookup(f.ctx, vfs.Request{}, ids.RootInode, "small"); err != nil {
		t.Error(err)
	}
	put(t, f.ctx, n4, 0, "after", bulk("after"))
	readsBulk(t, f.ctx, n4, 0, "after")
	if !testenv.Runs(testenv.Torture) { // the deletion first waits for the volume's leader
		return
	}
	if _, err := n4.fs.volumes.Delete(f.ctx, &api.DeleteVolumeRequest{Name: "v", Force: true}); err != nil {
		t.Errorf("the lost volume cannot be deleted: %v", err)
	}
}
