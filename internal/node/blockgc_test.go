package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/node/apiserver"
	"github.com/unum-os/unum/internal/store/block"
)

// A node drops an unreferenced block only after two collections, although another node leads the volume after each.
// References to earlier puts are refused then. The node keeps the blocks under its lost changes when the file is gone.
func TestLeadersChangeInCollection(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, _, _ := join(t, ctx, n1, state.RoleStore)
	n3, _, _ := join(t, ctx, n1, state.RoleStore)
	for _, n := range []*Node{n1, n2, n3} {
		awaitVoters(t, n, 1, 2, 3)
	}
	put(t, ctx, n1, 0, "f", strings.Repeat("0123456789", blockSized/10))
	holds(t, n3, 0, 1)
	blockOf(t, n3, 0, "f") // the content may come in a later entry than the name
	view := meta.NewView(n3.replicas.Host().State(), n3.replicas.Root().Space())
	f, err := view.Lookup(ids.RootInode, "f")
	if err != nil {
		t.Fatal(err)
	}
	extents, _, err := view.Extents(f.Ino, 0, math.MaxInt, math.MaxInt)
	if err != nil || len(extents) == 0 || extents[0].Block == nil {
		t.Fatalf("%+v, %v", extents, err)
	}
	collections := func() uint64 {
		u, err := view.Stat()
		if err != nil {
			t.Fatal(err)
		}
		return u.Collections
	}

	before := collections()
	put(t, ctx, n1, 0, "garbage", strings.Repeat("garbage", 140_000))
	holds(t, n3, 0, 2)
	garbage := blockOf(t, n3, 0, "garbage")
	put(t, ctx, n1, 0, "more", strings.Repeat("more", 140_000)) // together enough for Reclaim
	for _, name := range []string{"garbage", "more"} {
		if err := errors.Join(n1.fs.tree.Unlink(ctx, vfs.Request{}, ids.RootInode, name), n1.fs.tree.Settle(ctx)); err != nil {
			t.Fatal(err)
		}
	}
	settled := make(chan error, 1)
	go func() {
		for n3.store.segments.Has(garbage) && clock.Sleep(ctx, 100*time.Millisecond) {
			n3.store.blocks.Collector.Reclaim(ctx, func() bool { return !n3.store.segments.Has(garbage) })
		}
		settled <- ctx.Err()
	}()
	propose := func(n *Node, c meta.Command) *meta.Results {
		t.Helper()
		r, _, err := n.replicas.Root().Propose(ctx, wire.MustMarshal(c))
		if err != nil {
			t.Fatal(err)
		}
		return r.(*meta.Results)
	}
	leader := func() (l *Node) {
		testenv.Await(t, "somebody leads the volume", func() bool {
			for _, n := range []*Node{n1, n2, n3} {
				if n.replicas.Root().IsLeader() {
					l = n
				}
			}
			return l != nil
		})
		return l
	}
	for n, waits := before+1, true; waits; {
		select {
		case err := <-settled:
			if waits = false; err != nil || collections() < before+meta.StoredFor {
				t.Fatalf("after %d collections there were %d: %v", before, collections(), err)
			}
		case <-time.After(1500 * time.Millisecond): // it has begun, or has looked again
			l := leader()
			propose(l, meta.Command{Collect: n}) // for another node: a leader lets one begin after some seconds only
			testenv.Await(t, "the leadership moves", func() bool { return leader().replicas.Root().TransferLeadership(ctx, l.id%3+1) == nil })
			n++
		}
	}
	sessions, err := view.Sessions()
	if err != nil || len(sessions) == 0 {
		t.Fatal(sessions, err)
	}
	late := meta.Command{Session: sessions[0].ID, Rules: meta.Rules, Stored: before, Ops: []meta.Op{{Kind: meta.OpWrite, Ino: f.Ino, Extents: extents}}}
	if r := propose(leader(), late); errs.Class(r.Err) != errs.BlockTooOld {
		t.Errorf("a name that comes too late: %+v", r)
	}

	n3.store.lostChanges.Keep(lostfound.Rest{Group: ids.RootGroup, Files: 1}, []lostfound.File{{Path: "f", Attr: f, Known: true, Content: true, Committed: extents}})
	if err := n1.fs.tree.Unlink(ctx, vfs.Request{}, ids.RootInode, "f"); err != nil {
		t.Fatal(err)
	}
	holds(t, n3, 0, 0)
	kept := false
	if err := n3.store.lostChanges.Pinned(func(b ids.BlockName) bool { kept = kept || b == *extents[0].Block; return true }); err != nil || !kept {
		t.Errorf("the block is needed: %v, %v", kept, err)
	}
}

// reading is a stream of what Read says.
type reading struct {
	grpc.ServerStreamingServer[api.ReadLostResponse]
	ctx context.Context
	got []*api.ReadLostResponse
}

func (r *reading) Context() context.Context { return r.ctx }
func (r *reading) Send(p *api.ReadLostResponse) error {
	r.got = append(r.got, p)
	return nil
}

// Others have changed a file since, and what it had before was given back: what was written here is there all the same.
func TestLostChangesOverWhatIsGone(t *testing.T) {
	t.Parallel()
	n, _ := founded(t)
	gone := ids.BlockName{1}
	n.store.lostChanges.Keep(lostfound.Rest{Group: ids.RootGroup, Files: 2}, []lostfound.File{
		{Path: "f", Attr: meta.Attr{Ino: ids.RootInode + 100}, Cut: 100, Known: true, Content: true, Committed: []meta.Extent{{Len: 100, Block: &gone}}, Changed: []meta.Extent{{Off: 10, Len: 3, Data: []byte("new")}}},
		{Path: "g", Known: true, Content: true, Changed: []meta.Extent{{Len: 4, Data: []byte("more")}}},
	})
	r := &reading{ctx: asRoot(t.Context(), n)}
	if err := apiserver.NewLost(n.apiConfig()).Read(&api.ReadLostRequest{Id: n.store.lost.List()[0].ID, Content: true}, r); err != nil {
		t.Error(err)
	}
	var got []string
	for _, p := range r.got {
		if p.File == nil {
			got = append(got, fmt.Sprintf("%d+%d %s", p.Offset, p.Length, p.Data))
		}
	}
	if want := []string{"0+100 ", "10+3 new", "0+4 more"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// A node that has lost its claims keeps a block that one volume deletes and another shares, and frees the rest.
func TestClaimsAreRebuilt(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, _ := founded(t)
	n2, cfg, stop := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, 1, 2)
	v := addVolume(t, ctx, n1, "v")
	both, one := strings.Repeat("both", ids.MaxBlock/4), strings.Repeat("once", ids.MaxBlock/4)
	put(t, ctx, n1, v, "shared", both)
	put(t, ctx, n1, 0, "shared", both)
	put(t, ctx, n1, 0, "own", one)
	shared, own := blockOf(t, n1, 0, "shared"), blockOf(t, n1, 0, "own")
	testenv.Await(t, "n2 has both blocks", func() bool { return n2.store.segments.Has(shared) && n2.store.segments.Has(own) })
	stop()
	if err := os.RemoveAll(cfg.dir().Join(datadir.DirClaims)); err != nil {
		t.Fatal(err)
	}
	n2, _ = start(t, cfg)
	settled(t, n2, 2)
	for _, name := range []string{"shared", "own"} {
		if err := errors.Join(n1.fs.tree.Unlink(ctx, vfs.Request{}, ids.RootInode, name), n1.fs.tree.Settle(ctx)); err != nil {
			t.Fatal(err)
		}
	}
	judged := func() bool {
		r, err := n2.store.claims.Get(shared)
		return err == nil && len(r.Claims) == 1 && !n2.store.segments.Has(own)
	}
	for !judged() && clock.Sleep(ctx, 100*time.Millisecond) {
		n2.store.blocks.Collector.Reclaim(ctx, judged)
	}
	if r, err := n2.store.claims.Get(shared); err != nil || !judged() || r.Claims[0].Volume != v || !n2.store.segments.Has(shared) {
		t.Errorf("the shared block has the claims %+v, and is stored: %v; the other is stored: %v; %v", r.Claims, n2.store.segments.Has(shared), n2.store.segments.Has(own), err)
	}
}

// shareBlocks gives n blocks of two volumes. Once down has no leader, the result deletes the files of sound, and checks
// that n frees only what down has never claimed.
func shareBlocks(t *testing.T, ctx context.Context, n *Node, sound, down ids.Volume) (collect func()) {
	t.Helper()
	testenv.Await(t, "the placement has all nodes", func() bool { return len(n.layout.Map().Keepers()) == len(n.catalog.Members()) })
	content, names := map[string]string{}, map[string]ids.BlockName{}
	for _, what := range []string{"own", "shared", "unreferenced"} {
		for i := 0; content[what] == "" || !n.layout.Map().Keeps(n.id, down, names[what]); i++ {
			content[what] = strings.Repeat(fmt.Sprintf("%-12s%4d", what, i), ids.MaxBlock/16)
			names[what] = block.NameOf(n.key, []byte(content[what]))
		}
	}
	put(t, ctx, n, sound, "own", content["own"])
	put(t, ctx, n, sound, "shared", content["shared"])
	put(t, ctx, n, down, "shared", content["shared"])
	has := func(what string) bool { return n.store.segments.Has(names[what]) }
	testenv.Await(t, "the node has the blocks", func() bool {
		_, err := n.store.blocks.Put(ctx, down, []byte(content["unreferenced"])) // a collection may take it while the others arrive
		return err == nil && has("own") && has("shared") && has("unreferenced")
	})
	return func() {
		t.Helper()
		for _, name := range []string{"shared", "own"} {
			if err := n.fs.tree.Unlink(ctx, vfs.Request{}, sound.Root(), name); err != nil {
				t.Fatal(err)
			}
		}
		for has("own") && clock.Sleep(ctx, 100*time.Millisecond) {
			n.store.blocks.Collector.Reclaim(ctx, func() bool { return !has("own") })
		}
		if has("own") || !has("shared") || !has("unreferenced") {
			t.Errorf("the sound volume's block is stored: %v; the shared one: %v; the other volume's unreferenced one: %v", has("own"), has("shared"), has("unreferenced"))
		}
	}
}
