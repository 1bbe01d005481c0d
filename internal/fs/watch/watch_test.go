package watch

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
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
		1: {born: 1 * s, nodes: []ids.Inode{1, ids.Synthetic}}, 2: {born: 15 * s, nodes: []ids.Inode{2}},
	}, 10*s, nil)
	if want := (map[ids.Inode]*watch{1: {node: 1, since: 10 * s}, 2: {node: 2, since: 15 * s}}); len(found) != 1 || !reflect.DeepEqual(found[0], want) {
		t.Errorf("%v: %+v, %+v", found, found[0][1], found[0][2])
	}
}

func TestRestoredJobAsksForWhatItHasNotRead(t *testing.T) {
	newService := func() *Service { return New(Config{Inode: func(node ids.Inode) ids.Inode { return node }}) }
	const job, own, shared = 7, 1, 2
	service, stays, left := newService(), newService().Stays(job, 2), clock.Now()
	scan := func() map[ids.Inode]*watch {
		processes := map[int]process{10: {born: left, nodes: []ids.Inode{own, shared}}, 11: {born: left, nodes: []ids.Inode{shared}}}
		return service.collect(processes, 0, service.unserved(clock.Now()))[0]
	}
	old := change.Stay{Node: 3, To: left, Wall: clock.Wall().Add(-2 * change.KeepFor).UnixNano()}
	restored := service.Arriving(job, left, append([]change.Stay{old}, stays...), func(pid int) bool { return pid == 10 })
	if got := scan(); got[own] != nil || got[shared].again {
		t.Errorf("during the restore: %+v, %+v", got[own], got[shared])
	}
	restored()
	got := scan()
	if w := got[own]; !w.again || w.since != left.Add(-inTransit) || !slices.Equal(w.stays, stays) || !got[shared].again || got[shared].stays != nil {
		t.Errorf("after the restore: %+v, %+v", w, got[shared])
	}
	if scan()[own].again {
		t.Error("the next scan asks again")
	}
	if next := service.Stays(job, 1); len(next) != 2 || next[0] != stays[0] || next[1].Node != 1 || next[1].From < left {
		t.Errorf("at the next move: %+v", next)
	}
}
