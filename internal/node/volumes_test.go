package node

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// addVolume makes a volume as far as its group.
func addVolume(t *testing.T, ctx context.Context, n *Node, name string) ids.Volume {
	t.Helper()
	res, err := n.callers.Do(asRoot(ctx, n), state.Command{AddVolume: &state.AddVolume{Name: name, Dir: ids.RootInode, Entry: name, Voters: n.replicas.StateVoters()}})
	if err == nil {
		err = n.catalog.Sync(ctx) // otherwise a check of all volumes could miss this one
	}
	if err != nil {
		t.Fatal(err)
	}
	return res.Volume.ID
}

// put writes a file into a volume.
func put(t *testing.T, ctx context.Context, n *Node, v ids.Volume, name, data string) {
	t.Helper()
	e, o, err := n.fs.tree.Create(ctx, vfs.Request{}, v.Root(), name, 0o644, 2)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.fs.tree.Write(ctx, vfs.Request{}, e.Attr.Ino, o.Handle, 0, []byte(data), vfs.WriteInfo{}); err != nil {
		t.Fatal(err)
	}
	n.fs.tree.Replied(vfs.OpWrite, e.Attr.Ino)
	if err := n.fs.tree.Fsync(ctx, vfs.Request{}, e.Attr.Ino, o.Handle, false); err != nil {
		t.Fatal(err)
	}
	n.fs.tree.Release(e.Attr.Ino, o.Handle, 0, false)
}

// blockSized is a size of content that put stores as one block, because a log entry does not carry so much.
const blockSized = 520 << 10

// holds waits until a node's own replica of a volume has so many files.
func holds(t *testing.T, n *Node, v ids.Volume, files uint64) {
	t.Helper()
	testenv.Await(t, "the replica has the files", func() bool {
		g := n.replicas.Host().Group(v.Group())
		if g == nil {
			return false
		}
		u, err := meta.NewView(n.replicas.Host().State(), g.Space()).Stat()
		return err == nil && u.Inodes == files+1
	})
}

// A volume that a node has led since it was alone goes to another, and stays there.
func TestLeadersSpread(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	v := addVolume(t, ctx, n1, "v")
	put(t, ctx, n1, v, "f", "one")
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	testenv.Await(t, "n2 leads the volume and nothing else", func() bool {
		g := n2.replicas.Host().Group(v.Group())
		return g != nil && g.IsLeader() && n1.state.Group().IsLeader() && n1.replicas.Root().IsLeader()
	})
	put(t, ctx, n1, v, "g", "two")
	holds(t, n2, v, 2)
}

// Making and deleting a volume, cut off after each step, is brought to its end by the
// same command, or undone by deleting; what is refused says why and changes nothing.
func TestVolumeStepsAreSaidAgain(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n, cfg := founded(t)
	ctx = asRoot(ctx, n)
	a := n.fs.volumes
	create := func(name, at string) error {
		_, err := a.Create(ctx, &api.CreateVolumeRequest{Name: name, At: []byte(at)})
		return err
	}
	remove := func(name string, force bool) error {
		_, err := a.Delete(ctx, &api.DeleteVolumeRequest{Name: name, Force: force})
		return err
	}
	is := func(want string) {
		t.Helper()
		r, err := a.List(ctx, &api.ListVolumesRequest{})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, v := range r.Volumes[1:] {
			got += fmt.Sprintf("%s %s %s;", v.Name, v.State, strings.TrimPrefix(string(v.Mount), cfg.Mount))
		}
		if got != want {
			t.Fatalf("volumes: %q, want %q", got, want)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	refused := func(err error, want errs.Class) {
		t.Helper()
		if errs.ClassOf(err) != want {
			t.Fatalf("%v, want class %v", err, want)
		}
	}
	tell := func(c state.Command) {
		t.Helper()
		_, err := n.callers.Do(ctx, c)
		must(err)
	}

	// Made in part: up to the record, up to the entry.
	for _, mounted := range []bool{false, true} {
		for _, finish := range []bool{true, false} {
			v := addVolume(t, ctx, n, "v")
			if mounted {
				_, err := n.fs.tree.Mount(ctx, vfs.Request{}, ids.RootInode, "v", v)
				must(err)
			}
			is("v making /v;")
			refused(create("v", cfg.Mount+"/elsewhere"), errs.Exists)
			if finish {
				must(create("v", ""))
				is("v mounted /v;")
			}
			must(remove("v", false))
			is("")
			if _, err := n.fs.tree.Dir(ctx, "/v"); !errs.Has(err, errs.NotFound) {
				t.Fatalf("the entry is left: %v", err)
			}
		}
	}
	// Deleted in part: noted, retired, without its entry.
	for steps := range 4 {
		must(create("v", ""))
		v, _, err := n.fs.volumes.Named(ctx, "v")
		must(err)
		if steps > 0 {
			tell(state.Command{UpdateVolume: &state.UpdateVolume{ID: v.ID, Delete: true}})
		}
		if steps > 1 {
			must(n.fs.tree.Retire(ctx, v.ID, false))
		}
		if steps > 2 {
			must(n.fs.tree.Unmount(ctx, v.ID, v.Mount, v.Dir, v.Entry))
		}
		refused(create("v", ""), errs.Exists)
		if steps == 2 { // what is retired cannot stay
			o, err := n.fs.tree.OpenDir(ctx, vfs.Request{}, v.ID.Root(), 0)
			must(err)
			refused(remove("v", false), errs.Busy)
			is("v deleting /v;")
			n.fs.tree.ReleaseDir(v.ID.Root(), o.Handle)
		}
		must(remove("v", false))
		is("")
	}

	must(create("v", ""))
	refused(create("v", ""), errs.Exists)
	refused(create("w", cfg.Mount+"/v"), errs.Exists)
	refused(create("w", cfg.Mount+"/@"), errs.Exists)
	refused(create("w", cfg.Mount+"/no/w"), errs.NotFound)
	refused(create("w", "/elsewhere"), errs.Invalid)
	refused(create("w/x", ""), errs.Invalid)
	refused(remove("w", false), errs.NotFound)
	refused(remove(state.RootVolume, true), errs.Invalid)
	must(create("in", cfg.Mount+"/v/in"))
	refused(remove("v", true), errs.NotEmpty) // another stands in it
	must(remove("in", false))
	v, _, err := n.fs.volumes.Named(ctx, "v")
	must(err)
	e, o, err := n.fs.tree.Create(ctx, vfs.Request{}, v.ID.Root(), "f", 0o644, 2)
	must(err)
	refused(remove("v", true), errs.Busy) // a file is open
	n.fs.tree.Release(e.Attr.Ino, o.Handle, 0, false)
	refused(remove("v", false), errs.NotEmpty)
	is("v mounted /v;")
	must(remove("v", true))
	is("")
	for _, at := range []string{"", cfg.Mount + "/no/v"} { // and hears nothing of what exists
		_, err := a.Create(asUser(ctx, 1234), &api.CreateVolumeRequest{Name: "v", At: []byte(at)})
		refused(err, errs.Permission)
	}
	is("")
}

// What small files have is in blocks on all nodes when nobody has changed them for a while, whoever leads
// then, and can be read everywhere.
func TestSmallFilesBecomeBlocks(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg := config(t)
	cfg.fold = 50 * time.Millisecond
	if err := Found(cfg); err != nil {
		t.Fatal(err)
	}
	n, stop := start(t, cfg)
	settled(t, n, 1)
	a, _, _ := join(t, ctx, n, state.RoleStore)
	b, _, _ := join(t, ctx, n, state.RoleStore)
	all := []*Node{n, a, b}
	for _, n := range all {
		awaitVoters(t, n, 1, 2, 3)
	}
	const files, size = 50, 8000
	content := func(i int) string { return strings.Repeat(fmt.Sprintf("%04d", i), size/4) }
	for i := range files {
		put(t, ctx, a, 0, fmt.Sprint(i), content(i))
	}
	for _, n := range all {
		testenv.Await(t, "its metadata has little content, and it has the blocks", func() bool {
			inside := 0
			v := meta.NewView(n.replicas.Host().State(), n.replicas.Root().Space())
			for ino := ids.Inode(0); ino != meta.NoInode; {
				inos, next, err := v.Inside(ino, 1000)
				if err != nil {
					t.Fatal(err)
				}
				inside, ino = inside+len(inos), next
			}
			return inside < files/2 && n.store.segments.Stats().Blocks > 1 && n.store.blocks.Repair.Missing() == 0
		})
	}
	read := func(n *Node) { readFiles(t, ctx, n, files, content) }
	read(b)
	stop()
	read(a)
}

// readFiles reads files that put has made.
func readFiles(t *testing.T, ctx context.Context, n *Node, files int, content func(int) string) {
	t.Helper()
	for i := range files {
		e, err := n.fs.tree.Lookup(ctx, vfs.Request{}, ids.RootInode, fmt.Sprint(i))
		if err != nil {
			t.Fatal(err)
		}
		buf := make([]byte, len(content(i))+1)
		k, err := n.fs.tree.Read(ctx, vfs.Request{}, e.Attr.Ino, 0, 0, buf)
		if err != nil || string(buf[:k]) != content(i) {
			t.Fatalf("%v reads %d bytes of file %d, which are not its own: %v", n.id, k, i, err)
		}
		n.fs.tree.Replied(vfs.OpRead, e.Attr.Ino)
	}
}

// A witness leads for a moment when it has the newest log. A client that has heard so keeps asking it, unless it is sent away.
func TestWitnessSendsClientsAway(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	w, _, _ := join(t, ctx, n1, state.RoleWitness)
	settled(t, n1, 2)
	_, err := n1.ep.Call(ctx, w.id, server.MethodOpen, server.OpenRequest{Caller: server.Caller{Group: n1.replicas.Root().ID()}}, nil, nil)
	if !errs.Has(err, errs.NotLeader) {
		t.Errorf("it answers %v", err)
	}
}

// While one of two storing nodes is off, content stays in the metadata, of which each has a copy: it would lie
// on one disk only, and that may be the next to go.
func TestSmallFilesStayWhileANodeIsOff(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cfg1 := config(t)
	if err := Found(cfg1); err != nil {
		t.Fatal(err)
	}
	n1, stop1 := start(t, cfg1)
	settled(t, n1, 1)
	n2, cfg2, stop2 := join(t, ctx, n1, state.RoleStore)
	join(t, ctx, n1, state.RoleWitness)
	awaitVoters(t, n2, 1, 2, 3)
	const files, size = 20, 8000
	content := func(i int) string { return strings.Repeat(fmt.Sprintf("%04d", i), size/4) }
	for i := range files {
		put(t, ctx, n1, 0, fmt.Sprint(i), content(i))
	}
	holds(t, n2, 0, files)
	stop2()
	stop1()
	cfg1.fold = 20 * time.Millisecond
	n1, stop1 = start(t, cfg1)
	testenv.Await(t, "n1 has looked for such files, and knows that n2 is off", func() bool { return n1.store.servers.Folds() > 2 && !n1.gossip.IsAlive(2) && n1.layout.Witnessed() })
	looked := n1.store.servers.Folds()
	testenv.Await(t, "it has looked again", func() bool { return n1.store.servers.Folds() > looked+2 })
	stop1()
	n2, _ = start(t, cfg2)
	readFiles(t, ctx, n2, files, content)
}
