package meta

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

func (r *replica) snapshot(name string) Snapshot {
	r.t.Helper()
	if res := r.apply(Command{Snapshot: &TakeSnapshot{Name: name, Time: int64(r.index)}}); res.Err != 0 || res.More {
		r.t.Fatalf("snapshot %s: %+v", name, res)
	}
	all, err := r.view().Snapshots()
	if err != nil || len(all) == 0 || all[len(all)-1].Name != name {
		r.t.Fatalf("snapshot %s: %+v %v", name, all, err)
	}
	return all[len(all)-1]
}

// dropStep reports whether there is more.
func (r *replica) dropStep(name string) bool {
	r.t.Helper()
	res := r.apply(Command{DropSnapshot: name})
	if res.Err != 0 {
		r.t.Fatalf("drop of %s: %+v", name, res)
	}
	return res.More
}

func (r *replica) dropAll(name string) (steps int) {
	r.t.Helper()
	for steps = 1; r.dropStep(name); steps++ {
		if steps > 100000 {
			r.t.Fatalf("%s is never gone", name)
		}
	}
	return steps
}

// sequel leaves what there is of snapshots in the state.
func sequel(r *replica) {
	r.m.few = 3
	r.snapshot("one")
	f := ids.Inode(3)
	r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 2, Data: []byte("HE")}}})
	r.must(Op{Kind: OpSetXattr, Ino: f, Name: "user.y", Value: []byte("new")})
	r.create(1, "later", sIFREG)
	r.snapshot("two")
	r.must(Op{Kind: OpRemoveXattr, Ino: f, Name: "user.x"})
	r.snapshot("three")
	r.must(Op{Kind: OpUnlink, Parent: 2, Name: "sym"})
	r.must(Op{Kind: OpSetXattr, Ino: f, Name: "user.z", Value: []byte("newer")})
	if !r.dropStep("three") {
		r.t.Fatalf("the drop is complete")
	}
	r.must(Op{Kind: OpUnlink, Parent: 2, Name: "file"}) // and some of its keys are left
}

// image is all that can be read of a volume through its tree.
type image struct {
	usage  Usage
	inodes map[ids.Inode]sight
	refs   map[ref]bool
}

type sight struct {
	attr    Attr
	entries []Dirent
	extents []Extent
	data    string
	target  string
	xattrs  map[string]string
}

// ref is what an extent says of its block.
type ref struct {
	name ids.BlockName
	need uint32
}

// see reads all below the root. Errors are the test's.
func see(t fataler, v View) image {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v", err)
		}
	}
	var err error
	im := image{inodes: map[ids.Inode]sight{}, refs: map[ref]bool{}}
	im.usage, err = v.Stat()
	must(err)
	im.usage.Collections, im.usage.Relocations, im.usage.Overhead = 0, 0, 0 // a snapshot records none of these
	var walk func(ino ids.Inode)
	walk = func(ino ids.Inode) {
		if _, ok := im.inodes[ino]; ok {
			return
		}
		var s sight
		s.attr, err = v.GetAttr(ino)
		must(err)
		names, err := v.ListXattr(ino)
		must(err)
		s.xattrs = map[string]string{}
		for _, n := range names {
			b, err := v.GetXattr(ino, n)
			must(err)
			s.xattrs[n] = string(b)
		}
		_, bare, _, err := v.Look(ino)
		must(err)
		if bare != (len(names) == 0) {
			t.Fatalf("inode %d: bare %v, has %v", ino, bare, names)
		}
		switch s.attr.Mode & sIFMT {
		case sIFLNK:
			s.target, err = v.Readlink(ino)
			must(err)
		case sIFREG:
			s.extents, _, err = v.Extents(ino, 0, math.MaxInt, math.MaxInt)
			must(err)
			s.data = string(readFile(t, v, ino, 2))
			for _, e := range s.extents {
				if e.Block != nil {
					im.refs[ref{*e.Block, e.From + e.Len}] = true
				}
			}
		}
		im.inodes[ino] = s
		if !isDir(s.attr.Mode) {
			return
		}
		for last := ""; ; {
			page, err := v.ReadDir(ino, last, 2)
			must(err)
			s.entries = append(s.entries, page...)
			if len(page) < 2 {
				break
			}
			last = page[1].Name
		}
		im.inodes[ino] = s
		for _, e := range s.entries {
			a, err := v.Lookup(ino, e.Name)
			must(err)
			if a.Ino != e.Ino || a.Mode&sIFMT != e.Mode {
				t.Fatalf("%+v leads to %+v", e, a)
			}
			walk(e.Ino)
		}
	}
	walk(v.s.volume.Root())
	flawless(t, v)
	return im
}

// holes returns extents without what is in them: a fold says that in other words.
func holes(es []Extent) []Extent {
	out := make([]Extent, len(es))
	for i, e := range es {
		out[i] = Extent{Off: e.Off, Len: e.Len}
	}
	return out
}

// like reports whether programs see the same.
func (s sight) like(o sight) bool {
	s.extents, o.extents = holes(s.extents), holes(o.extents)
	return reflect.DeepEqual(s, o)
}

func (im *image) same(t fataler, what string, got image) {
	t.Helper()
	for ino, s := range im.inodes {
		if g := got.inodes[ino]; !s.like(g) {
			t.Fatalf("%s: inode %d was\n%+v\nand is\n%+v", what, ino, s, g)
		}
	}
	if im.usage == got.usage && len(im.inodes) == len(got.inodes) {
		return
	}
	t.Fatalf("%s was %+v with %d inodes, is %+v with %d", what, im.usage, len(im.inodes), got.usage, len(got.inodes))
}

func (r *replica) walked() map[ref]bool {
	r.t.Helper()
	got := map[ref]bool{}
	if err := r.view().WalkBlocks(func(b ids.BlockName, need uint32) bool { got[ref{b, need}] = true; return true }); err != nil {
		r.t.Fatalf("%v", err)
	}
	uses := map[ids.BlockName]bool{}
	for from, first := []byte(nil), true; first || from != nil; first = false {
		page, next, err := r.view().Uses(from, 2)
		if err != nil {
			r.t.Fatalf("%v", err)
		}
		for _, u := range page {
			if is, err := r.view().Needs(u); !is || err != nil {
				r.t.Fatalf("%+v is needed: %v, %v", u, is, err)
			}
			uses[u.Block] = true
		}
		from = next
	}
	for b := range got {
		if !uses[b.name] {
			r.t.Fatalf("block %x is not among the uses", b.name[:2])
		}
	}
	return got
}

// changesAreNamed holds Changed against all that differs between two snapshots.
func changesAreNamed(t fataler, v View, a, b Snapshot, was, is image) {
	t.Helper()
	inos, next, err := v.Changed(b, a)
	if err != nil || !slices.IsSorted(inos) {
		t.Fatalf("changed: %v, %v", inos, err)
	}
	for ino, s := range is.inodes {
		_, named := slices.BinarySearch(inos, ino)
		old, there := was.inodes[ino]
		if ino >= next && there {
			t.Fatalf("%s has inode %d, and none from %d on", a.Name, ino, next)
		}
		if !named && ino < next && (!there || !old.like(s)) {
			t.Fatalf("from %s to %s inode %d has changed, which is not in %v", a.Name, b.Name, ino, inos)
		}
	}
	for ino := range was.inodes {
		if _, named := slices.BinarySearch(inos, ino); !named && is.inodes[ino].attr.Ino == 0 {
			t.Fatalf("from %s to %s inode %d has gone, which is not in %v", a.Name, b.Name, ino, inos)
		}
	}
}

// Whatever is done, in whatever order snapshots are taken and dropped: each is the volume as it
// was, and all blocks that it or the present has are named, and no others.
func TestSnapshotsAgainstImages(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		r := newReplica(rt)
		defer r.close()
		r.m.few = rapid.IntRange(1, 12).Draw(rt, "few")
		images := map[string]image{} // of the snapshots that are there
		taken := map[string]Snapshot{}
		var dropping []string
		files := map[ids.Inode]content{} // the model of the bytes
		inos := []ids.Inode{1}
		dirs := []ids.Inode{1}
		loose := false // an orphan was there when a snapshot was taken: what it had may be kept
		block := byte(0)
		name := rapid.SampledFrom([]string{"a", "b", "c"})
		offset := rapid.IntRange(0, 200)
		some := func(rt *rapid.T, of []ids.Inode) ids.Inode { return rapid.SampledFrom(of).Draw(rt, "ino") }
		do := func(op Op) Result {
			res := r.do(op)
			for _, g := range res.Gone {
				delete(files, g)
			}
			return res
		}
		made := func(res Result, mode uint32) {
			if res.Err != 0 {
				return
			}
			inos = append(inos, res.Ino)
			switch mode & sIFMT {
			case sIFDIR:
				dirs = append(dirs, res.Ino)
			case sIFREG:
				files[res.Ino] = nil
			}
		}
		drop := func(n string) {
			if !r.dropStep(n) {
				dropping = slices.DeleteFunc(dropping, func(o string) bool { return o == n })
			} else if !slices.Contains(dropping, n) {
				dropping = append(dropping, n)
			}
			delete(images, n)
		}
		keep := func(rt *rapid.T) []ids.Session {
			if rapid.IntRange(0, 3).Draw(rt, "open") == 0 {
				return []ids.Session{r.session}
			}
			return nil
		}
		changeOne := func(rt *rapid.T) {
			switch rapid.IntRange(0, 9).Draw(rt, "what") {
			case 0, 1:
				op := Op{Kind: OpCreate, Parent: some(rt, dirs), Name: name.Draw(rt, "name"), Time: int64(r.index),
					Mode: rapid.SampledFrom([]uint32{sIFREG | 0o644, sIFREG | 0o600, sIFDIR | 0o755, sIFLNK}).Draw(rt, "mode")}
				if op.Mode == sIFLNK {
					op.Target = fmt.Sprint(r.index)
				}
				if op.Mode == sIFREG|0o600 && rapid.Bool().Draw(rt, "tmp") {
					op.Name, op.Flags = "", CreateTmpfile
				}
				if rapid.Bool().Draw(rt, "reserve") { // as nodes do: the number is older than the file
					op.Ino = do(Op{Kind: OpReserve, Len: 3}).Ino + 1
				}
				made(do(op), op.Mode)
			case 2:
				do(Op{Kind: OpUnlink, Parent: some(rt, dirs), Name: name.Draw(rt, "name"), Keep: keep(rt)})
			case 3:
				do(Op{Kind: OpRmdir, Parent: some(rt, dirs), Name: name.Draw(rt, "name"), Keep: keep(rt)})
			case 4:
				do(Op{Kind: OpRename, Parent: some(rt, dirs), Name: name.Draw(rt, "name"), ToParent: some(rt, dirs), ToName: name.Draw(rt, "to"),
					Flags: rapid.SampledFrom([]uint32{0, RenameExchange}).Draw(rt, "flags"), Keep: keep(rt)})
			case 5:
				do(Op{Kind: OpLink, Ino: some(rt, inos), Parent: some(rt, dirs), Name: name.Draw(rt, "name")})
			case 6:
				do(Op{Kind: OpDrop, Ino: some(rt, inos)})
			case 7:
				kind := rapid.SampledFrom([]OpKind{OpSetXattr, OpSetXattr, OpRemoveXattr}).Draw(rt, "kind")
				do(Op{Kind: kind, Ino: some(rt, inos), Name: name.Draw(rt, "name"), Value: []byte(fmt.Sprint(r.index))})
			case 8:
				do(Op{Kind: OpSetAttr, Ino: some(rt, inos), Mask: SetMode, Mode: uint32(r.index & 0o777)})
			}
		}
		writeOne := func(rt *rapid.T) {
			all := slices.Sorted(maps.Keys(files))
			if len(all) == 0 {
				return
			}
			ino := some(rt, all)
			c := slices.Clone(files[ino])
			switch rapid.IntRange(0, 4).Draw(rt, "what") {
			case 0:
				n := offset.Draw(rt, "size")
				r.must(Op{Kind: OpSetAttr, Ino: ino, Mask: SetSize, Size: uint64(n)})
				c.resize(n)
			case 1:
				off, n := offset.Draw(rt, "off"), rapid.IntRange(1, 100).Draw(rt, "len")
				r.must(Op{Kind: OpPunch, Ino: ino, Off: uint64(off), Len: uint64(n)})
				if off < len(c) {
					clear(c[off:min(off+n, len(c))])
				}
			default:
				op := Op{Kind: OpWrite, Ino: ino}
				small := rapid.IntRange(0, 3).Draw(rt, "many") == 0
				for range rapid.IntRange(1, 4).Draw(rt, "extents") {
					e := Extent{Off: uint64(offset.Draw(rt, "off")), Len: uint32(rapid.IntRange(1, 60).Draw(rt, "len"))}
					if rapid.Bool().Draw(rt, "inline") {
						e.Data = bytes.Repeat([]byte{byte(r.index) | 1}, int(e.Len))
					} else {
						block++
						e.Block, e.From = blockName(block), uint32(r.index)
					}
					op.Extents = append(op.Extents, e)
				}
				if small { // more than are deleted one by one
					for i := range uint64(100) {
						op.Extents = append(op.Extents, Extent{Off: 2 * i, Len: 1, Data: []byte{byte(i) | 1}})
					}
				}
				for _, e := range op.Extents {
					c.resize(max(len(c), int(e.End())))
					for o := e.Off; o < e.End(); o++ {
						c[o] = e.byteAt(o)
					}
				}
				r.must(op)
			}
			files[ino] = c
		}
		var folds []Fold
		var moves []Move
		foldOne := func(rt *rapid.T) {
			r.relocate(moves) // planned at the last call
			moves = r.moves()
			if all := slices.Sorted(maps.Keys(files)); len(all) > 0 {
				folds = append(folds, r.folds(some(rt, all), rapid.IntRange(0, 60).Draw(rt, "least"))...)
			}
			if rapid.Bool().Draw(rt, "now") {
				r.fold(folds)
				folds = nil
			}
		}
		times := func(one func(*rapid.T)) func(*rapid.T) {
			return func(rt *rapid.T) {
				for range rapid.IntRange(1, 6).Draw(rt, "times") {
					one(rt)
				}
			}
		}
		rt.Repeat(map[string]func(*rapid.T){
			"change": times(changeOne), "write": times(writeOne), "fold": foldOne,
			"end": func(rt *rapid.T) {
				if rapid.IntRange(0, 3).Draw(rt, "rarely") == 0 {
					for _, g := range r.apply(Command{End: r.session}).Ops {
						for _, ino := range g.Gone {
							delete(files, ino)
						}
					}
					r.session = r.open(1, 1000+r.index)
				}
			},
			"snapshot": func(rt *rapid.T) {
				n := rapid.SampledFrom([]string{"s", "t", "u", "v", "w"}).Draw(rt, "name")
				if _, ok := images[n]; ok || slices.Contains(dropping, n) {
					before := r.dumpBut()
					if res := r.apply(Command{Snapshot: &TakeSnapshot{Name: n}}); errs.Class(res.Err) != errs.Exists || r.dumpBut() != before {
						rt.Fatalf("%+v, or it changed something", res)
					}
					return
				}
				im := see(rt, r.view())
				for ino, s := range im.inodes {
					if s.attr.Mode&sIFMT == sIFREG && s.data != string(files[ino]) {
						rt.Fatalf("inode %d is %x, want %x", ino, s.data, files[ino])
					}
				}
				loose = loose || im.usage.Inodes > uint64(len(im.inodes))
				s := r.snapshot(n)
				images[n], taken[n] = im, s
			},
			"drop": func(rt *rapid.T) {
				if all := slices.Sorted(maps.Keys(images)); len(all) > 0 {
					drop(rapid.SampledFrom(all).Draw(rt, "name"))
				}
			},
			"go on": func(rt *rapid.T) {
				for range rapid.IntRange(1, 10).Draw(rt, "steps") {
					if len(dropping) > 0 {
						drop(rapid.SampledFrom(dropping).Draw(rt, "name"))
					}
				}
			},
			"": func(rt *rapid.T) {
				r.check()
				v := r.view()
				now := see(rt, v)
				want := maps.Clone(now.refs)
				for ino := range files { // orphans too
					es, _, err := v.Extents(ino, 0, math.MaxInt, math.MaxInt)
					if err != nil || string(readFile(rt, v, ino, 3)) != string(files[ino]) {
						rt.Fatalf("inode %d: %v", ino, err)
					}
					for _, e := range es {
						if e.Block != nil {
							want[ref{*e.Block, e.From + e.Len}] = true
						}
					}
				}
				list, err := v.Snapshots()
				if err != nil || len(list) != len(images) || !slices.IsSortedFunc(list, func(a, b Snapshot) int { return int(a.ID) - int(b.ID) }) {
					rt.Fatalf("%+v %v, want %d", list, err, len(images))
				}
				for _, s := range list {
					im := images[s.Name]
					if s != taken[s.Name] || s.Inodes != im.usage.Inodes || s.Bytes != im.usage.Bytes {
						rt.Fatalf("%+v, want %+v of %+v", s, taken[s.Name], im.usage)
					}
					is := see(rt, v.At(s))
					im.same(rt, s.Name, is)
					maps.Copy(want, is.refs)
				}
				for i, a := range list {
					for _, b := range list[i+1:] {
						changesAreNamed(rt, v, a, b, images[a.Name], images[b.Name])
					}
				}
				got := r.walked()
				for b := range want {
					if !got[b] {
						rt.Fatalf("block %+v is not named", b)
					}
				}
				if !loose && len(dropping) == 0 && v.s.counters().Remains == 0 && len(got) != len(want) {
					rt.Fatalf("%d blocks are named, want %d", len(got), len(want))
				}
				if len(images)+len(dropping) == 0 {
					loose = false
				}
			},
		})
		for _, n := range append(slices.Sorted(maps.Keys(images)), dropping...) {
			r.dropAll(n)
		}
		r.clean()
		r.check()
		r.replay()
	})
}

// A file that is in an old snapshot, has lost its name before a newer one, and is changed and goes
// after it: the old one has it as it was.
func TestOrphanOfAnOldSnapshot(t *testing.T) {
	for _, drop := range []string{"", "old", "new"} {
		r := newReplica(t)
		f := r.create(1, "f", sIFREG)
		r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 9, Block: blockName(1)}, {Off: 9, Len: 9, Block: blockName(2)}}})
		was := see(t, r.view())
		old := r.snapshot("old")
		r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f", Keep: []ids.Session{r.session}})
		late := r.snapshot("new")
		if _, err := r.view().At(late).GetAttr(f); !errs.Has(err, errs.NotFound) {
			t.Fatalf("an orphan is in a snapshot: %v", err)
		}
		if drop != "" {
			r.dropAll(drop)
		}
		r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 9, Block: blockName(3)}}})
		r.must(Op{Kind: OpDrop, Ino: f})
		if drop != "old" {
			was.same(t, "the old one", see(t, r.view().At(old)))
		}
		want := map[string]int{"": 2, "new": 2}[drop]
		if got := r.walked(); len(got) != want {
			t.Fatalf("without %q: %d blocks, want %d", drop, len(got), want)
		}
		r.check()
		r.replay()
		r.close()
	}
}

// A file that is newer than a snapshot is not in it, even if its number was given out before, and
// leaves nothing to it.
func TestSnapshotHasNothingOfLaterFiles(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	number := r.must(Op{Kind: OpReserve, Len: 2}).Ino
	s := r.snapshot("s")
	for i, ino := range []ids.Inode{number, 0} {
		f := r.must(Op{Kind: OpCreate, Parent: 1, Name: fmt.Sprint(i), Mode: sIFREG, Ino: ino}).Ino
		r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 9, Block: blockName(1)}}})
		r.must(Op{Kind: OpSetXattr, Ino: f, Name: "user.x"})
		r.snapshot("later")
		r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 9, Block: blockName(2)}}})
		r.must(Op{Kind: OpRemoveXattr, Ino: f, Name: "user.x"})
		r.dropAll("later")
		v := r.view().At(s)
		_, err := v.GetAttr(f)
		_, xerr := v.GetXattr(f, "user.x")
		es, _, eerr := v.Extents(f, 0, 9, 9)
		if !errs.Has(err, errs.NotFound) || !errs.Has(xerr, errs.NotFound) || len(es) != 0 || eerr != nil {
			t.Fatalf("file %d is in it: %v, %v, %v %v", i, err, xerr, es, eerr)
		}
		if got := r.walked(); len(got) != 1 || !got[ref{*blockName(2), 9}] {
			t.Fatalf("blocks %v", got)
		}
		r.must(Op{Kind: OpUnlink, Parent: 1, Name: fmt.Sprint(i)})
		if got := r.walked(); len(got) != 0 {
			t.Fatalf("blocks %v", got)
		}
	}
}

// A file goes while the newest snapshot is being dropped, which still keeps something for the one before.
func TestRemovalDuringDrop(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	f := r.create(1, "f", sIFREG)
	r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 9, Block: blockName(1)}, {Off: 9, Len: 9, Block: blockName(2)}}})
	was := see(t, r.view())
	old := r.snapshot("old")
	r.snapshot("new")
	r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 9, Block: blockName(3)}, {Off: 18, Len: 9, Block: blockName(4)}}})
	r.m.few = 1
	for more, step := true, 0; more; step++ {
		more = r.dropStep("new")
		if step == 0 {
			r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f"})
		}
		was.same(t, "the old one", see(t, r.view().At(old)))
		if got := r.walked(); !got[ref{*blockName(1), 9}] || !got[ref{*blockName(2), 9}] || !more && len(got) != 2 {
			t.Fatalf("step %d: %v", step, got)
		}
	}
	r.dropAll("old")
	r.clean()
}

// clean wants nothing of snapshots in the state.
func (r *replica) clean() {
	r.t.Helper()
	v := r.view()
	s := &v.s
	for _, tag := range []byte{tagSnapshot, tagPast, tagRemains} {
		lo := s.Key(tag)
		s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
			r.t.Fatalf("%c %x is left", tag, k)
			return false
		})
	}
	c := s.counters()
	if c.Newest != 0 || c.Below != 0 || c.Later != nil || c.Remains != 0 {
		r.t.Fatalf("%+v", c)
	}
}

func TestSnapshotRefusals(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	refuse := func(c Command, want errs.Class) {
		t.Helper()
		before := r.dumpBut()
		if res := r.apply(c); errs.Class(res.Err) != want || res.Index != r.index {
			t.Fatalf("%+v, want %v", res, want)
		}
		if r.dumpBut() != before {
			t.Fatal("a refused command changed the state")
		}
	}
	take := func(name string) Command { return Command{Snapshot: &TakeSnapshot{Name: name}} }
	long := string(bytes.Repeat([]byte{'x'}, MaxName+1))
	for _, name := range []string{"", ".", "..", "a/b", "a\x00", long} {
		refuse(take(name), errs.Invalid)
		refuse(Command{DropSnapshot: name}, errs.Invalid)
	}
	refuse(Command{Snapshot: &TakeSnapshot{Name: "a", Time: math.MaxInt64}}, errs.Invalid)
	refuse(Command{Snapshot: &TakeSnapshot{Name: "a"}, Barrier: true}, errs.Invalid)
	refuse(Command{DropSnapshot: "a"}, errs.NotFound)
	gone := r.snapshot("gone")
	r.dropAll("gone")
	refuse(Command{DropSnapshot: "gone"}, errs.NotFound)
	if _, err := r.view().At(gone).GetAttr(1); !errs.Has(err, errs.NotFound) {
		t.Fatalf("a dropped snapshot is read: %v", err)
	}
	if _, err := r.view().At(gone).Stat(); !errs.Has(err, errs.NotFound) {
		t.Fatalf("a dropped snapshot is read: %v", err)
	}
	for i := range MaxSnapshots {
		r.apply(take(fmt.Sprint(i)))
	}
	refuse(take("7"), errs.Exists)
	refuse(take("more"), errs.TooLarge)
}

func TestNoSnapshotOfWhatIsBeingDeleted(t *testing.T) {
	db := openDB(t)
	defer db.Close()
	sp := spaceOf{space, ids.Volume(5).Group()}
	root := ids.Volume(5).Root()
	index := uint64(0)
	apply := func(c Command) *Results {
		t.Helper()
		var m Machine
		index++
		b := db.NewIndexedBatch()
		res := m.ApplyTo(b, sp, index, wire.MustMarshal(c))
		if err := b.Commit(pebble.NoSync); err != nil {
			t.Fatal(err)
		}
		return res
	}
	s := apply(Command{Open: &OpenSession{Node: 1}}).Session
	retire := func() Result {
		return apply(Command{Session: s, Ops: []Op{{Kind: OpRetire, Ino: root}}}).Ops[0]
	}
	apply(Command{Snapshot: &TakeSnapshot{Name: "a"}})
	refusedAs(t, "retire with a snapshot", retire(), errs.NotEmpty)
	if res := apply(Command{DropSnapshot: "a"}); res.Err != 0 || res.More {
		t.Fatalf("%+v", res)
	}
	refusedAs(t, "retire", retire(), 0)
	if res := apply(Command{Snapshot: &TakeSnapshot{Name: "b"}}); errs.Class(res.Err) != errs.NotFound {
		t.Fatalf("%+v", res)
	}
}

// many writes n extents of one block each to ino, from an offset on.
func (r *replica) many(ino ids.Inode, n int) {
	r.t.Helper()
	for at := 0; at < n; {
		op := Op{Kind: OpWrite, Ino: ino}
		for ; at < n && len(op.Extents) < 8000; at++ {
			op.Extents = append(op.Extents, Extent{Off: uint64(at) << 20, Len: ids.MaxBlock, Block: &ids.BlockName{byte(at), byte(at >> 8), byte(at >> 16)}})
		}
		r.must(op)
		r.log = nil
	}
}

// A command does a bounded part of what snapshots cost, whatever it removes.
func TestLargeFileGoesInParts(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	const n = 3*stepKeys + 20
	f := r.create(1, "f", sIFREG)
	r.many(f, n)
	s := r.snapshot("s")
	was := len(r.walked())
	r.must(Op{Kind: OpPunch, Ino: f, Off: 100 << 20, Len: 10 << 20}) // kept before it is buried
	changes := r.watch()
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f"})
	for steps := 0; ; steps++ {
		v := r.view()
		if es, _, err := v.At(s).Extents(f, 0, math.MaxInt, math.MaxInt); err != nil || len(es) != n {
			t.Fatalf("%d extents, %v", len(es), err)
		}
		if len(r.walked()) != was {
			t.Fatalf("%d blocks, want %d", len(r.walked()), was)
		}
		r.check()
		if v.s.counters().Remains == 0 {
			if steps != 3 {
				t.Fatalf("it took %d commands more", steps)
			}
			break
		}
		r.create(1, fmt.Sprint("g", steps), sIFREG)
	}
	if _, freed := changes(); len(freed) != 0 {
		t.Fatalf("%d blocks are gone, and in a snapshot", len(freed))
	}
	steps := r.dropAll("s")
	if _, freed := changes(); steps != 4 || len(freed) != n {
		t.Fatalf("%d steps, %d blocks", steps, len(freed))
	}
	if len(r.walked()) != 0 {
		t.Fatal("blocks are left")
	}
	r.clean()
}

// However much has to be kept at once, no operation is refused for it: a node has accepted it under
// a lease by then, and what comes after it would be done to the file as it was.
func TestMuchToKeepTakesSeveralCommands(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	const size = 3 << 20
	cuts := map[string]Op{
		"truncate": {Kind: OpSetAttr, Mask: SetSize},
		"punch":    {Kind: OpPunch, Len: MaxFile},
		"write":    {Kind: OpWrite, Extents: []Extent{{Len: size}}},
	}
	for what, op := range cuts {
		r := newReplica(t)
		data := bytes.Repeat([]byte{7}, MaxInline)
		ops := []Op{}
		for range 2 { // one alone might fit
			f := r.create(1, fmt.Sprint("f", r.index), sIFREG)
			for at := uint64(0); at < size; at += MaxInline {
				r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Off: at, Len: MaxInline, Data: data}}})
			}
			op.Ino = f
			ops = append(ops, op, Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 3, Data: []byte("new")}}})
		}
		was := see(t, r.view())
		s := r.snapshot("s")
		r.m.little = 1 << 20
		before := present(r)
		c := Command{Session: r.session, Seq: r.seq[r.session] + 1, Ops: ops, Rules: Rules}
		if res := r.apply(c); !res.More || errs.Class(res.Err) != errs.Busy || res.Index != r.index {
			t.Fatalf("%s: %+v", what, res)
		}
		if present(r) != before {
			t.Fatalf("%s: a part of it is done", what)
		}
		res := r.ops(r.session, ops...)
		for _, o := range res.Ops {
			if o.Err != 0 {
				t.Fatalf("%s: %+v", what, o)
			}
		}
		if r.again < 4 || r.again > 7 {
			t.Fatalf("%s: sent again %d times", what, r.again)
		}
		if got := readFile(t, r.view(), op.Ino, 9); string(bytes.TrimRight(got, "\x00")) != "new" {
			t.Fatalf("%s: %d bytes, %q", what, len(got), got[:min(9, len(got))])
		}
		was.same(t, "the snapshot", see(t, r.view().At(s)))
		r.check()
		r.dropAll("s")
		r.clean()
		r.close()
	}
}

// What was written since the snapshot, or is kept already, does not count: a file that was small
// then can be emptied however large it is.
func TestOnlyWhatIsToBeKeptCounts(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	r.m.little = 1 << 20
	f := r.create(1, "f", sIFREG)
	data := make([]byte, MaxInline)
	r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: MaxInline, Data: data}}})
	was := see(t, r.view())
	s := r.snapshot("s")
	fill := func() {
		t.Helper()
		for at := uint64(0); at < 2*r.m.little; at += MaxInline {
			r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Off: at, Len: MaxInline, Data: data}}})
		}
	}
	fill()
	r.must(Op{Kind: OpSetAttr, Ino: f, Mask: SetSize})
	fill()
	r.must(Op{Kind: OpPunch, Ino: f, Len: MaxFile})
	fill()
	r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: math.MaxUint32}}})
	if r.again != 0 {
		t.Fatalf("sent again %d times", r.again)
	}
	was.same(t, "the snapshot", see(t, r.view().At(s)))
	r.check()
}

// A power loss between, or in, the steps of a drop takes nothing from the other snapshots.
func TestDropWithCrashes(t *testing.T) {
	r := newReplica(t)
	r.m.few = 5
	story(r)
	names := []string{"a", "b", "c", "d"}
	images := map[string]image{}
	for i, n := range names {
		images[n] = see(t, r.view())
		r.snapshot(n)
		r.must(Op{Kind: OpWrite, Ino: 3, Extents: []Extent{{Off: 5000 * uint64(i), Len: 70, Block: blockName(byte(i + 20))}, {Off: 3, Len: 1, Data: []byte(n)}}})
		r.must(Op{Kind: OpSetXattr, Ino: 3, Name: "user." + n, Value: []byte(n)})
		r.create(2, n, sIFREG)
	}
	r.must(Op{Kind: OpUnlink, Parent: 2, Name: "file"})
	now := see(t, r.view())
	log := r.log
	r.close()

	fs := vfs.NewCrashableMem()
	open := func() (*pebble.DB, uint64) {
		db, err := pebble.Open("", &pebble.Options{FS: fs, Logger: quiet{}, FormatMajorVersion: pebble.FormatNewest})
		if err != nil {
			t.Fatal(err)
		}
		s := newStore(db, nil, space)
		at, ok := s.Get([]byte("F-applied"))
		if !ok {
			return db, 0
		}
		return db, number(at, 0)
	}
	more := false
	lost := 0
	db, at := open()
	next := func(i int) { // the commands of the log that are not applied, up to i
		for ; at < uint64(i); at++ {
			m := Machine{few: 5}
			b := db.NewIndexedBatch()
			res := m.ApplyTo(b, space, at+1, log[at])
			if res.Err != 0 {
				t.Fatalf("%+v", res)
			}
			more = res.More
			if err := b.Set([]byte("F-applied"), (&store{}).Key(0, at+1)[1:], nil); err != nil {
				t.Fatal(err)
			}
			if err := b.Commit(pebble.NoSync); err != nil {
				t.Fatal(err)
			}
		}
	}
	next(len(log))
	steps := 0
	for _, n := range []string{"b", "d", "a", "c"} {
		delete(images, n)
		for more = true; more; steps++ {
			log = append(log, wire.MustMarshal(Command{DropSnapshot: n}))
			next(len(log))
			if steps%3 == 0 {
				if err := db.Flush(); err != nil {
					t.Fatal(err)
				}
			}
			fs = fs.CrashClone(vfs.CrashCloneCfg{})
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}
			was := at
			if db, at = open(); at < was {
				lost++
			}
			next(len(log))
			v := NewView(db, space)
			list, err := v.Snapshots()
			if err != nil || len(list) != len(images) {
				t.Fatalf("%+v %v", list, err)
			}
			for _, s := range list {
				im := images[s.Name]
				im.same(t, s.Name, see(t, v.At(s)))
			}
			now.same(t, "the present", see(t, v))
			left, err := v.Dropping()
			if err != nil || more != (len(left) == 1 && left[0].Name == n) {
				t.Fatalf("%+v %v, more %v", left, err, more)
			}
		}
	}
	if steps < 8 || lost == 0 {
		t.Fatalf("%d steps, %d of them lost", steps, lost)
	}
	c := &replica{t: t, db: db}
	c.clean()
	db.Close()
}

// processor returns what this process has used of the processors.
func processor(b *testing.B) time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func benchmark(b *testing.B, snapshots int, setup func(r *replica), op func(r *replica, i int) []Op) {
	r := newReplica(b)
	defer r.close()
	setup(r)
	for i := range snapshots {
		r.snapshot(fmt.Sprint(i))
	}
	i := 0
	b.ReportAllocs()
	began := processor(b)
	for b.Loop() {
		r.log = nil
		if res := r.ops(r.session, op(r, i)...); res.Err != 0 || res.Ops[0].Err != 0 {
			b.Fatalf("%+v", res)
		}
		i++
	}
	b.ReportMetric(float64(processor(b)-began)/float64(i), "cpu-ns/op") // others may use the machine
}

// BenchmarkSnapshot is what commands cost without a snapshot, after one, and after many.
func BenchmarkSnapshot(b *testing.B) {
	files := func(r *replica) {
		for i := range 4096 {
			f := r.create(1, fmt.Sprint(i), sIFREG)
			r.must(Op{Kind: OpWrite, Ino: f, Extents: []Extent{{Len: 4096, Block: blockName(1)}}})
		}
	}
	for _, n := range []int{0, 1, 10} {
		b.Run(fmt.Sprintf("chmod/%d", n), func(b *testing.B) {
			benchmark(b, n, files, func(_ *replica, i int) []Op {
				return []Op{{Kind: OpSetAttr, Ino: ids.Inode(2 + i%4096), Mask: SetMode, Mode: uint32(i & 0o777)}}
			})
		})
		b.Run(fmt.Sprintf("create/%d", n), func(b *testing.B) {
			benchmark(b, n, files, func(_ *replica, i int) []Op {
				return []Op{{Kind: OpCreate, Parent: 1, Name: fmt.Sprint("n", i), Mode: sIFREG}}
			})
		})
		b.Run(fmt.Sprintf("overwrite/%d", n), func(b *testing.B) {
			benchmark(b, n, files, func(_ *replica, i int) []Op {
				return []Op{{Kind: OpWrite, Ino: ids.Inode(2 + i%4096), Extents: []Extent{{Len: 4096, Block: blockName(2)}}}}
			})
		})
	}
}

// BenchmarkTerabyte removes, and empties, a file of 1 MiB extents.
func BenchmarkTerabyte(b *testing.B) {
	for _, what := range []string{"remove", "truncate"} {
		for n := range 2 {
			b.Run(fmt.Sprintf("%s/%d", what, n), func(b *testing.B) {
				var used time.Duration
				for b.Loop() {
					b.StopTimer()
					r := newReplica(b)
					f := r.create(1, "f", sIFREG)
					r.many(f, 1<<20)
					if n > 0 {
						r.snapshot("s")
					}
					op := Op{Kind: OpUnlink, Parent: 1, Name: "f"}
					if what == "truncate" {
						op = Op{Kind: OpSetAttr, Ino: f, Mask: SetSize}
					}
					began := processor(b)
					b.StartTimer()
					r.must(op)
					b.StopTimer()
					used += processor(b) - began
					r.close()
					b.StartTimer()
				}
				b.ReportMetric(float64(used)/float64(b.N), "cpu-ns/op")
			})
		}
	}
}
