package archive

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// subtree returns the files at and below a path, as if nothing else existed.
func subtree(all map[string]seen, top string) map[string]seen {
	out, first := map[string]seen{}, map[string]string{}
	for _, p := range slices.Sorted(maps.Keys(all)) {
		if top == "" || p == top || strings.HasPrefix(p, top+"/") {
			x, rel := all[p], strings.TrimPrefix(p[len(top):], "/")
			if _, ok := first[x.same]; !ok {
				first[x.same] = rel
			}
			x.same = first[x.same]
			out[rel] = x
		}
	}
	return out
}

// memoryDir is a directory in a file system of its own, because Extract syncs the whole file system.
func memoryDir(t testing.TB) string {
	dir := plain(t)
	if unix.Mount("tmpfs", dir, "tmpfs", 0, "") != nil {
		return dir
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	if unix.Setxattr(dir, "user.probe", nil, 0) != nil { // before Linux 6.6
		return t.TempDir()
	}
	return dir
}

// rearrange moves, links, removes or extends an existing file. The names that change guesses seldom exist.
func (w *world) rearrange(r *rand.Rand, inos []ids.Inode) {
	dirs := slices.DeleteFunc(slices.Clone(inos), func(ino ids.Inode) bool {
		a, _ := w.view().GetAttr(ino)
		return a.Mode&unix.S_IFMT != unix.S_IFDIR
	})
	from, to, name := dirs[r.IntN(len(dirs))], dirs[r.IntN(len(dirs))], names[r.IntN(4)]
	entries, _ := w.view().ReadDir(from, "", meta.MaxListing)
	if len(entries) == 0 {
		return
	}
	e := entries[r.IntN(len(entries))]
	ops := []meta.Op{
		{Kind: meta.OpRename, Parent: from, Name: e.Name, ToParent: to, ToName: name},
		{Kind: meta.OpRename, Parent: from, Name: e.Name, ToParent: to, ToName: name, Flags: meta.RenameExchange},
		{Kind: meta.OpLink, Ino: e.Ino, Parent: to, Name: name},
		{Kind: meta.OpUnlink, Parent: from, Name: e.Name},
		{Kind: meta.OpRmdir, Parent: from, Name: e.Name},
		{Kind: meta.OpWrite, Ino: e.Ino, Extents: []meta.Extent{w.block(r.Uint64N(1<<18), maxNote), w.block(1<<19, 10)}},
	}
	w.try(ops[r.IntN(len(ops))])
}

// After random renames, links and writes, every path comes out as the last snapshot has it.
func TestExtractAgainstSnapshots(t *testing.T) {
	for seed := range testenv.Pick[uint64](6, 30, 600) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			dir, w, r := memoryDir(t), newWorld(t), rand.New(rand.NewPCG(seed, 2))
			inos := []ids.Inode{vol.Root()}
			var chain [][]byte
			var last *meta.Snapshot
			paths := map[string]seen{} // of all times
			for round := range 6 {
				for range r.IntN(400 >> round) {
					w.change(r, &inos)
				}
				for range r.IntN(100 >> round) {
					w.rearrange(r, inos)
				}
				s := w.snapshot(fmt.Sprint(round))
				chain, last = append(chain, w.send(s, last)), &s
				maps.Copy(paths, w.wanted(s))
			}
			all := w.wanted(*last)
			s := selection("", chain...)
			if seed%2 == 0 {
				indexed(t, s)
			}
			for i, p := range slices.Sorted(maps.Keys(paths)) {
				s.Path = p
				to := filepath.Join(dir, fmt.Sprint(i))
				lost, err := Extract(t.Context(), to, idmap.Way{}, s)
				if _, exists := all[p]; !exists && errs.Has(err, errs.NotFound) {
					continue
				} else if err != nil || len(lost) > 0 {
					t.Fatalf("%q: lost %v: %v", p, lost, err)
				}
				w.lists(s, all)
				w.same(fmt.Sprintf("below %q", p), subtree(all, p), subtree(found(t, to), ""))
			}
		})
	}
}

func TestExtractFailures(t *testing.T) {
	dir, w := plain(t), newWorld(t)
	home := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "home", Mode: unix.S_IFDIR | 0o755})
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: home, Name: "file", Mode: unix.S_IFREG | 0o644})
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Extents: []meta.Extent{{Len: 6, Data: []byte("second")}}})
	full := w.send(w.snapshot("one"), nil)
	if err := os.Symlink(".", dir+"/link"); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		to   string
		from Selection
		want errs.Class
	}{
		{"link", selection("home", full), errs.Exists},
		{"link/new", selection("home", full), errs.Loop},
		{"new", selection("home/none", full), errs.NotFound},
		{"new", selection("home", bytes.Replace(full, []byte("second"), []byte("Second"), 1)), errs.Corrupt},
	} {
		_, err := Extract(t.Context(), filepath.Join(dir, c.to), idmap.Way{}, c.from)
		if left, _ := os.ReadDir(dir); !errs.Has(err, c.want) || len(left) != 1 {
			t.Errorf("%s: %v, leaving %v; want %v", c.to, err, left, c.want)
		}
	}
}

// An increment reads an unchanged directory at most once, and not at all unless a file was changed in place.
func TestIncrementSkipsUnchangedDirectories(t *testing.T) {
	const dirs = 100
	w := newWorld(t)
	var dir, file ids.Inode
	for i := range dirs {
		dir = w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: fmt.Sprint(i), Mode: unix.S_IFDIR | 0o755})
		file = w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "file", Mode: unix.S_IFREG | 0o644})
	}
	for most, op := range map[int]meta.Op{
		20:        {Kind: meta.OpCreate, Parent: dir, Name: "changed", Mode: unix.S_IFREG | 0o644},
		20 + dirs: {Kind: meta.OpWrite, Ino: file, Extents: []meta.Extent{{Len: 7, Data: []byte("changed")}}},
	} {
		base := w.snapshot(fmt.Sprint("base", most))
		w.op(op)
		src, looks := w.source(), 0
		src.Look = func(f func(meta.View) error) error { looks++; return w.source().Look(f) }
		var out strings.Builder
		if err := Send(t.Context(), &out, src, w.snapshot(fmt.Sprint(most)), &base); err != nil || looks > most || !strings.Contains(out.String(), "changed") {
			t.Errorf("%d reads of the metadata, want at most %d and the change: %v", looks, most, err)
		}
	}
}

// A regular file's content must not reach a special file that an earlier entry has put in its place.
func TestSpecialFilesAreNotOpened(t *testing.T) {
	regular := &File{Path: "x", Mode: unix.S_IFREG}
	for _, second := range []func(*writer){
		func(w *writer) { w.file(regular, nil) },
		func(w *writer) { w.step(step{Act: actChange, File: regular}) },
	} {
		var archive bytes.Buffer
		w := newWriter(&archive)
		w.top = headers(&File{Mode: unix.S_IFDIR}, 0, false)
		w.note(note{Head: &Head{Version: version}})
		w.file(&File{Path: "x", Mode: unix.S_IFIFO}, nil)
		second(w)
		w.end()
		// Opening the FIFO would fail with ENXIO.
		if _, err := Extract(t.Context(), plain(t)+"/x", idmap.Way{}, selection("x", archive.Bytes())); !errs.Has(err, errs.Exists) {
			t.Error(err)
		}
	}
}
