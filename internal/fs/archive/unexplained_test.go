package archive

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// outlined applies a backup to a directory, and returns its outline.
func outlined(t testing.TB, stream []byte, dir string, prepare ...func(*Target)) []byte {
	t.Helper()
	in := NewReader(bytes.NewReader(stream))
	h, err := in.Next()
	if err != nil {
		t.Fatal(err)
	}
	target, err := Open(dir, anywhere)
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	var outline bytes.Buffer
	target.Outline = &outline
	for _, f := range prepare {
		f(target)
	}
	if err := target.Apply(t.Context(), in, h); err != nil {
		t.Fatal(err)
	}
	return outline.Bytes()
}

func (w *world) unexplained(since *meta.Snapshot, now meta.Snapshot, outline []byte) (string, bool) {
	w.t.Helper()
	path, found, err := Unexplained(w.t.Context(), w.source(), since, now, idmap.Way{}, bytes.NewReader(outline))
	if err != nil {
		w.t.Fatal(err)
	}
	return path, found
}

// A backup's outline explains its snapshot, but not one with any further change.
func TestUnexplained(t *testing.T) {
	for seed := range uint64(5) {
		dir, r, w, inos := plain(t), rand.New(rand.NewPCG(seed, 2)), newWorld(t), []ids.Inode{vol.Root()}
		var since *meta.Snapshot
		for round := range 15 {
			for range r.IntN(60) {
				w.change(r, &inos)
			}
			sent := w.snapshot(fmt.Sprint(round))
			outline := outlined(t, w.send(sent, since), dir)
			for differs := false; !differs; w.change(r, &inos) {
				later := w.snapshot("later")
				_, differs, _ = Differ(t.Context(), w.source(), sent, later)
				if path, found := w.unexplained(since, later, outline); found != differs {
					t.Fatalf("seed %d, round %d: found %v at %q, want %v", seed, round, found, path, differs)
				}
				w.drop(later.Name)
			}
			since = &sent
		}
	}
}

// The receiver sets a file's time after its content, which hides a write in between.
func TestUnexplainedWriteUnderTheSameTime(t *testing.T) {
	for _, name := range []string{"patched", "new", "bystander"} {
		for _, off := range []uint64{10, 5000, 9000, 15000, 29999} {
			w, dir, files := newWorld(t), plain(t), map[string]ids.Inode{}
			write := func(name string, extents ...meta.Extent) {
				if files[name] == 0 {
					files[name] = w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: name, Mode: unix.S_IFREG | 0o644})
				}
				w.op(meta.Op{Kind: meta.OpWrite, Ino: files[name], Extents: extents})
				w.op(meta.Op{Kind: meta.OpSetAttr, Ino: files[name], Mask: meta.SetMtime | meta.SetSize, Mtime: 7, Size: 30000})
			}
			write("patched", w.block(0, 20000))
			write("bystander", w.block(0, 20000))
			base := w.snapshot("base")
			outlined(t, w.send(base, nil), dir)
			w.op(meta.Op{Kind: meta.OpPunch, Ino: files["patched"], Off: 8192, Len: 4096})
			write("patched", w.block(4096, 2000))
			write("new", w.block(4096, 2000))
			sent := w.snapshot("sent")
			outline := outlined(t, w.send(sent, &base), dir)
			data := w.wanted(sent)[name].data
			for i, b := range []byte{data[off], ^data[off]} {
				write(name, meta.Extent{Off: off, Len: 1, Data: []byte{b}})
				if path, _ := w.unexplained(&base, w.snapshot(fmt.Sprint(i)), outline); path != []string{"", name}[i] {
					t.Errorf("write %d to %s at %d: found %q", i, name, off, path)
				}
			}
		}
	}
}

// Spared and unchecked paths may differ from the backup, and do not hide a change elsewhere.
func TestUnexplainedIgnoresSparedPaths(t *testing.T) {
	w, dir := newWorld(t), plain(t)
	create := func(name string) ids.Inode {
		return w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: name, Mode: unix.S_IFREG | 0o644})
	}
	write := func(ino ids.Inode) {
		w.op(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{w.block(0, 2000)}})
	}
	create("spared")
	unchecked, other := create("unchecked"), create("other")
	base := w.snapshot("base")
	outlined(t, w.send(base, nil), dir)
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: vol.Root(), Name: "spared"})
	write(unchecked)
	outline := outlined(t, w.send(w.snapshot("sent"), &base), dir, func(t *Target) {
		t.Spare, t.Live = func(path string) bool { return path == "spared" }, []string{"unchecked"}
	})
	create("spared")
	write(unchecked)
	if path, found := w.unexplained(&base, w.snapshot("ignored"), outline); found {
		t.Errorf("found %q", path)
	}
	write(other)
	if path, _ := w.unexplained(&base, w.snapshot("disturbed"), outline); path != "other" {
		t.Errorf("found %q, want other", path)
	}
}

func TestLiveDirectoryKeepsItsFiles(t *testing.T) {
	w, dir := newWorld(t), plain(t)
	live := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "live", Mode: unix.S_IFDIR | 0o755})
	write := func(ino ids.Inode, size int) {
		w.op(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{w.block(0, size)}})
	}
	create := func(parent ids.Inode, name string, size int) ids.Inode {
		ino := w.op(meta.Op{Kind: meta.OpCreate, Parent: parent, Name: name, Mode: unix.S_IFREG | 0o644})
		write(ino, size)
		return ino
	}
	changed, other := create(live, "changed", 2000), create(vol.Root(), "other", 2000)
	create(live, "removed", 2000)
	create(live, "replaced", 2000)
	base := w.snapshot("base")
	outlined(t, w.send(base, nil), dir)
	want := found(t, dir)
	for _, name := range []string{"removed", "replaced"} {
		w.op(meta.Op{Kind: meta.OpUnlink, Parent: live, Name: name})
	}
	create(live, "replaced", 3000)
	create(live, "added", 3000)
	write(changed, 3000)
	write(other, 3000)
	sent := w.snapshot("sent")
	outlined(t, w.send(sent, &base), dir, func(t *Target) { t.Live = []string{"live"} })
	got, whole := found(t, dir), w.wanted(sent)
	for _, path := range []string{"", "live", "live/added", "other"} {
		want[path] = whole[path]
	}
	got["live"] = want["live"] // an addition changes its time
	w.same("the rollback", want, got)
}

func FuzzOutline(f *testing.F) {
	w, r, inos := newWorld(f), rand.New(rand.NewPCG(1, 2)), []ids.Inode{vol.Root()}
	base := w.snapshot("base")
	for range 60 {
		w.change(r, &inos)
	}
	now := w.snapshot("now")
	f.Add(outlined(f, w.send(now, &base), plain(f)))
	f.Fuzz(func(t *testing.T, outline []byte) {
		_, _, _ = Unexplained(t.Context(), w.source(), &base, now, idmap.Way{}, bytes.NewReader(outline)) // it must not panic
	})
}
