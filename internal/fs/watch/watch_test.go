package watch

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/server"
)

const fdinfo = `pos:	0
inotify wd:2 ino:5 sdev:3e8 mask:100 ignored_mask:0 fhandle-bytes:c fhandle-type:81 f_handle:000100000500000000000000
inotify wd:1 ino:7 sdev:103e8 mask:100 ignored_mask:0 fhandle-bytes:8 fhandle-type:1 f_handle:0700000011223344
`

func TestOnlyTheMountsWatchesAreFound(t *testing.T) {
	if got := appendWatches(nil, fdinfo, 1000); !slices.Equal(got, []ids.Inode{1<<40 | 5}) {
		t.Errorf("%x", got)
	}
}

func FuzzWatches(f *testing.F) {
	f.Add(fdinfo)
	f.Fuzz(func(t *testing.T, info string) { appendWatches(nil, info, 1000) })
}

func file(name string, ino ids.Inode, time int64) server.FileState {
	return server.FileState{Name: name, Ino: ino, Type: syscall.S_IFREG, Mtime: time, Ctime: time, Btime: 1}
}

func folder(name string, ino ids.Inode) server.FileState {
	return server.FileState{Name: name, Ino: ino, Type: syscall.S_IFDIR, Mtime: 1, Ctime: 1, Btime: 1}
}

func modelOf(dirs map[ids.Inode][]server.FileState, gone ...ids.Inode) *model {
	m := newModel()
	for ino, entries := range dirs {
		m.add(ino, server.Surveyed{Self: folder("", ino), Entries: entries})
	}
	for _, ino := range gone {
		m.add(ino, server.Surveyed{})
	}
	return m
}

func brief(d *difference) (s string) {
	for _, e := range d.events() {
		s += fmt.Sprintf("%c%s%s ", " +L-MwAc"[e.Kind], e.Name, e.ToName)
	}
	return s
}

func TestCompare(t *testing.T) {
	chmod, half := file("mode", 13, 1), file("half", 16, 2)
	chmod.Ctime, half.Open = 2, true
	old := modelOf(map[ids.Inode][]server.FileState{
		1: {folder("a", 2), folder("dead", 3), file("same", 10, 1), file("edit", 11, 1), file("swap", 12, 1), file("mode", 13, 1)},
		2: nil, 3: {file("inner", 14, 1)}})
	now := modelOf(map[ids.Inode][]server.FileState{
		1: {folder("b", 2), file("same", 10, 1), file("edit", 11, 2), file("swap", 15, 1), chmod, half}, 2: nil}, 3)
	d := compare(old, now)
	if got, want := brief(d), "Mab -inner -dead -swap wedit cedit +half whalf Amode +swap wswap cswap "; got != want || !slices.Equal(d.open, []ids.Inode{16}) {
		t.Errorf("%q, want %q; open: %v", got, want, d.open)
	}
	if got := brief(compare(now, now)); got != "" {
		t.Errorf("equal models differ by %q", got)
	}
}

func TestCloseInAGap(t *testing.T) {
	old := modelOf(map[ids.Inode][]server.FileState{1: {file("f", 10, 1)}})
	now := modelOf(map[ids.Inode][]server.FileState{1: {file("f", 10, 2)}})
	for _, step := range []struct {
		kind change.Kind
		want string
	}{{change.Modify, "cf "}, {change.Close, ""}} {
		old.apply(&change.Event{Kind: step.kind, Ino: 10, Dir: 1, Name: "f", Mtime: 2, Ctime: 2})
		if got := brief(compare(old, now)); got != step.want {
			t.Errorf("%q, want %q", got, step.want)
		}
	}
}

func TestChangesBeforeTheHistory(t *testing.T) {
	born := file("new", 12, 6)
	born.Btime = 5
	now := modelOf(map[ids.Inode][]server.FileState{1: {file("before", 10, 4), file("edit", 11, 5), born, file("later", 13, 7)}})
	if got := brief(compare(now.without(func(ids.Inode) int64 { return 5 }, 7), now)); got != "wedit cedit +new wnew cnew " {
		t.Error(got)
	}
}

// TestDifferenceLeadsToTheNewNames applies the events of random gaps, as a watcher with its own table would.
func TestDifferenceLeadsToTheNewNames(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	random := func() *model {
		dirs := map[ids.Inode][]server.FileState{1: nil, 2: nil}
		for dir := ids.Inode(1); dir <= 2; dir++ {
			for _, name := range "abcd" {
				if rng.IntN(3) > 0 {
					dirs[dir] = append(dirs[dir], file(string(name), ids.Inode(10+rng.IntN(6)), 1))
				}
			}
		}
		return modelOf(dirs)
	}
	for range 2000 {
		old, now := random(), random()
		for _, e := range compare(old, now).events() {
			if _, has := old.entry(e.Dir, e.Name, e.Ino); has == (e.Kind == change.Create) {
				t.Fatalf("%+v contradicts the earlier events", e)
			}
			old.apply(&e)
		}
		for dir := range now.items {
			if !maps.EqualFunc(old.items[dir].names, now.items[dir].names, func(a, b server.FileState) bool { return a.Ino == b.Ino }) {
				t.Fatalf("%v, want %v", old.items[dir].names, now.items[dir].names)
			}
		}
	}
}

func TestLocate(t *testing.T) {
	m := modelOf(map[ids.Inode][]server.FileState{1: {file("log", 10, 1)}})
	nameless, late := change.Event{Kind: change.Modify, Ino: 10}, change.Event{Kind: change.Modify, Ino: 10, Dir: 1, Name: "log"}
	m.locate(&nameless)
	m.apply(&change.Event{Kind: change.Move, Ino: 10, Dir: 1, Name: "log", ToDir: 1, ToName: "log.1"})
	if m.locate(&late); nameless.Name != "log" || late.Name != "log.1" {
		t.Errorf("%q and %q", nameless.Name, late.Name)
	}
}

func TestModelIsBounded(t *testing.T) {
	m := modelOf(map[ids.Inode][]server.FileState{1: nil})
	for i := range maxNames + 10 {
		m.apply(&change.Event{Kind: change.Create, Ino: ids.Inode(10 + i), Dir: 1, Name: fmt.Sprint(i)})
	}
	now := modelOf(map[ids.Inode][]server.FileState{1: {file("x", 5, 1)}})
	now.items[1].self.Mtime, now.items[1].self.Ctime = 2, 2
	if got := brief(compare(m, now)); m.names != 0 || len(m.where) != 0 || got != "A " {
		t.Errorf("%d names, and a change gives %q", m.names, got)
	}
}

func TestNewWatchesGetNoOlderEvents(t *testing.T) {
	const s = clock.Instant(1e9)
	service := New(Config{Inode: func(node ids.Inode) ids.Inode { return node }})
	found := service.collect(map[int]process{
		1: {born: 1 * s, nodes: []ids.Inode{1, ids.Synthetic}}, 2: {born: 15 * s, nodes: []ids.Inode{2}}, 3: {born: 21 * s, nodes: []ids.Inode{3}},
	}, 10*s, 20*s)
	got := found[0]
	if len(found) != 1 || *got[1] != (watch{node: 1, since: 10 * s}) || *got[2] != (watch{node: 2, since: 15 * s}) || *got[3] != (watch{node: 3, since: (20 * s).Add(-inTransit), again: true}) {
		t.Errorf("%v: %+v, %+v, %+v", found, got[1], got[2], got[3])
	}
}
