package meta

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	imageBlocks = 8
	imagePages  = 16 // of each block
	imagePage   = 4096
)

// newImage returns a replica with a file that has an extent for each page.
func newImage(t *testing.T, cache *RecordCache) (*replica, ids.Inode) {
	r := newReplica(t)
	t.Cleanup(r.close)
	r.m.Records = cache
	op := Op{Kind: OpWrite, Ino: r.create(1, "image", sIFREG)}
	for i := range imageBlocks * imagePages {
		op.Extents = append(op.Extents, Extent{Off: uint64(i) * imagePage, Len: imagePage, Block: numbered(i / imagePages), From: uint32(i%imagePages) * imagePage})
	}
	r.must(op)
	return r, op.Ino
}

// overwritePage overwrites one page in each of the image's first blocks.
func overwritePage(ino ids.Inode, page, blocks int) Op {
	op := Op{Kind: OpWrite, Ino: ino}
	for i := range blocks {
		op.Extents = append(op.Extents, Extent{Off: uint64(i*imagePages+page) * imagePage, Len: imagePage, Data: make([]byte, imagePage)})
	}
	return op
}

// An overwrite reads only the extent that it replaces, also in a block that is new or has just been surveyed.
func TestCostOfOverwrites(t *testing.T) {
	for name, before := range map[string]func(*replica, ids.Inode){
		"new":         func(*replica, ids.Inode) {},
		"overwritten": func(r *replica, ino ids.Inode) { r.must(overwritePage(ino, 0, imageBlocks)) },
		"surveyed": func(r *replica, _ ids.Inode) {
			for i := range imageBlocks {
				r.indexCommand(IndexCommand{Surveyed: []Survey{{Name: *numbered(i), Live: imagePages * imagePage, Changes: 1}}})
			}
		},
	} {
		reads := func(blocks int) int {
			r, ino := newImage(t, new(RecordCache))
			before(r, ino)
			return r.reads(Command{Session: r.session, Ops: []Op{overwritePage(ino, 1, blocks)}})
		}
		if one, all := reads(1), reads(imageBlocks); all-one != imageBlocks-1 {
			t.Errorf("%s: %d reads for one overwrite, %d for %d", name, one, all, imageBlocks)
		}
	}
}

// Whatever happens between two overwrites, the state is that of a replica without a cache.
func TestRecordCacheChangesNoResult(t *testing.T) {
	for name, between := range map[string]func(*testing.T, *replica, ids.Inode){
		"a batch is dropped": func(_ *testing.T, r *replica, ino ids.Inode) {
			r.reads(Command{Session: r.session, Ops: []Op{overwritePage(ino, 1, imageBlocks)}})
		},
		"a snapshot of another history is installed": func(_ *testing.T, r *replica, ino ids.Inode) {
			r.reads(Command{Session: r.session, Ops: []Op{overwritePage(ino, 1, imageBlocks)}})
			m := r.m
			r.m = Machine{}
			r.apply(Command{Barrier: true})
			r.m = m
			r.m.Installed()
		},
		"the index is rebuilt": func(_ *testing.T, r *replica, _ ids.Inode) { r.indexCommand(IndexCommand{Rebuild: true}) },
		"a block is surveyed": func(_ *testing.T, r *replica, _ ids.Inode) {
			r.indexCommand(IndexCommand{Surveyed: []Survey{{Name: *numbered(0), Live: 100, Dead: 900}}})
		},
		"the blocks are released and return": func(_ *testing.T, r *replica, ino ids.Inode) {
			r.must(Op{Kind: OpSetAttr, Ino: ino, Mask: SetSize})
			r.fill("again", 0, imageBlocks)
		},
		"another volume overwrites the same blocks": func(t *testing.T, r *replica, _ ids.Inode) {
			other, ino := newImage(t, r.m.Records)
			other.ops(other.session, overwritePage(ino, 0, imageBlocks), overwritePage(ino, 1, imageBlocks))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, ino := newImage(t, new(RecordCache))
			r.must(overwritePage(ino, 0, imageBlocks))
			between(t, r, ino)
			r.must(overwritePage(ino, 2, imageBlocks))
			r.check()
			r.replay()
		})
	}
}

func TestRecordCacheIsBounded(t *testing.T) {
	r := recordRun{cache: new(RecordCache)}
	for i := range maxCachedRecords + 100 {
		r.put(numbered(i), blockRecord{References: 1})
	}
	if n := len(r.cache.records); n != maxCachedRecords {
		t.Errorf("%d records, want %d", n, maxCachedRecords)
	}
}
