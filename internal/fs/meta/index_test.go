package meta

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// derivedTags are all keys of the index.
var derivedTags = append([]byte{tagIndex}, indexTags...)

// dumpPrimary is dumpBut without the index.
func (r *replica) dumpPrimary(but ...byte) string { return r.dumpBut(append(but, derivedTags...)...) }

func (r *replica) indexCommand(c IndexCommand) *Results {
	r.t.Helper()
	res := r.apply(Command{Rules: Rules, Index: &c})
	if res.Err != 0 {
		r.t.Fatalf("%+v", res)
	}
	return res
}

// catchUp does ChoreIndex, and returns the number of commands.
func (r *replica) catchUp() (steps int) {
	r.t.Helper()
	for ; must1(r.view().IndexBehind()); steps++ {
		if due := r.indexCommand(IndexCommand{}).Due&ChoreIndex != 0; due != must1(r.view().IndexBehind()) {
			r.t.Fatalf("the results say that the index is behind: %v", due)
		}
	}
	return steps
}

// follower knows a volume's blocks from the journal alone.
type follower struct {
	seq    uint64
	blocks map[ids.BlockName]bool // nil: it has to list them
	lists  int
}

// checkIndex compares the queries of a complete index, and what its journal has told, with a scan.
func (r *replica) checkIndex() {
	r.t.Helper()
	v, f := r.view(), &r.follower
	listed := map[ids.BlockName]uint32{}
	var last ids.BlockName
	err := v.Blocks(ids.BlockName{}, func(name ids.BlockName, size uint32) bool {
		if len(listed) > 0 && bytes.Compare(last[:], name[:]) >= 0 {
			r.t.Fatalf("block %x follows %x", name, last)
		}
		listed[name], last = size, name
		return true
	})
	if errs.Has(err, errs.Busy) && must1(v.IndexProgress()) < 100 {
		return
	}
	walked := map[ids.BlockName]bool{}
	if err := cmp.Or(err, v.WalkBlocks(func(name ids.BlockName, need uint32) bool {
		if size, ok := listed[name]; !ok || size < need || !must1(v.References([]ids.BlockName{name}))[0] {
			r.t.Fatalf("the index lacks %d bytes of block %x: %d, %v", need, name, size, ok)
		}
		walked[name] = true
		return true
	})); err != nil {
		r.t.Fatalf("%v", err)
	}
	if state := v.s.index(); !state.behind() && len(listed) != len(walked) {
		r.t.Fatalf("the index has %d blocks, the volume %d", len(listed), len(walked))
	}
	for {
		changes, next, err := v.BlockChanges(f.seq, 3)
		if f.blocks == nil || errs.Has(err, errs.Stale) {
			f.seq, f.blocks, f.lists = must1(v.BlockSequence()), map[ids.BlockName]bool{}, f.lists+1
			for name := range listed {
				f.blocks[name] = true
			}
		} else if err != nil || len(changes) > 0 != (next > f.seq) {
			r.t.Fatalf("%d changes from %d to %d: %v", len(changes), f.seq, next, err)
		}
		if len(changes) == 0 {
			break
		}
		for _, c := range changes {
			if f.blocks[c.Name] = true; c.Released {
				delete(f.blocks, c.Name)
			}
		}
		f.seq = next
	}
	if !maps.EqualFunc(f.blocks, listed, func(bool, uint32) bool { return true }) {
		r.t.Fatalf("the journal leads to %d blocks, the index has %d", len(f.blocks), len(listed))
	}
	if lacking := verified(r.t, v); lacking != "" {
		r.t.Fatalf("the index lacks %s", lacking)
	}
	if got := flaws(r.t, v, checkAtOnce); slices.ContainsFunc(got, func(f string) bool { return strings.Contains(f, "wrong index") }) {
		r.t.Fatalf("%q", got)
	}
}

// verified returns what VerifyReferences finds, in small steps.
func verified(t fataler, v View) string {
	for from := []byte(nil); ; {
		lacking, next, err := v.VerifyReferences(from, 7)
		if err != nil {
			t.Fatalf("%v", err)
		}
		if from = next; lacking != "" || next == nil {
			return lacking
		}
	}
}

func numbered(n int) *ids.BlockName {
	var name ids.BlockName
	binary.BigEndian.PutUint64(name[:], uint64(n)*0x9e3779b97f4a7c15)
	return &name
}

// fill writes a file of whole blocks with the numbers from first on.
func (r *replica) fill(name string, first, blocks int) ids.Inode {
	r.t.Helper()
	op := Op{Kind: OpWrite, Ino: r.create(1, name, sIFREG)}
	for i := range blocks {
		op.Extents = append(op.Extents, Extent{Off: uint64(i) * ids.MaxBlock, Len: ids.MaxBlock, Block: numbered(first + i)})
	}
	r.must(op)
	return op.Ino
}

// busyVolume changes a volume at random with commands of the given rules.
type busyVolume struct {
	*replica
	g       *gen
	rules   uint8
	taken   []string
	pending []TxID
	images  map[uint64]image
}

// checkSnapshots wants each snapshot to look the same before, during and after a build.
func (b *busyVolume) checkSnapshots() {
	all := must1(b.view().Snapshots())
	if _, n, _ := b.view().NewestSnapshot(); n != len(all) {
		b.t.Fatalf("%d snapshots, want %d", n, len(all))
	}
	if len(all) == 0 {
		return
	}
	s := all[b.g.Intn(len(all))]
	if named, _, _ := b.view().SnapshotNamed(s.Name); named != s {
		b.t.Fatalf("%+v, want %+v", named, s)
	}
	im := b.images[s.ID]
	im.same(b.t, s.Name, see(b.t, b.view().At(s)))
}

func (b *busyVolume) change() {
	g, c := b.g, Command{}
	switch x := g.Intn(24); {
	case x == 0 && len(b.taken) < 5:
		b.taken = append(b.taken, fmt.Sprint("s", b.index))
		b.images[b.index+1] = see(b.t, b.view())
		c.Snapshot = &TakeSnapshot{Name: b.taken[len(b.taken)-1]}
	case x <= 2 && len(b.taken) > 0:
		c.DropSnapshot = b.taken[g.Intn(len(b.taken))]
	case x == 3:
		b.pending = append(b.pending, TxID{Node: 1, Nonce: uint64(len(b.pending) / 3)})
		c.Tx = &TxCommand{Step: TxPin, ID: b.pending[len(b.pending)-1], Block: blockName(byte(g.Intn(9))), Count: 77}
	case x == 4 && len(b.pending) > 0:
		c.Tx = &TxCommand{Step: []TxStep{TxAbort, TxCommit, TxKeep, TxForget}[g.Intn(4)], ID: b.pending[g.Intn(len(b.pending))], Time: 1}
	case x == 5:
		moves := b.moves()
		c.Relocate = &Relocate{Moves: moves[:min(len(moves), g.Intn(9))]}
	case x == 6:
		ino := g.ino()
		if a, err := b.view().GetAttr(ino); err != nil || a.Mode&sIFMT != sIFREG {
			return
		}
		if c.Fold = b.folds(ino, 0); c.Fold == nil {
			return
		}
	case x == 7:
		c.Session, c.Ops = g.session, []Op{{Kind: OpSetAttr, Ino: g.ino(), Mask: SetUid, Uid: uint32(g.Intn(4))}}
	case x == 8 && b.rules >= indexRules:
		page, _, _ := b.view().QueuedBlocks(nil, 2) // none during a build
		for i := range page {
			page[i].Dead = uint32(g.Intn(3) * 500)
		}
		c.Index = &IndexCommand{Surveyed: page, Rebuild: g.Intn(8) == 0}
	case x <= 12 && b.rules >= indexRules:
		c.Index = &IndexCommand{}
	default:
		c = g.command(b.index)
	}
	c.Rules = b.rules
	if res := b.apply(c); c.DropSnapshot != "" && !res.More {
		b.taken = slices.DeleteFunc(b.taken, func(s string) bool { return s == c.DropSnapshot })
	}
	if c.End != 0 {
		g.session, g.seq = b.apply(Command{Open: &OpenSession{Node: 1, Nonce: b.index}}).Session, 0
	}
}

// A volume of an older release is indexed while all kinds of commands change it. Power fails after each of them.
func TestIndexIsBuiltWhileTheVolumeChanges(t *testing.T) {
	busy, compared, lost := 0, 0, 0
	for seed := range int64(6) {
		fs := vfs.NewCrashableMem()
		open := func() *pebble.DB {
			return must1(pebble.Open("", &pebble.Options{FS: fs, Logger: quiet{}, FormatMajorVersion: pebble.FormatNewest}))
		}
		r := &replica{t: t, db: openDB(t), m: Machine{Records: new(RecordCache), few: 1 + int(seed)}}
		b := &busyVolume{replica: r, g: &gen{Rand: rand.New(rand.NewSource(seed)), maxIno: 12}, rules: indexRules - 1, images: map[uint64]image{}}
		b.g.session = r.apply(Command{Open: &OpenSession{Node: 1}}).Session
		for range 150 {
			b.change()
		}
		if _, err := r.view().References(nil); !errs.Has(err, errs.Busy) || r.dumpBut() != r.dumpPrimary() {
			t.Fatalf("older rules have made an index: %v", err)
		}
		b.rules = Rules
		crashing, applied := open(), []byte("applied")
		for i := range 250 {
			b.change()
			r.check()
			b.checkSnapshots()
			if must1(r.view().IndexProgress()) < 100 {
				busy++
			} else {
				compared++
			}
			if seed > 0 || i > 60 {
				continue
			}
			s := newStore(crashing, nil, space)
			at := uint64(0)
			if v, ok := s.Get(applied); ok {
				at = number(v, 0)
			}
			for lost += min(1, max(0, len(r.log)-1-int(at))); int(at) < len(r.log); at++ {
				batch := crashing.NewIndexedBatch()
				r.m.ApplyTo(batch, space, at+1, r.log[at])
				batch.Set(applied, binary.BigEndian.AppendUint64(nil, at+1), nil)
				if err := batch.Commit(&pebble.WriteOptions{Sync: at%3 == 0}); err != nil {
					t.Fatal(err)
				}
			}
			if got := dump(t, crashing); !strings.Contains(r.dumpBut(), got[:strings.LastIndex(got, "\nap ")]) {
				t.Fatalf("the replica differs after power loss %d", i)
			}
			fs = fs.CrashClone(vfs.CrashCloneCfg{})
			crashing.Close()
			crashing = open()
		}
		crashing.Close()
		r.catchUp()
		r.check()
		r.replay()
		r.close()
	}
	if busy < 100 || compared < 100 || lost < 10 {
		t.Errorf("%d commands during builds, %d with an index, %d power losses lost commands", busy, compared, lost)
	}
}

// The power fails after each step of a build, with or without that step on the disk. No state in between calls a block
// unused, and the build ends with the index of a replica that never stopped.
func TestPowerFailsAtEachStepOfABuild(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	story(r)
	sequel(r)
	r.tx(TxCommand{Step: TxPin, Count: 3, Block: blockName(1)}, 0)
	var used []ids.BlockName
	if err := r.view().WalkBlocks(func(name ids.BlockName, _ uint32) bool { used = append(used, name); return true }); err != nil {
		t.Fatal(err)
	}
	fs := vfs.NewCrashableMem()
	open := func() *pebble.DB {
		return must1(pebble.Open("", &pebble.Options{FS: fs, Logger: quiet{}, FormatMajorVersion: pebble.FormatNewest}))
	}
	db := open()
	defer func() { db.Close() }()
	it := must1(r.db.NewIter(nil))
	for it.First(); it.Valid(); it.Next() {
		db.Set(it.Key(), it.Value(), pebble.Sync)
	}
	it.Close()

	r.m.few = 1
	r.indexCommand(IndexCommand{Rebuild: true})
	first := len(r.log) - 1
	steps := r.catchUp()
	for i := first; i < len(r.log); i++ {
		for _, sync := range []bool{false, true} {
			before, batch := dump(t, db), db.NewIndexedBatch()
			r.m.ApplyTo(batch, space, uint64(i+1), r.log[i])
			if err := batch.Commit(&pebble.WriteOptions{Sync: sync}); err != nil {
				t.Fatal(err)
			}
			fs = fs.CrashClone(vfs.CrashCloneCfg{})
			db.Close()
			db = open()
			has, err := NewView(db, space).References(used)
			if slices.Contains(has, false) || err != nil && !errs.Has(err, errs.Busy) || (dump(t, db) == before) == sync {
				t.Fatalf("after step %d, synced %v: %v, %v", i-first, sync, has, err)
			}
		}
	}
	if r.check(); dump(t, db) != r.dumpBut() || steps < 10 || len(used) < 2 {
		t.Errorf("the replicas differ after %d steps for %d blocks", steps, len(used))
	}
}

// The work of one command is bounded, however many extents it removes.
func TestLargeRemovalsAreDeferred(t *testing.T) {
	const few, blocks = 4, 100
	for name, op := range map[string]Op{
		"truncate": {Kind: OpSetAttr, Mask: SetSize},
		"unlink":   {Kind: OpUnlink, Parent: 1, Name: "f"},
	} {
		r := newReplica(t)
		r.m.few = few
		op.Ino = r.fill("f", 0, blocks)
		r.check()
		if res := r.ops(r.session, op); res.Due&ChoreIndex == 0 || must1(r.view().BlockTotals()).Blocks < blocks-promptSteps*few {
			t.Fatalf("%s: %+v, %+v", name, res, must1(r.view().BlockTotals()))
		}
		r.check()
		want := uint64(0)
		if name == "truncate" { // a reference comes back before its removal
			r.must(Op{Kind: OpWrite, Ino: op.Ino, Extents: []Extent{{Off: 50 * ids.MaxBlock, Len: 7, Block: numbered(50)}}})
			want++
		}
		if steps := r.catchUp(); steps < blocks/few-promptSteps-1 || must1(r.view().BlockTotals()).Blocks != want {
			t.Errorf("%s: after %d steps: %+v", name, steps, must1(r.view().BlockTotals()))
		}
		if r.check(); r.follower.lists != 1 {
			t.Errorf("%s: the journal broke", name)
		}
		r.close()
	}
}

// A removal that is too large to defer leaves the index in service, and a sweep finds what it has released.
func TestSweep(t *testing.T) {
	const blocks = maxDeferredSteps + promptSteps + 20
	r := newReplica(t)
	defer r.close()
	r.m.few = 1
	r.fill("other", blocks-2, 4) // it shares two blocks
	ino := r.fill("f", 0, blocks)
	changes := r.watch()
	r.must(Op{Kind: OpSetAttr, Ino: ino, Mask: SetSize})
	r.must(Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Off: (blocks - 5) * ids.MaxBlock, Len: 7, Block: numbered(blocks - 5)}}})
	if _, err := r.view().BlockTotals(); err != nil {
		t.Fatal(err)
	}
	r.check()
	r.m.few = 3
	r.catchUp()
	r.check()
	if added, released := changes(); len(added) > 0 || len(released) != blocks-3 || must1(r.view().BlockTotals()).Blocks != 5 {
		t.Errorf("%d blocks are added and %d released: %+v", len(added), len(released), must1(r.view().BlockTotals()))
	}
}

func TestJournalRefusesWhatItCannotContinue(t *testing.T) {
	a, b := newReplica(t), newReplica(t)
	defer a.close()
	defer b.close()
	stale := func(what string, r *replica, after uint64) {
		t.Helper()
		if _, _, err := r.view().BlockChanges(after, 1); !errs.Has(err, errs.Stale) {
			t.Errorf("%s: %v", what, err)
		}
	}
	told := 0
	a.m.OnJournal = func() { told++ }
	a.fill("same", 0, 3)
	b.fill("same", 0, 3)
	common := must1(a.view().BlockSequence())
	a.fill("again", 0, 3)
	a.fill("lost", 3, 2)
	lost := must1(a.view().BlockSequence())
	stale("ahead of a recovered volume", b, lost)
	b.fill("other", 5, 2)
	stale("at its head", b, lost)
	b.fill("more", 7, 2)
	stale("behind its head", b, lost)
	if changes, _, err := b.view().BlockChanges(common, 9); err != nil || len(changes) != 4 || changes[0] != (BlockChange{*numbered(5), ids.MaxBlock, false}) || told != 2 {
		t.Errorf("the common history: %v, %v; told %d times", changes, err, told)
	}

	a.indexCommand(IndexCommand{Rebuild: true})
	stale("before a rebuild", a, lost)
	rebuilt := must1(a.view().BlockSequence())
	a.fill("many", 10, journalLeast)
	recent := must1(a.view().BlockSequence())
	a.fill("most", 10+journalLeast, journalLeast/2)
	stale("trimmed", a, rebuilt)
	if changes, next, err := a.view().BlockChanges(recent, journalLeast); err != nil || len(changes) != journalLeast/2 || next != must1(a.view().BlockSequence()) || rebuilt <= lost {
		t.Errorf("%d changes up to %d: %v", len(changes), next, err)
	}
}

// After a recovery, no collection number of the discarded history vouches for a block, now or later.
func TestDiscardedCollectionNumbers(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	write := Op{Kind: OpWrite, Ino: r.create(1, "f", sIFREG), Extents: []Extent{{Len: 1, Block: numbered(1)}}}
	expect := func(c Command, want errs.Class) {
		t.Helper()
		c.Session, c.Ops = r.session, []Op{write}
		if res := r.apply(c); errs.Class(res.Err) != want {
			t.Errorf("with rules %d, era %d and number %d: %+v", c.Rules, c.Era, c.Stored, res)
		}
	}
	expect(Command{Rules: eraRules - 1, Stored: 1}, 0)
	expect(Command{Rules: Rules, Stored: 1}, errs.BlockTooOld)
	expect(Command{Rules: Rules}, 0)
	for range 3 { // the discarded history may have collected what was stored at any of its numbers
		for stored := range uint64(5) {
			expect(Command{Rules: Rules, Era: 1, Stored: stored}, errs.BlockTooOld)
		}
		n := must1(r.view().Stat()).Collections
		expect(Command{Rules: Rules, Era: 1, Stored: n}, 0)
		if r.apply(Command{Rules: Rules, Era: 1, Collect: n + 1}); must1(r.view().Stat()).Collections != n+1 {
			t.Fatal("the collections do not continue")
		}
	}
}

// Check finds each missing key of the index, no single one makes a block look unused, and a rebuild repairs it.
func TestWrongIndex(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	story(r)
	sequel(r)
	r.m.few = 0
	r.tx(TxCommand{Step: TxPin, Count: 3, Block: blockName(1)}, 0)
	r.indexCommand(IndexCommand{Surveyed: []Survey{{Name: *blockName(9), Live: 100, Dead: 900}}})
	r.golden(t, "testdata/index.golden", derivedTags...)
	s, tried := newStore(r.db, nil, space), map[byte]bool{}
	for _, tag := range []byte{tagReference, tagQueued, tagSparse, tagOwner, tagVersion, tagName} {
		s.Scan(s.Key(tag), s.Key(tag+1), func(k, _ []byte) bool {
			b := r.db.NewIndexedBatch()
			defer b.Close()
			b.Delete(append(s.Key(tag), k...), nil)
			v := NewView(b, space)
			if got := flaws(t, v, 9); len(got) != 1 || !strings.Contains(got[0], "wrong index") {
				t.Errorf("without %c %x: %q", tag, k, got)
			}
			if has := must1(v.References([]ids.BlockName{*blockName(1), *blockName(2), *blockName(9)})); !slices.Equal(has, []bool{true, false, true}) {
				t.Errorf("without %c %x: %v", tag, k, has)
			}
			if lacking := verified(t, v); (lacking != "") != (tag == tagReference) {
				t.Errorf("without %c %x, the verification finds %q", tag, k, lacking)
			}
			r.m.ApplyTo(b, space, r.index+1, wire.MustMarshal(Command{Rules: Rules, Index: &IndexCommand{Rebuild: true}}))
			flawless(t, v)
			tried[tag] = must1(v.IndexProgress()) == 100
			return true
		})
		if !tried[tag] {
			t.Errorf("no key %c was removed and rebuilt", tag)
		}
	}
}

// Blocks starts anywhere, and does not read every reference of a popular block.
func TestBlocksSkipsReferences(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	op := Op{Kind: OpWrite, Ino: r.create(1, "f", sIFREG)}
	for i := range 3 * 2 * skipReferences {
		op.Extents = append(op.Extents, Extent{Off: uint64(i), Len: 1, Block: blockName(byte(i % 3))})
	}
	r.must(op)
	var got []byte
	if err := r.view().Blocks(*blockName(1), func(name ids.BlockName, _ uint32) bool { got = append(got, name[0]); return true }); err != nil || string(got) != "\x01\x02" {
		t.Errorf("%v, %v", got, err)
	}
}

// A survey orders blocks by their emptiness, and one that has missed a change leaves its block queued.
func TestSurveys(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	ino := r.fill("f", 0, 4)
	punch := func(block, bytes uint64) Chores {
		return r.ops(r.session, Op{Kind: OpPunch, Ino: ino, Off: block * ids.MaxBlock, Len: bytes}).Due
	}
	if due := punch(0, ids.MaxBlock); due != 0 {
		t.Errorf("a whole block is gone, and %v is due", due)
	}
	if punch(1, ids.MaxBlock/4); punch(2, ids.MaxBlock/2) != ChoreCompact {
		t.Error("no compaction is due")
	}
	page, _, _ := r.view().QueuedBlocks(nil, 9)
	for i := range page {
		page[i].Live = 0
		r.view().BlockExtents(page[i].Name, func(_ ids.Inode, e Extent) bool { page[i].Live += e.Len; return true })
		page[i].Dead = ids.MaxBlock - page[i].Live
	}
	punch(1, ids.MaxBlock/4+1)
	r.indexCommand(IndexCommand{Surveyed: page, Handled: ids.MaxBlock * 3 / 4})
	r.check()
	if got, want := must1(r.view().BlockTotals()), (BlockTotals{3, ids.MaxBlock * 9 / 4, ids.MaxBlock * 3 / 4, 1, 1}); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
	first, next, _ := r.view().SparseBlocks(nil, 1)
	second, end, _ := r.view().SparseBlocks(next, 1)
	if first[0].Name != *numbered(2) || second[0].Name != *numbered(1) || end != nil {
		t.Errorf("%+v, %+v", first, second)
	}
}

// A file stays listed until the leader has packed its latest version.
func TestPacked(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	ino := r.create(1, "f", sIFREG)
	write := Op{Kind: OpWrite, Ino: ino, Extents: []Extent{{Len: 1, Data: []byte("x")}}}
	listed := func() bool { inos, _, _ := r.view().Inside(0, 9); return len(inos) > 0 }
	if due := r.ops(r.session, write).Due; due != ChorePack {
		t.Errorf("%v is due", due)
	}
	version := r.attr(ino).Version
	r.must(write)
	for i, want := range []bool{true, false} {
		if r.indexCommand(IndexCommand{Packed: []FileVersion{{ino, version + uint64(i)}}}); listed() != want {
			t.Errorf("version %d: listed %v", i, !want)
		}
	}
	r.must(write)
	if r.must(Op{Kind: OpUnlink, Parent: 1, Name: "f"}); listed() {
		t.Error("a removed file is listed")
	}
}

// Check reads a healthy volume's keys a fixed number of times, however few inodes it holds in memory.
func TestCheckIsLinear(t *testing.T) {
	keys := func(files int) int {
		r := newReplica(t)
		defer r.close()
		for i := range files {
			r.fill(fmt.Sprint(i), i, 1)
		}
		c := newChecker(r.view(), 10, func(f Flaw) { t.Errorf("%+v", f) }, nil)
		total := 0
		c.more = func(n int) bool { total += n; return true }
		c.run()
		return total + c.keys
	}
	if few, many := keys(50), keys(500); many > 11*few {
		t.Errorf("%d keys for 50 files, %d for 500", few, many)
	}
}

// watch returns a function that lists the blocks which the journal has added and released since.
func (r *replica) watch() func() (added, released []ids.BlockName) {
	after := must1(r.view().BlockSequence())
	return func() (added, released []ids.BlockName) {
		changes, _, err := r.view().BlockChanges(after, journalLeast)
		if err != nil {
			r.t.Fatalf("%v", err)
		}
		for _, c := range changes {
			if c.Released {
				released = append(released, c.Name)
			} else {
				added = append(added, c.Name)
			}
		}
		return added, released
	}
}

// Removing a file reads the same keys in a small and in a large volume.
func TestCostOfRemoval(t *testing.T) {
	reads := func(others int) int {
		r := newReplica(t)
		defer r.close()
		r.fill("others", 20, others)
		r.fill("f", 0, 20)
		return r.reads(Command{Session: r.session, Ops: []Op{{Kind: OpUnlink, Parent: 1, Name: "f"}}})
	}
	if few, many := reads(100), reads(1000); many != few {
		t.Errorf("%d reads beside 100 blocks, %d beside 1,000", few, many)
	}
}

// BenchmarkIndex is the CPU time of appending an extent, without and with an index.
func BenchmarkIndex(b *testing.B) {
	for _, rules := range []uint8{indexRules - 1, indexRules} {
		for _, what := range []string{"inline", "block"} {
			b.Run(fmt.Sprintf("%s/rules=%d", what, rules), func(b *testing.B) {
				r := &replica{t: b, db: openDB(b)}
				defer r.close()
				c := Command{Rules: rules, Session: r.open(1, 1), Ops: []Op{{Kind: OpCreate, Parent: 1, Name: "f", Mode: sIFREG}}}
				ino, i, began := r.apply(c).Ops[0].Ino, 0, processor(b)
				for ; b.Loop(); i++ {
					e := Extent{Off: uint64(i) * ids.MaxBlock, Len: ids.MaxBlock, Block: numbered(i)}
					if what == "inline" {
						e = Extent{Off: uint64(i) * 4096, Len: 4096, Data: make([]byte, 4096)}
					}
					c.Ops, r.log = []Op{{Kind: OpWrite, Ino: ino, Extents: []Extent{e}}}, nil
					r.apply(c)
				}
				b.ReportMetric(float64(processor(b)-began)/float64(i), "cpu-ns/op")
			})
		}
	}
}
