package node

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/segment"
)

// checkStream takes what Check sends.
type checkStream struct {
	grpc.ServerStream
	ctx    context.Context
	faults []string
	ended  []string // volumes
}

func (s *checkStream) Context() context.Context { return s.ctx }

func (s *checkStream) Send(m *api.CheckResponse) error {
	if m.Fault != nil {
		s.faults = append(s.faults, m.Fault.State+": "+m.Fault.Text)
		if spare := strings.Contains(m.Fault.Text, " of its blocks; "); m.Fault.Harmless != spare {
			return fmt.Errorf("harmless is %v for: %s", m.Fault.Harmless, m.Fault.Text)
		}
	}
	if m.Volume != nil {
		s.ended = append(s.ended, m.Volume.Name)
	}
	return nil
}

// runFsck  returns what is wrong, a line for each.
func runFsck(t *testing.T, ctx context.Context, n *Node, req *api.CheckRequest) string {
	t.Helper()
	s := &checkStream{ctx: asRoot(ctx, n)}
	if err := n.fs.checker.Check(req, s); err != nil {
		t.Fatal(err)
	}
	if len(s.ended) != 1 || s.ended[0] != state.RootVolume {
		t.Fatalf("checked %q", s.ended)
	}
	return strings.Join(s.faults, "\n")
}

// TestFsck plants on two nodes what unum fsck is to find.
func TestFsck(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n1, cfg := founded(t)
	n2, cfg2, _ := join(t, ctx, n1, state.RoleStore)
	awaitVoters(t, n1, n1.id, n2.id)
	content := strings.Repeat("some content of a file, ", blockSized/24)
	put(t, ctx, n1, 0, "f", content)
	file := filepath.Join(cfg.Mount, "f")
	is := func(what string, req *api.CheckRequest, want ...string) {
		t.Helper()
		if got := runFsck(t, ctx, n1, req); got != strings.Join(want, "\n") {
			t.Fatalf("%s:\n%s\nwant\n%s", what, got, strings.Join(want, "\n"))
		}
	}
	var names []ids.BlockName
	var ino ids.Inode
	look := func(now meta.View) error {
		us, _, err := now.Uses(nil, 10)
		for _, u := range us {
			names, ino = append(names, u.Block), u.Ino
		}
		return err
	}
	if err := n1.replicas.View(0, look); err != nil || len(names) != 1 {
		t.Fatalf("%d blocks, %v", len(names), err)
	}
	block := segment.Name(names[0])
	testenv.Await(t, "both have the block", func() bool { return n2.store.segments.Has(block) && n2.store.blocks.Repair.Whole() })
	is("a healthy cluster", &api.CheckRequest{Read: true})
	if err := n1.fs.checker.Check(&api.CheckRequest{}, &checkStream{ctx: asUser(ctx, 4711)}); !errs.Has(err, errs.Permission) {
		t.Errorf("anybody may: %v", err)
	}

	// A copy that its node does not miss.
	n2.store.segments.Forget(block)
	lacks := "left: " + file + ": n2 (host) has no good copy of 1 of its blocks; other nodes have good copies"
	mended := "mended: " + file + ": n2 (host) had no good copy of 1 of its blocks; they have been repaired"
	is("a missing copy", &api.CheckRequest{}, lacks)
	is("a missing copy, to be mended", &api.CheckRequest{Repair: true}, mended)
	is("and afterwards", &api.CheckRequest{})

	// A copy of which a bit has flipped: only reading it tells.
	files, _ := filepath.Glob(filepath.Join(cfg2.dir().Join(datadir.DirBlocks), "*.seg"))
	flipped := 0
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		if at := bytes.LastIndex(b, []byte("some content of a file, ")); at >= 0 {
			b[at] ^= 1
			flipped++
			if w, err := os.OpenFile(f, os.O_WRONLY, 0); err != nil {
				t.Fatal(err)
			} else if _, err := w.WriteAt(b[at:at+1], int64(at)); err != nil || w.Close() != nil {
				t.Fatal(err)
			}
		}
	}
	if flipped != 1 {
		t.Fatalf("%d bits are flipped", flipped)
	}
	is("a flipped bit, not read", &api.CheckRequest{})
	is("a flipped bit", &api.CheckRequest{Read: true}, mended)
	is("and afterwards", &api.CheckRequest{Read: true})

	// No copy.
	n1.store.segments.Forget(block)
	n2.store.segments.Forget(block)
	is("a lost block", &api.CheckRequest{Repair: true}, fmt.Sprintf("left: %s: %d bytes of it are lost, starting at byte 0: no node has a good copy", file, len(content)))
	data := []byte(content)
	if _, err := n1.store.blocks.Put(ctx, 0, data); err != nil {
		t.Fatal(err)
	}
	is("and when it is back", &api.CheckRequest{Read: true})

	// A block that one replica's index has lost.
	record := n2.replicas.Root().Space().Key([]byte{'R'}, names[0][:])
	if err := n2.replicas.Host().State().DeleteRange(record, kv.After(record), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	wrong := ": volume root has a wrong index: its references to blocks differ from those of the files, snapshots and transactions, according to n2 (host); the replicas on other nodes are correct"
	is("a wrong index", &api.CheckRequest{}, "left"+wrong)
	is("a wrong index, to be rebuilt", &api.CheckRequest{Repair: true}, "mended"+wrong+"; it has been rebuilt")
	is("and afterwards", &api.CheckRequest{})

	// A file that is said to have two names, on one node and on both.
	key := n1.replicas.Root().Space().Key([]byte{'i'}, []byte{0, 0, 0, 0, 0, 0, 0, byte(ino)})
	for i, n := range []*Node{n2, n1} {
		db := n.replicas.Host().State()
		v, c, err := db.Get(key)
		if err != nil {
			t.Fatal(err)
		}
		var rec map[int]any
		if err := wire.Unmarshal(v, &rec); err != nil {
			t.Fatal(err)
		}
		c.Close()
		rec[1].(map[any]any)[uint64(3)] = 2 // Attr.Nlink
		if err := db.Set(key, wire.MustMarshal(rec), pebble.NoSync); err != nil {
			t.Fatal(err)
		}
		want := "left: " + file + " records 2 links, but has 1"
		if i == 0 {
			want += ", according to n2 (host); the replicas on other nodes are correct"
		}
		is("a wrong number of names", &api.CheckRequest{}, want)
	}
}
