package archive

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

type space struct{}

func (space) Key(parts ...[]byte) []byte {
	return append([]byte("G"), bytes.Join(parts, nil)...)
}
func (space) Group() ids.Group { return vol.Group() }

const vol ids.Volume = 5

// world is a volume that tests change by operations.
type world struct {
	t       testing.TB
	db      *pebble.DB
	m       meta.Machine
	index   uint64
	seq     uint64
	session ids.Session
	blocks  map[ids.BlockName][]byte
	fetched int // blocks that were read
	fail    error
	reads   func() int // if set, each look first gets a view that fails after so many
}

func newWorld(t testing.TB) *world {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: quiet{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	w := &world{t: t, db: db, blocks: map[ids.BlockName][]byte{}}
	w.session = w.apply(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	return w
}

type quiet struct{}

func (quiet) Infof(string, ...any)  {}
func (quiet) Errorf(string, ...any) {}
func (quiet) Fatalf(f string, a ...any) {
	panic(fmt.Sprintf(f, a...))
}

func (w *world) apply(c meta.Command) *meta.Results {
	w.t.Helper()
	c.Rules = meta.Rules
	w.index++
	b := w.db.NewIndexedBatch()
	res := w.m.ApplyTo(b, space{}, w.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil {
		w.t.Fatal(err)
	}
	if res.Err != 0 {
		w.t.Fatalf("refused: %s", res.Why)
	}
	return res
}

// try does an operation, which may be refused.
func (w *world) try(op meta.Op) meta.Result {
	w.t.Helper()
	w.seq++
	if op.Time == 0 {
		op.Time = int64(w.seq)*1e9 + 123456789
	}
	return w.apply(meta.Command{Session: w.session, Seq: w.seq, Acked: w.seq, Ops: []meta.Op{op}}).Ops[0]
}

func (w *world) op(op meta.Op) ids.Inode {
	w.t.Helper()
	r := w.try(op)
	if r.Err != 0 {
		w.t.Fatalf("%+v: %s", op, r.Why)
	}
	return r.Ino
}

func (w *world) view() meta.View { return meta.NewView(w.db, space{}) }

func (w *world) snapshot(name string) meta.Snapshot {
	w.t.Helper()
	w.apply(meta.Command{Snapshot: &meta.TakeSnapshot{Name: name, Time: int64(w.index)}})
	ss, err := w.view().Snapshots()
	if err != nil {
		w.t.Fatal(err)
	}
	return ss[len(ss)-1]
}

func (w *world) drop(name string) {
	for w.apply(meta.Command{DropSnapshot: name}).More {
	}
}

// block returns an extent with content that nothing else has.
func (w *world) block(off uint64, size int) meta.Extent {
	name := ids.BlockName{byte(len(w.blocks)), byte(len(w.blocks) >> 8), 1}
	b := make([]byte, size+7)
	rand.NewChaCha8([32]byte(name)).Read(b)
	w.blocks[name] = b
	return meta.Extent{Off: off, Len: uint32(size), Block: &name, From: 7}
}

func (w *world) Borrow(_ context.Context, n ids.BlockName, _ bool) ([]byte, func(), error) {
	w.fetched++
	return w.blocks[n], func() {}, w.fail
}

func (w *world) source() Source {
	return Source{Volume: vol, Name: "src", Blocks: w, Look: func(f func(meta.View) error) error {
		s := w.db.NewSnapshot()
		defer s.Close()
		if w.reads != nil {
			if err := f(failing(s, w.reads())); !errs.Has(err, errs.Unavailable) {
				return err
			}
		}
		return f(meta.NewView(s, space{}))
	}}
}

func (w *world) send(now meta.Snapshot, since *meta.Snapshot) []byte {
	w.t.Helper()
	var b bytes.Buffer
	if err := Send(w.t.Context(), &b, w.source(), now, since); err != nil {
		w.t.Fatal(err)
	}
	return b.Bytes()
}

// receive applies one backup to a directory.
func receive(ctx context.Context, r io.Reader, dir string) error {
	in := NewReader(r)
	h, err := in.Next()
	if err != nil {
		return err
	}
	t, err := Open(dir, anywhere)
	if err != nil {
		return err
	}
	defer t.Close()
	return t.Apply(ctx, in, h)
}

// seen is what a file is, without its number.
type seen struct {
	what   string
	same   string // the first of its names
	xattrs map[string]string
	data   []byte
	alloc  int64
}

// wanted returns the files of a snapshot by path.
func (w *world) wanted(s meta.Snapshot) map[string]seen {
	w.t.Helper()
	v, out, first := w.view().At(s), map[string]seen{}, map[ids.Inode]string{}
	must := func(err error) {
		w.t.Helper()
		if err != nil {
			w.t.Fatal(err)
		}
	}
	var walk func(ino ids.Inode, path string)
	walk = func(ino ids.Inode, path string) {
		a, err := v.GetAttr(ino)
		must(err)
		if a.Volume != 0 {
			return
		}
		if first[ino] == "" {
			first[ino] = path
		}
		f, err := describe(v, &a, path)
		must(err)
		x := seen{same: first[ino], xattrs: map[string]string{}, what: fmt.Sprintf("%o %d:%d rdev %x size %d to %q at %d", f.Mode, f.Uid, f.Gid, f.Rdev, f.Size, f.Target, f.Mtime)}
		for _, n := range f.Xattrs {
			x.xattrs[n.Name] = string(n.Value)
		}
		if f.kind() == unix.S_IFREG {
			x.data = make([]byte, f.Size)
			es, _, err := v.Extents(ino, 0, math.MaxInt, math.MaxInt)
			must(err)
			x.alloc = 4096 // for attributes
			for _, e := range es {
				b := e.Data
				if e.Block != nil {
					b = w.blocks[*e.Block][e.From:][:e.Len]
				}
				copy(x.data[e.Off:], b)
				x.alloc += int64((e.End()+4095)/4096-e.Off/4096) * 4096
			}
		}
		out[path] = x
		if f.kind() != unix.S_IFDIR {
			return
		}
		es, err := v.ReadDir(ino, "", meta.MaxListing)
		must(err)
		for _, e := range es {
			walk(e.Ino, join(path, e.Name))
		}
	}
	walk(vol.Root(), "")
	return out
}

// found returns what there is below a directory.
func found(t testing.TB, dir string) map[string]seen {
	t.Helper()
	out, first := map[string]seen{}, map[uint64]string{}
	err := filepath.WalkDir(dir, func(p string, _ os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel := strings.TrimPrefix(strings.TrimPrefix(p, dir), "/")
		var st unix.Stat_t
		if err := unix.Lstat(p, &st); err != nil {
			return err
		}
		if first[st.Ino] == "" {
			first[st.Ino] = rel
		}
		x := seen{same: first[st.Ino], xattrs: map[string]string{}}
		size, target := st.Size, ""
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFREG:
			if x.data, err = os.ReadFile(p); err != nil {
				return err
			}
			x.alloc = st.Blocks * 512
		case unix.S_IFLNK:
			size = 0
			if target, err = os.Readlink(p); err != nil {
				return err
			}
		default:
			size = 0
		}
		x.what = fmt.Sprintf("%o %d:%d rdev %x size %d to %q at %d", st.Mode, st.Uid, st.Gid, st.Rdev, size, target, st.Mtim.Nano())
		b := make([]byte, maxAttrs)
		n, err := unix.Llistxattr(p, b)
		if err != nil {
			return err
		}
		for _, name := range strings.FieldsFunc(string(b[:n]), func(r rune) bool { return r == 0 }) {
			v := make([]byte, maxAttrs)
			n, err := unix.Lgetxattr(p, name, v)
			if err != nil {
				return err
			}
			x.xattrs[name] = string(v[:n])
		}
		out[rel] = x
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// compare holds a directory against a snapshot.
func (w *world) compare(what string, s meta.Snapshot, dir string) {
	w.t.Helper()
	w.same(what, w.wanted(s), found(w.t, dir))
}

func (w *world) same(what string, want, got map[string]seen) {
	w.t.Helper()
	for _, p := range slices.Sorted(maps.Keys(want)) {
		a, b := want[p], got[p]
		if a.what != b.what || a.same != b.same || !maps.Equal(a.xattrs, b.xattrs) || !bytes.Equal(a.data, b.data) {
			w.t.Errorf("%s: %q is\n%s, as %q, with %q, %d bytes; want\n%s, as %q, with %q, the same bytes: %v", what, p, b.what, b.same, b.xattrs, len(b.data), a.what, a.same, a.xattrs, bytes.Equal(a.data, b.data))
		}
		if b.alloc > a.alloc {
			w.t.Errorf("%s: %q takes %d bytes, want %d at most: a hole is none", what, p, b.alloc, a.alloc)
		}
	}
	for p := range got {
		if _, ok := want[p]; !ok {
			w.t.Errorf("%s: there is %q, which is not in the snapshot", what, p)
		}
	}
	if w.t.Failed() {
		w.t.FailNow()
	}
}

// Names that make trouble, and few enough that they meet.
var names = []string{"a", "b", "c", "d", "-rf", "\xff\xfe no UTF-8", "a=b %25\n", Unfinished, Unfinished + "-2", strings.Repeat("long", 40), strings.Repeat("\xe9", 130)}

// change does random things to the volume.
func (w *world) change(r *rand.Rand, inos *[]ids.Inode) {
	some := func() ids.Inode {
		if r.IntN(4) == 0 {
			return vol.Root()
		}
		return (*inos)[r.IntN(len(*inos))]
	}
	kind := func(ino ids.Inode) uint32 {
		a, _ := w.view().GetAttr(ino) // of one that is gone: 0
		return a.Mode & unix.S_IFMT
	}
	name := func() string { return names[r.IntN(len(names))] }
	off := func() uint64 { return uint64(r.IntN(400 << 10)) }
	switch r.IntN(17) {
	case 16:
		if ino := some(); kind(ino) != unix.S_IFLNK {
			w.try(meta.Op{Kind: meta.OpSetXattr, Ino: ino, Name: []string{meta.AccessList, meta.DefaultList}[r.IntN(2)], Value: acl(r)})
		}
	case 0, 1, 2, 3:
		kinds := []uint32{unix.S_IFREG, unix.S_IFREG, unix.S_IFREG, unix.S_IFDIR, unix.S_IFDIR, unix.S_IFDIR, unix.S_IFLNK, unix.S_IFIFO, unix.S_IFCHR, unix.S_IFBLK, unix.S_IFSOCK}
		op := meta.Op{Kind: meta.OpCreate, Parent: some(), Name: name(), Mode: kinds[r.IntN(len(kinds))] | uint32(r.IntN(0o10000)), Uid: uint32(r.IntN(3)) * 5000000, Gid: uint32(r.IntN(3))}
		switch op.Mode & unix.S_IFMT {
		case unix.S_IFLNK:
			op.Mode, op.Target = unix.S_IFLNK|0o777, strings.Repeat("t/", 1+r.IntN(90))
		case unix.S_IFCHR, unix.S_IFBLK:
			op.Rdev = uint32(unix.Mkdev(uint32(r.IntN(300)), uint32(r.IntN(70000))))
		case unix.S_IFDIR:
			if r.IntN(10) == 0 {
				op.Volume = 77 // another one stands there
			}
		}
		if res := w.try(op); res.Err == 0 && op.Volume == 0 {
			*inos = append(*inos, res.Ino)
		}
	case 4:
		w.try(meta.Op{Kind: meta.OpUnlink, Parent: some(), Name: name()})
	case 5:
		w.try(meta.Op{Kind: meta.OpRmdir, Parent: some(), Name: name()})
	case 6, 7, 8:
		flags := []uint32{0, meta.RenameExchange, meta.RenameNoReplace}[r.IntN(3)]
		w.try(meta.Op{Kind: meta.OpRename, Parent: some(), Name: name(), ToParent: some(), ToName: name(), Flags: flags})
	case 9, 10:
		w.try(meta.Op{Kind: meta.OpLink, Ino: some(), Parent: some(), Name: name()})
	case 11:
		ino, x := some(), "trusted.%3D\xff"
		if k := kind(ino); r.IntN(2) == 0 && (k == unix.S_IFREG || k == unix.S_IFDIR) { // the kernel allows no others
			x = "user.a=b"
		}
		w.try(meta.Op{Kind: []meta.OpKind{meta.OpSetXattr, meta.OpRemoveXattr}[r.IntN(2)], Ino: ino, Name: x, Value: []byte(strings.Repeat("\x00v\n", r.IntN(40)))})
	case 12:
		ino, mask := some(), uint32(meta.SetUid|meta.SetMtime)
		if kind(ino) != unix.S_IFLNK {
			mask |= meta.SetMode
		}
		w.try(meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: mask, Mode: uint32(r.IntN(0o10000)), Uid: uint32(r.IntN(3)), Mtime: r.Int64N(4e18) - 1e18})
	case 13:
		w.try(meta.Op{Kind: meta.OpSetAttr, Ino: some(), Mask: meta.SetSize, Size: off()})
	case 14:
		w.try(meta.Op{Kind: meta.OpPunch, Ino: some(), Off: off(), Len: 1 + off()})
	case 15:
		op := meta.Op{Kind: meta.OpWrite, Ino: some()}
		for range 1 + r.IntN(3) {
			e := w.block(off(), 1+r.IntN(100<<10))
			if r.IntN(2) == 0 {
				e = meta.Extent{Off: e.Off, Len: uint32(1 + r.IntN(20000))}
				e.Data = bytes.Repeat([]byte{byte(w.seq) | 1}, int(e.Len))
			}
			op.Extents = append(op.Extents, e)
		}
		w.try(op)
	}
}

// acl returns an ACL with a named user, a named group and random permissions.
func acl(r *rand.Rand) []byte {
	const nobody = math.MaxUint32
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][2]uint32{{1, nobody}, {2, 1234}, {4, nobody}, {8, 3000000}, {16, nobody}, {32, nobody}} {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, e[0]|r.Uint32N(8)<<16), e[1])
	}
	return b
}

// plain has what root alone may make, and a file system that keeps it.
func plain(t testing.TB) string {
	testenv.Root(t, "owners and devices")
	return t.TempDir()
}

// Whatever is done to a volume: a whole backup and those of what has changed make it again, step by
// step; and a step back gives what was there before, or is refused if another volume is in its way.
func TestBackupsAgainstSnapshots(t *testing.T) {
	for seed := range uint64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			dir := plain(t)
			r := rand.New(rand.NewPCG(seed, 1))
			w := newWorld(t)
			inos := []ids.Inode{vol.Root()}
			var at meta.Snapshot // as the directory is
			for round := range 12 {
				for range r.IntN(60) {
					w.change(r, &inos)
				}
				if r.IntN(3) == 0 {
					w.snapshot(fmt.Sprint("between", round))
				}
				s := w.snapshot(fmt.Sprint(round))
				if round == 0 {
					if err := receive(t.Context(), bytes.NewReader(w.send(s, nil)), dir); err != nil {
						t.Fatal(err)
					}
					w.compare("whole", s, dir)
					at = s
					continue
				}
				if r.IntN(3) == 0 && round > 1 {
					w.drop(fmt.Sprint(round))
					continue
				}
				path, differs, err := Differ(t.Context(), w.source(), at, s)
				if err != nil {
					t.Fatal(err)
				}
				if is := !equal(w.wanted(at), w.wanted(s)); is != differs {
					t.Fatalf("round %d: differs %v (%q), want %v", round, differs, path, is)
				}
				steps := []meta.Snapshot{s}
				if r.IntN(3) == 0 {
					if !w.blocked(s, at, vol.Root()) {
						steps = []meta.Snapshot{s, at, s}
					} else if err := Send(t.Context(), io.Discard, w.source(), at, &s); err == nil || !strings.Contains(err.Error(), "another volume is mounted there") {
						t.Fatalf("round %d, back over another volume: %v", round, err)
					}
				}
				for _, to := range steps {
					if err := receive(t.Context(), bytes.NewReader(w.send(to, &at)), dir); err != nil {
						t.Fatalf("round %d, from %s to %s: %v", round, at.Name, to.Name, err)
					}
					w.compare(fmt.Sprintf("round %d, from %s to %s", round, at.Name, to.Name), to, dir)
					if at.ID < to.ID && r.IntN(2) == 0 && len(steps) == 1 {
						w.drop(at.Name)
					}
					at = to
				}
			}
		})
	}
}

// blocked reports whether a volume below dir has no place in the earlier snapshot: its directory was not
// there, or its name was that of something else.
func (w *world) blocked(late, early meta.Snapshot, dir ids.Inode) bool {
	now, then := w.view().At(late), w.view().At(early)
	es, err := now.ReadDir(dir, "", meta.MaxListing)
	if err != nil {
		w.t.Fatal(err)
	}
	return slices.ContainsFunc(es, func(e meta.Dirent) bool {
		if a, _ := now.GetAttr(e.Ino); a.Volume == 0 {
			return e.Mode == unix.S_IFDIR && w.blocked(late, early, e.Ino)
		}
		if _, err := then.GetAttr(dir); err != nil {
			return true
		}
		a, was, _ := named(then, dir, e.Name)
		return was && a.Volume == 0
	})
}

// equal reports whether nothing differs but times of directories.
func equal(a, b map[string]seen) bool {
	return maps.EqualFunc(a, b, func(x, y seen) bool {
		if strings.HasPrefix(x.what, "4") { // S_IFDIR
			x.what, _, _ = strings.Cut(x.what, " at ")
			y.what, _, _ = strings.Cut(y.what, " at ")
		}
		return x.what == y.what && x.same == y.same && maps.Equal(x.xattrs, y.xattrs) && bytes.Equal(x.data, y.data)
	})
}
