package archive

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

var update = flag.Bool("update", false, "write the golden files anew")

// story makes a volume with something of every kind, and changes it in every way.
func story(w *world) (one, two meta.Snapshot) {
	root := vol.Root()
	create := func(dir ids.Inode, name string, mode uint32, target string) ids.Inode {
		return w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Mode: mode, Target: target, Uid: 1000, Gid: 3000000, Rdev: uint32(unix.Mkdev(7, 70000)) * b2u(mode&unix.S_IFMT == unix.S_IFCHR)})
	}
	write := func(ino ids.Inode, off uint64, text string) {
		w.op(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Off: off, Len: uint32(len(text)), Data: []byte(text)}}})
	}
	home := create(root, "home", unix.S_IFDIR|0o1777, "")
	file := create(home, "file", unix.S_IFREG|0o4755, "")
	write(file, 0, strings.Repeat("first ", 100))
	write(file, 600, strings.Repeat("second ", 100))
	w.op(meta.Op{Kind: meta.OpLink, Ino: file, Parent: root, Name: "same"})
	w.op(meta.Op{Kind: meta.OpSetXattr, Ino: file, Name: "user.a=b%", Value: []byte("\x00\n")})
	holes := create(root, "holes \xff", unix.S_IFREG|0o600, "")
	w.op(meta.Op{Kind: meta.OpWrite, Ino: holes, Extents: []meta.Extent{w.block(1<<20, 1000)}})
	w.op(meta.Op{Kind: meta.OpSetAttr, Ino: holes, Mask: meta.SetSize, Size: 3 << 20})
	w.op(meta.Op{Kind: meta.OpSetAttr, Ino: holes, Mask: meta.SetMtime | meta.SetAtime, Mtime: 1500000001, Atime: 5e9})
	create(root, "empty", unix.S_IFREG|0o644, "")
	long := create(home, strings.Repeat("n", 250), unix.S_IFDIR|0o700, "")
	create(long, "link", unix.S_IFLNK|0o777, strings.Repeat("/t", 100))
	create(root, "fifo", unix.S_IFIFO|0o644, "")
	create(root, "device", unix.S_IFCHR|0o644, "")
	create(root, "socket", unix.S_IFSOCK|0o644, "")
	w.op(meta.Op{Kind: meta.OpCreate, Parent: root, Name: "other", Mode: unix.S_IFDIR | 0o755, Volume: 7})
	one = w.snapshot("one")

	w.op(meta.Op{Kind: meta.OpRename, Parent: root, Name: "home", ToParent: root, ToName: "moved"})
	w.op(meta.Op{Kind: meta.OpRename, Parent: home, Name: "file", ToParent: long, ToName: "file"})
	write(file, 700, "SECOND")
	w.op(meta.Op{Kind: meta.OpPunch, Ino: holes, Off: 1<<20 + 500, Len: 100})
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: root, Name: "fifo"})
	create(root, "fifo", unix.S_IFDIR|0o755, "")
	create(root, "new", unix.S_IFREG|0o644, "")
	return one, w.snapshot("two")
}

func b2u(b bool) uint32 {
	if b {
		return 1
	}
	return 0
}

// The bytes of the format: what one release has written all later ones read.
func TestFormatIsGolden(t *testing.T) {
	w := newWorld(t)
	one, two := story(w)
	for name, b := range map[string][]byte{"whole.2": w.send(one, nil), "changes.2": w.send(two, &one)} {
		file := filepath.Join("testdata", name+".backup")
		if *update {
			if err := os.WriteFile(file, b, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if have, err := os.ReadFile(file); err != nil || !bytes.Equal(have, b) {
			t.Errorf("%s is not what is written now: %v", file, err)
		}
	}
	for _, chain := range [][]string{{"whole.1", "changes.1"}, {"whole.1", "changes.2"}, {"whole.2", "changes.2"}} {
		dir := plain(t)
		for i, name := range chain {
			f, err := os.Open(filepath.Join("testdata", name+".backup"))
			if err != nil {
				t.Fatal(err)
			}
			if err := receive(t.Context(), f, dir); err != nil {
				t.Fatal(err)
			}
			f.Close()
			w.compare(name, []meta.Snapshot{one, two}[i], dir)
		}
	}
}

// sumAt is where the note with the checksum begins: what comes after it says nothing new.
func sumAt(t *testing.T, b []byte) int {
	i := bytes.LastIndex(b, []byte(magic+"\x00"))
	if i <= 0 {
		t.Fatal("it has no end")
	}
	return i
}

// Whatever is missing of a backup or has been changed in it: it is refused, says that, and of a whole one
// nothing is left.
func TestDamage(t *testing.T) {
	w := newWorld(t)
	one, two := story(w)
	whole, changes := w.send(one, nil), w.send(two, &one)
	dir := plain(t)
	refused := func(what string, err error, words string) {
		t.Helper()
		if !errs.Has(err, errs.Corrupt) && !errs.Has(err, errs.Invalid) || !strings.Contains(err.Error(), words) || !strings.Contains(err.Error(), "\ntry: ") {
			t.Fatalf("%s: %v", what, err)
		}
	}
	bad := func(what string, b []byte, words string) {
		t.Helper()
		in := NewReader(bytes.NewReader(b))
		h, err := in.Next()
		if err == nil {
			to, oerr := Open(dir, anywhere)
			if oerr != nil {
				t.Fatal(oerr)
			}
			err = to.Apply(t.Context(), in, h)
			if err := errors.Join(to.Clear(), to.Close()); err != nil {
				t.Fatal(err)
			}
		}
		refused(what, err, words)
		if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
			t.Fatalf("%s leaves %v, %v", what, left, err)
		}
	}
	r := rand.New(rand.NewPCG(1, 1))
	for i := 0; i <= sumAt(t, whole); i += unit {
		bad("cut", whole[:i+1+r.IntN(unit)], "ends too early")
	}
	for i := 1; i <= sumAt(t, changes); i += 100 {
		in := NewReader(bytes.NewReader(changes[:i]))
		_, err := in.Next()
		if err == nil {
			err = in.Skip()
		}
		refused("cut", err, "ends too early")
	}
	for range 100 {
		b := slices.Clone(whole)
		b[r.IntN(sumAt(t, b))] ^= 1 << r.IntN(8)
		bad("a bit", b, "backup")
	}
	var zipped bytes.Buffer
	z := gzip.NewWriter(&zipped)
	z.Write(whole)
	z.Close()
	bad("nothing", nil, "the input is empty")
	bad("text", []byte("no such volume\n"), "not a volume backup")
	bad("compressed", zipped.Bytes(), "zcat")

	// Several in a row are read one after the other; what comes behind them is noticed.
	in := NewReader(bytes.NewReader(slices.Concat(whole, make([]byte, 10240), changes, []byte("more"))))
	for _, s := range []meta.Snapshot{one, two} {
		if h, err := in.Next(); err != nil || h.Snapshot.Name != s.Name || in.Skip() != nil {
			t.Fatalf("%+v, %v", h, err)
		}
	}
	if _, err := in.Next(); !errs.Has(err, errs.Invalid) {
		t.Errorf("behind them: %v", err)
	}
}

// A newer format is refused by its number.
func TestNewerFormat(t *testing.T) {
	var b bytes.Buffer
	w := newWriter(&b)
	w.note(note{Head: &Head{Version: version + 1}})
	if _, err := NewReader(&b).Next(); !errs.Has(err, errs.NotSupported) {
		t.Errorf("%v", err)
	}
}

// Of a large file only what has changed is read and sent; and its holes stay, but for the smallest if there are more
// than either end keeps in memory.
func TestLargeFiles(t *testing.T) {
	w := newWorld(t)
	large := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "large", Mode: unix.S_IFREG | 0o644})
	for i := range uint64(40) {
		w.op(meta.Op{Kind: meta.OpWrite, Ino: large, Extents: []meta.Extent{w.block(i<<38, 1<<20-7)}})
	}
	one := w.snapshot("one")
	w.op(meta.Op{Kind: meta.OpWrite, Ino: large, Extents: []meta.Extent{w.block(7<<38+5000, 100)}})
	two := w.snapshot("two")
	if b := w.send(two, &one); w.fetched != 1 || len(b) > 20*unit {
		t.Errorf("%d blocks were read, %d bytes sent", w.fetched, len(b))
	}

	dir := plain(t)
	pr, pw := io.Pipe()
	go func() { pw.CloseWithError(Send(t.Context(), pw, w.source(), one, nil)) }()
	if err := receive(t.Context(), pr, dir); err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if err := unix.Stat(filepath.Join(dir, "large"), &st); err != nil || st.Size != 39<<38+1<<20-7 || st.Blocks > 41<<11 {
		t.Errorf("%d bytes of %d, %v", st.Blocks*512, st.Size, err)
	}

	op := meta.Op{Kind: meta.OpWrite, Ino: large}
	for i := range uint64(10) { // holes of 9, 99, 999, 9999, 9, ...
		off := i/4*20000 + []uint64{0, 10, 110, 1110}[i%4]
		op.Extents = append(op.Extents, meta.Extent{Off: off, Len: 1, Data: []byte{1}})
	}
	w.op(meta.Op{Kind: meta.OpSetAttr, Ino: large, Mask: meta.SetSize})
	w.op(op)
	c := cursor{ino: large, s: &sender{ctx: t.Context(), src: w.source(), now: w.snapshot("three")}}
	for most, want := range map[int][]part{
		100: {{0, 512}, {1024, 512}, {19968, 512}, {20992, 512}, {39936, 75}},
		4:   {{0, 1536}, {19968, 1536}, {39936, 75}},
		2:   {{0, 40011}},
	} {
		if got, err := c.parts(40011, most); err != nil || !slices.Equal(got, want) {
			t.Errorf("%d parts at most: %v, %v", most, got, err)
		}
	}
}

// What was removed and made again is as it was: so is a volume that was put back.
func TestMadeAgainIsTheSame(t *testing.T) {
	w := newWorld(t)
	make := func(cut uint64) ids.Inode {
		dir := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "d", Mode: unix.S_IFDIR | 0o755})
		f := w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "f", Mode: unix.S_IFREG | 0o644})
		w.op(meta.Op{Kind: meta.OpLink, Ino: f, Parent: vol.Root(), Name: "same"})
		text := []byte(strings.Repeat("text", 100))
		w.op(meta.Op{Kind: meta.OpWrite, Ino: f, Extents: []meta.Extent{{Len: uint32(cut), Data: text[:cut]}, {Off: cut, Len: uint32(400 - cut), Data: text[cut:]}}})
		w.op(meta.Op{Kind: meta.OpSetAttr, Ino: f, Mask: meta.SetMtime, Mtime: 1e18})
		return f
	}
	make(100)
	one := w.snapshot("one")
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: vol.Root(), Name: "same"})
	w.op(meta.Op{Kind: meta.OpRename, Parent: vol.Root(), Name: "d", ToParent: vol.Root(), ToName: "gone"})
	f := make(200)
	dir, err := w.view().Lookup(vol.Root(), "gone")
	if err != nil {
		t.Fatal(err)
	}
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: dir.Ino, Name: "f"})
	w.op(meta.Op{Kind: meta.OpRmdir, Parent: vol.Root(), Name: "gone"})
	if path, differs, err := Differ(t.Context(), w.source(), one, w.snapshot("two")); err != nil || differs {
		t.Errorf("%q differs: %v, %v", path, differs, err)
	}
	w.op(meta.Op{Kind: meta.OpWrite, Ino: f, Extents: []meta.Extent{{Off: 399, Len: 1, Data: []byte("T")}}})
	w.op(meta.Op{Kind: meta.OpSetAttr, Ino: f, Mask: meta.SetMtime, Mtime: 1e18})
	if path, differs, err := Differ(t.Context(), w.source(), one, w.snapshot("three")); err != nil || !differs || path != "d/f" {
		t.Errorf("one byte: %q %v, %v", path, differs, err)
	}
}

// What cannot be read, or written, ends the backup; and it is not whole then.
func TestSendFails(t *testing.T) {
	w := newWorld(t)
	one, two := story(w)
	w.fail = errs.Unavailable.Err()
	var b bytes.Buffer
	if err := Send(t.Context(), &b, w.source(), one, nil); !errs.Has(err, errs.Unavailable) {
		t.Errorf("without a block: %v", err)
	}
	in := NewReader(&b)
	if _, err := in.Next(); err != nil || !errs.Has(in.Skip(), errs.Corrupt) {
		t.Errorf("it is taken for a whole one: %v", err)
	}
	w.fail = nil
	r, closed := io.Pipe()
	r.Close()
	if err := Send(t.Context(), closed, w.source(), one, nil); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("nobody reads: %v", err)
	}
	w.drop("one")
	for _, since := range []*meta.Snapshot{nil, &two} {
		if err := Send(t.Context(), io.Discard, w.source(), one, since); !errs.Has(err, errs.NotFound) {
			t.Errorf("the snapshot is gone: %v", err)
		}
	}
}

// A file whose content is lost is named, in a whole backup and in one of what has changed; without it the backup is made.
func TestLostFileIsNamed(t *testing.T) {
	w := newWorld(t)
	dir := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "dir", Mode: unix.S_IFDIR | 0o755})
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "lost", Mode: unix.S_IFREG | 0o644})
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Extents: []meta.Extent{w.block(0, 1000)}})
	one := w.snapshot("one")
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Extents: []meta.Extent{w.block(1000, 1000)}})
	two := w.snapshot("two")
	w.fail = errs.IO.Err()
	for _, since := range []*meta.Snapshot{nil, &one} {
		err := Send(t.Context(), io.Discard, w.source(), two, since)
		if !errs.Has(err, errs.IO) || !strings.HasPrefix(err.Error(), `read "dir/lost": input/output error`) || !strings.Contains(err.Error(), "try: sudo unum fsck") {
			t.Errorf("since %v: %v", since, err)
		}
	}
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: dir, Name: "lost"})
	w.send(w.snapshot("three"), &one)
}

// A snapshot that is deleted while it is read ends the backup, whenever that is.
func TestSnapshotGoesMeanwhile(t *testing.T) {
	for _, gone := range []string{"one", "two"} {
		for at := 1; ; at++ {
			w := newWorld(t)
			one, two := story(w)
			src, looks := w.source(), 0
			look := src.Look
			src.Look = func(f func(meta.View) error) error {
				if looks++; looks == at {
					w.drop(gone)
				}
				return look(f)
			}
			err := Send(t.Context(), io.Discard, src, two, &one)
			if looks < at {
				if err != nil || at < 10 {
					t.Errorf("after %d looks: %v", looks, err)
				}
				break
			}
			if !errs.Has(err, errs.NotFound) {
				t.Errorf("without %s from look %d on: %v", gone, at, err)
			}
		}
	}
}

// Two cannot receive at the same time; and what was cut off is known.
func TestOneAtATime(t *testing.T) {
	dir := t.TempDir()
	a, err := Open(dir, anywhere)
	if err != nil {
		t.Fatal(err)
	}
	if a.Cut() || a.begin() != nil {
		t.Fatal("it cannot begin")
	}
	if _, err := Open(dir, anywhere); !errs.Has(err, errs.Busy) {
		t.Errorf("a second one: %v", err)
	}
	a.Close()
	b, err := Open(dir, anywhere)
	if err != nil || !b.Cut() {
		t.Fatalf("after the first was cut off: %v", err)
	}
	if err := errors.Join(b.Clear(), b.Close()); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("there is %v, %v", left, err)
	}
}

func FuzzReader(f *testing.F) {
	w := newWorld(f)
	one, two := story(w)
	f.Add(w.send(one, nil))
	f.Add(w.send(two, &one))
	f.Fuzz(func(t *testing.T, b []byte) {
		in := NewReader(bytes.NewReader(b))
		for {
			if _, err := in.Next(); err != nil {
				return
			}
			for in.open {
				it, err := in.next()
				if err != nil {
					return
				}
				if it.file != nil {
					if _, err := newWriter(io.Discard).file(it.file, it.parts); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	})
}

// A backup continues when compaction has moved the bytes of extents that it has read already.
func TestRelocatedMeanwhile(t *testing.T) {
	w := newWorld(t)
	f := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "f", Mode: unix.S_IFREG | 0o644})
	old := w.block(0, 1000)
	w.op(meta.Op{Kind: meta.OpWrite, Ino: f, Extents: []meta.Extent{old}})
	s := w.snapshot("one")
	want, src := w.send(s, nil), w.source()
	src.Blocks = borrower(func(n ids.BlockName) ([]byte, error) {
		if n != *old.Block {
			return w.blocks[*old.Block][old.From:], nil
		}
		w.apply(meta.Command{Relocate: &meta.Relocate{Moves: []meta.Move{{Ino: f, Old: old, To: ids.BlockName{9}}}}})
		return nil, errs.IO.Err()
	})
	var got bytes.Buffer
	if err := Send(t.Context(), &got, src, s, nil); err != nil || !bytes.Equal(got.Bytes(), want) {
		t.Errorf("the backup differs: %v", err)
	}
}

type borrower func(ids.BlockName) ([]byte, error)

func (f borrower) Borrow(_ context.Context, n ids.BlockName, _ bool) ([]byte, func(), error) {
	data, err := f(n)
	return data, func() {}, err
}
