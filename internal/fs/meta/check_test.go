package meta

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// flaws returns what Check finds with so many inodes in memory.
func flaws(t fataler, v View, atOnce int) (out []string) {
	t.Helper()
	found := func(f Flaw) { out = append(out, fmt.Sprintf("%d %s", f.Ino, f.What)) }
	if err := func() (err error) {
		defer kv.Catch(&err)
		newChecker(v, atOnce, found, func(int) bool { return true }).run()
		return nil
	}(); err != nil {
		t.Fatalf("check: %v", err)
	}
	slices.Sort(out)
	return out
}

// flawless: the machine makes nothing that Check complains of.
func flawless(t fataler, v View) {
	t.Helper()
	for _, n := range []int{1, 3, 1000} {
		if f := flaws(t, v, n); len(f) > 0 {
			t.Fatalf("with %d inodes at once Check finds: %s", n, strings.Join(f, "; "))
		}
	}
}

// TestCheck plants what Check is to find, one thing at a time.
func TestCheck(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	made := func(op Op) ids.Inode {
		t.Helper()
		return r.must(op).Ino
	}
	dir := made(Op{Kind: OpCreate, Parent: 1, Name: "dir", Mode: sIFDIR | 0o755})
	sub := made(Op{Kind: OpCreate, Parent: dir, Name: "sub", Mode: sIFDIR | 0o755})
	file := made(Op{Kind: OpCreate, Parent: sub, Name: "file", Mode: sIFREG | 0o644})
	link := made(Op{Kind: OpCreate, Parent: dir, Name: "link", Mode: sIFLNK, Target: "sub/file"})
	tmp := made(Op{Kind: OpCreate, Parent: 1, Mode: sIFREG | 0o600, Flags: CreateTmpfile})
	made(Op{Kind: OpWrite, Ino: file, Extents: []Extent{{Off: 0, Len: 3, Data: []byte("abc")}, {Off: 10, Len: 20, Block: blockName(1)}}})
	made(Op{Kind: OpSetXattr, Ino: file, Name: "user.a", Value: []byte("b")})
	flawless(t, r.view())

	s := newStore(r.db, r.db, space)
	none := ids.Inode(999)
	entry := func(to ids.Inode, mode uint32) []byte {
		b := r.db.NewIndexedBatch()
		defer b.Close()
		x := &txn{store: newStore(b, b, space), index: 1, nodes: map[ids.Inode]*node{}}
		x.setEntry(1, "tmp", to, mode)
		v, _ := x.store.Get(x.store.named(tagEntry, 1, "tmp"))
		return v
	}
	change := func(ino ids.Inode, f func(*inode)) (key, value []byte) {
		n, _ := s.inode(ino)
		f(&n)
		return s.Key(tagInode, uint64(ino)), wire.MustMarshal(n)
	}
	extent := func(off uint64, e Extent) (key, value []byte) {
		return s.Key(tagExtent, uint64(file), off), wire.MustMarshal(e)
	}
	for _, c := range []struct {
		what string
		do   func() (key, value []byte) // value nil: the key goes
		want string                     // part of a flaw
	}{
		{"links", func() ([]byte, []byte) { return change(file, func(n *inode) { n.Attr.Nlink = 2 }) }, fmt.Sprintf("%d records 2 links, but has 1", file)},
		{"a directory's size", func() ([]byte, []byte) { return change(dir, func(n *inode) { n.Attr.Size = 7 }) }, fmt.Sprintf("%d records 7 entries, but has 2", dir)},
		{"a directory's links", func() ([]byte, []byte) { return change(dir, func(n *inode) { n.Attr.Nlink = 5 }) }, fmt.Sprintf("%d records 3 subdirectories, but has 1", dir)},
		{"parent", func() ([]byte, []byte) { return change(sub, func(n *inode) { n.Attr.Parent = 1 }) }, fmt.Sprintf("%d is in directory %d, but records 1 as its parent", sub, dir)},
		{"a directory without a name", func() ([]byte, []byte) { return s.named(tagEntry, 1, "dir"), nil }, fmt.Sprintf("%d is a directory with 0 names", dir)},
		{"size", func() ([]byte, []byte) { return change(file, func(n *inode) { n.Attr.Size = 12 }) }, fmt.Sprintf("%d has content up to byte 30, but its size is 12", file)},
		{"alloc", func() ([]byte, []byte) { return change(file, func(n *inode) { n.Attr.Alloc = 99 }) }, fmt.Sprintf("%d records 99 bytes of content, but has 23", file)},
		{"alloc of a file without content", func() ([]byte, []byte) { return change(tmp, func(n *inode) { n.Attr.Alloc = 5 }) }, fmt.Sprintf("%d records 5 bytes of content, but has none", tmp)},
		{"overlap", func() ([]byte, []byte) { return extent(2, Extent{Off: 2, Len: 1, Data: []byte("x")}) }, fmt.Sprintf("%d has overlapping extents at byte 2", file)},
		{"a hole", func() ([]byte, []byte) { return extent(5, Extent{Off: 5, Len: 1}) }, fmt.Sprintf("%d has a hole at byte 5", file)},
		{"an extent that is none", func() ([]byte, []byte) { return s.Key(tagExtent, uint64(file), 5), []byte{1} }, fmt.Sprintf("%d has an extent that cannot be read", file)},
		{"an extent that makes no sense", func() ([]byte, []byte) { return extent(5, Extent{Off: 5, Len: 3, Data: []byte("x")}) }, "has an invalid extent"},
		{"content of nothing", func() ([]byte, []byte) {
			return s.Key(tagExtent, uint64(none), 0), wire.MustMarshal(Extent{Len: 1, Data: []byte("x")})
		}, "999 does not exist, but its content"},
		{"attributes of nothing", func() ([]byte, []byte) { return s.named(tagXattr, none, "user.x"), []byte("1") }, "999 does not exist, but its extended attributes"},
		{"extended attributes", func() ([]byte, []byte) { return s.named(tagXattr, file, "user.a"), nil }, fmt.Sprintf("%d records 1 extended attributes, but has 0", file)},
		{"an entry without inode", func() ([]byte, []byte) { return s.Key(tagInode, uint64(file)), nil }, fmt.Sprintf("%d has an entry \"file\", which does not exist", sub)},
		{"an inode without entry", func() ([]byte, []byte) { return s.named(tagEntry, sub, "file"), nil }, fmt.Sprintf("%d records 1 links, but has 0", file)},
		{"an entry of nothing", func() ([]byte, []byte) { return s.named(tagEntry, none, "x"), entry(file, sIFREG) }, "999 does not exist, but has entries"},
		{"an entry's type", func() ([]byte, []byte) { return s.named(tagEntry, sub, "file"), entry(file, sIFLNK) }, fmt.Sprintf("%d records that \"file\" is of type", sub)},
		{"an entry that is none", func() ([]byte, []byte) { return s.named(tagEntry, sub, "file"), []byte{1} }, fmt.Sprintf("%d has an entry \"file\" that cannot be read", sub)},
		{"an orphan", func() ([]byte, []byte) { return s.Key(tagKeeper, uint64(tmp), uint64(r.session)), nil }, fmt.Sprintf("%d has no name, and no program has it open", tmp)},
		{"an orphan of a session that is over", func() ([]byte, []byte) { return s.Key(tagSession, uint64(r.session)), nil }, fmt.Sprintf("%d has no name, and no program has it open", tmp)},
		{"a link's target", func() ([]byte, []byte) { return change(link, func(n *inode) { n.Target = "x" }) }, fmt.Sprintf("%d is a symbolic link of size 8, but its target has 1 bytes", link)},
		{"an inode that is none", func() ([]byte, []byte) { return s.Key(tagInode, uint64(file)), []byte{1} }, fmt.Sprintf("%d has attributes that cannot be read", file)},
		{"an inode that is another", func() ([]byte, []byte) { return change(file, func(n *inode) { n.Attr.Ino = 77 }) }, fmt.Sprintf("%d records its inode number as 77", file)},
		{"number of files", func() ([]byte, []byte) {
			n := s.counters()
			n.Inodes++
			return s.Key(tagCounters), wire.MustMarshal(n)
		}, "0 records 7 files and directories, but has 6"},
		{"bytes", func() ([]byte, []byte) {
			n := s.counters()
			n.Bytes = 1
			return s.Key(tagCounters), wire.MustMarshal(n)
		}, "0 records 1 bytes of content, but has 23"},
		{"the next number", func() ([]byte, []byte) {
			n := s.counters()
			n.Next = 3
			return s.Key(tagCounters), wire.MustMarshal(n)
		}, "0 would assign inode number 3 next"},
	} {
		t.Run(c.what, func(t *testing.T) {
			key, value := c.do()
			b := r.db.NewIndexedBatch()
			defer b.Close()
			if value == nil {
				b.Delete(key, nil)
			} else {
				b.Set(key, value, nil)
			}
			for _, n := range []int{1, 2, 1000} {
				got := flaws(t, NewView(b, space), n)
				if !slices.ContainsFunc(got, func(f string) bool { return strings.Contains(f, c.want) }) || len(got) > 5 {
					t.Errorf("%d at once: want %q, got\n%s", n, c.want, strings.Join(got, "\n"))
				}
			}
		})
	}

	t.Run("a circle", func(t *testing.T) { // sub and a directory in it, and no way there from the root
		low := made(Op{Kind: OpCreate, Parent: sub, Name: "low", Mode: sIFDIR | 0o755})
		b := r.db.NewIndexedBatch()
		defer b.Close()
		x := &txn{store: newStore(b, b, space), index: 1, nodes: map[ids.Inode]*node{}}
		x.setEntry(low, "sub", sub, sIFDIR)
		x.delete(x.store.named(tagEntry, dir, "sub"))
		for ino, f := range map[ids.Inode]func(*inode){
			sub: func(n *inode) { n.Attr.Parent = low },
			low: func(n *inode) { n.Attr.Size, n.Attr.Nlink = 1, 3 },
			dir: func(n *inode) { n.Attr.Size, n.Attr.Nlink = 1, 2 },
		} {
			key, value := change(ino, f)
			b.Set(key, value, nil)
		}
		want := []string{fmt.Sprintf("%d is its own ancestor and is unreachable", sub), fmt.Sprintf("%d is its own ancestor and is unreachable", low)}
		if got := flaws(t, NewView(b, space), 2); !slices.Equal(got, want) {
			t.Errorf("%q", got)
		}
	})

	t.Run("paths", func(t *testing.T) {
		at, err := r.view().Paths([]ids.Inode{1, sub, file, tmp, link})
		want := map[ids.Inode]string{1: "", sub: "dir/sub", file: "dir/sub/file", link: "dir/link"}
		if err != nil || fmt.Sprint(at) != fmt.Sprint(want) {
			t.Errorf("%v, %v", at, err)
		}
	})
}

// TestCheckSnapshot: a snapshot is checked as it was, and what was planted later is not its.
func TestCheckSnapshot(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	file := r.must(Op{Kind: OpCreate, Parent: 1, Name: "file", Mode: sIFREG | 0o644}).Ino
	snap := r.snapshot("s")
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "file", Ino: file})
	other := r.must(Op{Kind: OpCreate, Parent: 1, Name: "other", Mode: unix.S_IFIFO | 0o644}).Ino
	flawless(t, r.view().At(snap))
	s := newStore(r.db, r.db, space)
	if err := r.db.Delete(s.Key(tagInode, uint64(other)), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	flawless(t, r.view().At(snap))
	if err := r.db.Set(s.kept(snap.ID, s.Key(tagInode, uint64(file))), nil, pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if got := flaws(t, r.view().At(snap), 10); len(got) != 1 || !strings.Contains(got[0], `1 has an entry "file", which does not exist`) {
		t.Fatalf("%q", got)
	}
}

// BenchmarkCheck says how long a million files take, by some in directories of a thousand.
func BenchmarkCheck(b *testing.B) {
	r := newReplica(b)
	defer r.close()
	const dirs, each = 100, 1000
	for d := range dirs {
		dir := r.must(Op{Kind: OpCreate, Parent: 1, Name: fmt.Sprint(d), Mode: sIFDIR | 0o755}).Ino
		var files, writes []Op
		for f := range each {
			files = append(files, Op{Kind: OpCreate, Parent: dir, Name: fmt.Sprintf("file-%d", f), Mode: sIFREG | 0o644})
		}
		for f, o := range r.ops(r.session, files...).Ops {
			writes = append(writes, Op{Kind: OpWrite, Ino: o.Ino, Extents: []Extent{{Len: 4000, Block: blockName(byte(f))}}})
		}
		r.ops(r.session, writes...)
		r.log = nil
	}
	for b.Loop() {
		if f := flaws(b, r.view(), checkAtOnce); len(f) > 0 {
			b.Fatal(f[:1])
		}
	}
	b.ReportMetric(b.Elapsed().Seconds()/float64(b.N)*1e6/(dirs*each), "s/million")
}
