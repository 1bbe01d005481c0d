package archive

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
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

// decayed is an archive or an index that has lost the bytes from one offset up to another.
type decayed struct {
	data     []byte
	from, to int64
}

func (d *decayed) Size() (int64, error) { return int64(len(d.data)), nil }

func (d *decayed) ReadAt(b []byte, off int64) (int, error) {
	if off >= d.to || off+int64(len(b)) <= d.from {
		return bytes.NewReader(d.data).ReadAt(b, off)
	}
	return copy(b, d.data[min(off, d.from):d.from]), &Damage{d.to, errs.E(errs.Corrupt, "", "", "rotten")}
}

func indexOf(t testing.TB, archive []byte) []byte {
	var index bytes.Buffer
	if err := WriteIndex(&index, bytes.NewReader(archive)); err != nil {
		t.Fatal(err)
	}
	return index.Bytes()
}

// selection has no indexes.
func selection(path string, chain ...[]byte) Selection {
	s := Selection{Path: path}
	for _, archive := range chain {
		s.Chain = append(s.Chain, &Stored{Data: &decayed{data: archive}})
	}
	return s
}

func indexed(t testing.TB, s Selection) Selection {
	for _, a := range s.Chain {
		a.Index = &decayed{data: indexOf(t, a.Data.(*decayed).data)}
	}
	return s
}

func (w *world) file(dir ids.Inode, name string, content []byte) ids.Inode {
	ino := w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Mode: unix.S_IFREG | 0o644})
	w.overwrite(ino, content)
	return ino
}

func (w *world) overwrite(ino ids.Inode, content []byte) {
	x := w.block(0, len(content))
	copy(w.blocks[*x.Block][x.From:], content)
	w.op(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{x}})
}

// salvaged extracts a damaged selection of a whole volume, and returns the paths that came back. It fails the test if
// one of them is wrong, or if a missing one is not reported.
func (w *world) salvaged(dir string, s Selection, want map[string]seen) (paths []string) {
	w.t.Helper()
	to := filepath.Join(dir, "out")
	defer os.RemoveAll(to)
	lost, err := Extract(w.t.Context(), to, idmap.Way{}, s)
	if err != nil {
		w.t.Fatal(err)
	}
	foreseen, err := FindLosses(w.t.Context(), s)
	if err != nil || len(foreseen) != len(lost) {
		w.t.Fatalf("foresaw %v, but lost %v: %v", foreseen, lost, err)
	}
	got := map[string]seen{}
	if _, err := os.Lstat(to); err == nil {
		got = found(w.t, to)
	}
	reported := func(p string, whole bool) bool {
		return slices.ContainsFunc(lost, func(l Loss) bool { return l.Path == p && (l.What == "") == whole })
	}
	for _, p := range slices.Sorted(maps.Keys(got)) {
		a, exists := want[p]
		b := got[p]
		if !exists || reported(p, true) || !bytes.Equal(a.data, b.data) || (a.what != b.what || !maps.Equal(a.xattrs, b.xattrs)) && !reported(p, false) {
			w.t.Fatalf("%q is %s, want %s with the same bytes; lost %v", p, b.what, a.what, lost)
		}
		paths = append(paths, p)
	}
	for p := range want {
		if _, ok := got[p]; !ok && !reported(p, true) && (s.Chain[0].Index != nil || !reported("", false) && !reported("", true)) {
			w.t.Fatalf("%q is missing, but not among %v", p, lost)
		}
	}
	return paths
}

// Whatever is lost of a chain with renames, links and changes, no file comes back wrong or outdated.
func TestDamagedChains(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	for seed := range testenv.Pick[uint64](4, 40, 600) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			dir, w, r := memoryDir(t), newWorld(t), rand.New(rand.NewPCG(seed, 3))
			inos := []ids.Inode{vol.Root()}
			var chain [][]byte
			var last *meta.Snapshot
			for round := range 4 {
				for range 20 + r.IntN(300>>round) {
					w.change(r, &inos)
					w.rearrange(r, inos)
				}
				s := w.snapshot(fmt.Sprint(round))
				chain, last = append(chain, w.send(s, last)), &s
			}
			want := w.wanted(*last)
			for trial := range 12 {
				s := selection("", chain...)
				if trial%3 == 0 {
					indexed(t, s)
				}
				for range 1 + r.IntN(2) {
					d := s.Chain[r.IntN(len(chain))*r.IntN(2)].Data.(*decayed)
					d.from = r.Int64N(int64(len(d.data)))
					d.to = min(d.from+1+r.Int64N(1<<(10+r.IntN(10))), int64(len(d.data)))
				}
				w.salvaged(dir, s, want)
			}
		})
	}
}

// Without an index, lost headers cost the files between them and no others. A file that is itself an archive must not
// lend its entries to the volume.
func TestGapWithoutIndex(t *testing.T) {
	inner := newWorld(t)
	for _, name := range []string{"c-inner-1", "c-inner-2"} {
		inner.file(vol.Root(), name, []byte("not in this volume"))
	}
	dir, w := memoryDir(t), newWorld(t)
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		content := bytes.Repeat([]byte(name+"-content"), 500)
		if name == "c" {
			content = inner.send(inner.snapshot("inner"), nil)
		}
		w.file(vol.Root(), name, content)
	}
	first := w.snapshot("first")
	w.file(vol.Root(), "b-new", []byte("new"))
	second := w.snapshot("second")
	full, increment := w.send(first, nil), w.send(second, &first)
	at := func(text string) int64 { return int64(bytes.Index(full, []byte(text))) }
	for _, c := range []struct {
		from, to int64
		want     string
	}{
		{at("b-content"), at("b-content") + 1, " a b-new c d e"},
		{at("b-content"), at("c-inner-1") - 2*unit, " a b-new d e"},
		{0, at("a-content"), " b b-new c d e"},
		{at("d-content"), int64(len(full)), " a b b-new c"},
	} {
		s := selection("", full, increment)
		s.Chain[0].Data = &decayed{full, c.from, c.to}
		if got := strings.Join(w.salvaged(dir, s, w.wanted(second)), " "); got != c.want {
			t.Errorf("without bytes %d to %d: restored %q, want %q", c.from, c.to, got, c.want)
		}
	}
}

// A gap hides a file's second name, under which a later increment changes the file.
func TestHiddenHardLink(t *testing.T) {
	for _, rename := range [][2]string{{"b", "z"}, {"m-link", "a"}} {
		dir, w := memoryDir(t), newWorld(t)
		ino := w.file(vol.Root(), "b", []byte("old"))
		w.file(vol.Root(), "c", []byte("before"))
		w.op(meta.Op{Kind: meta.OpLink, Ino: ino, Parent: vol.Root(), Name: "m-link"})
		w.file(vol.Root(), "x", []byte("after"))
		first := w.snapshot("first")
		w.op(meta.Op{Kind: meta.OpRename, Parent: vol.Root(), Name: rename[0], ToParent: vol.Root(), ToName: rename[1]})
		w.overwrite(ino, []byte("new"))
		second := w.snapshot("second")
		full := w.send(first, nil)
		s, link := selection("", full, w.send(second, &first)), int64(bytes.Index(full, []byte("m-link")))
		s.Chain[0].Data = &decayed{full, link, link + 1}
		if got := w.salvaged(dir, s, w.wanted(second)); !slices.Contains(got, "x") {
			t.Errorf("restored only %q", got)
		}
	}
}

// Damage to any page of an index, or to its directory, costs nothing.
func TestDamagedIndex(t *testing.T) {
	dir, w := memoryDir(t), newWorld(t)
	for i := range 300 {
		w.file(vol.Root(), fmt.Sprintf("%0200d", i), []byte{byte(i)})
	}
	snapshot := w.snapshot("one")
	full, want := w.send(snapshot, nil), w.wanted(snapshot)
	index := indexOf(t, full)
	for _, at := range []int64{0, pageSize + 1000, int64(len(index) - 1)} {
		s, scans := selection("", full), 0
		s.Chain[0].Index, s.Chain[0].Scanning = &decayed{index, at, at + 1}, func(error) { scans++ }
		if got := w.salvaged(dir, s, want); len(got) != len(want) || scans != 1 {
			t.Errorf("byte %d: restored %d of %d files after %d scans", at, len(got), len(want), scans)
		}
	}
}

// lists checks the listing of a path against the files of a snapshot.
func (w *world) lists(s Selection, all map[string]seen) {
	w.t.Helper()
	var want, got []string
	for _, p := range slices.Sorted(maps.Keys(all)) {
		if p == s.Path || strings.TrimPrefix(path.Dir("/"+p), "/") == s.Path {
			want = append(want, p+" "+all[p].what)
		}
	}
	files, _, err := List(w.t.Context(), s, true)
	for _, f := range files {
		got = append(got, fmt.Sprintf("%s %o %d:%d rdev %x size %d to %q at %d", path.Join(s.Path, f.Path), f.Mode, f.Uid, f.Gid, f.Rdev, f.Size, f.Target, f.Mtime))
	}
	if err != nil || !slices.Equal(got, want) {
		w.t.Fatalf("%q lists %q, want %q: %v", s.Path, got, want, err)
	}
	if top, _, err := List(w.t.Context(), s, false); err != nil || len(top) != 1 || !top[0].SameVersion(&files[0].File) {
		w.t.Fatalf("%q alone is %v, want %v: %v", s.Path, top, files[0], err)
	}
}

// No index, and no archive with a gap, makes a reader panic or return a path outside the selection.
func FuzzStored(f *testing.F) {
	full, err := os.ReadFile("testdata/whole.2.backup")
	if err != nil {
		f.Fatal(err)
	}
	changes, err := os.ReadFile("testdata/changes.2.backup")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(indexOf(f, changes), uint16(0), uint16(0))
	f.Add(changes, uint16(2000), uint16(100))
	f.Fuzz(func(t *testing.T, data []byte, from, size uint16) {
		start := min(int64(from), int64(len(data)))
		for _, second := range []*Stored{
			{Data: &decayed{data: changes}, Index: &decayed{data: data}},
			{Data: &decayed{data, start, min(start+int64(size), int64(len(data)))}},
		} {
			s := selection("", full)
			s.Chain = append(s.Chain, second)
			files, _, _ := List(t.Context(), s, true)
			for _, file := range files {
				if !ValidPath(file.Path) {
					t.Fatalf("listed %q", file.Path)
				}
			}
			FindLosses(t.Context(), s)
		}
	})
}
