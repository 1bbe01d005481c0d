package server

import (
	"crypto/sha256"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A survey with little memory finds each block once, with all of its extents.
func TestSurveyInRanges(t *testing.T) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	const blocks, most = 500, 40
	write := meta.Op{Kind: meta.OpWrite, Ino: ids.RootInode + 1}
	for i := range 2 * blocks {
		name := ids.BlockName(sha256.Sum256([]byte{byte(i % blocks), byte(i % blocks >> 8)}))
		write.Extents = append(write.Extents, meta.Extent{Off: uint64(i) * 10, Len: 10, Block: &name, From: uint32(i / blocks * 90)})
	}
	space, b := multiraft.NewSpace(ids.RootGroup), db.NewIndexedBatch()
	defer b.Close()
	var m meta.Machine
	m.ApplyTo(b, space, 1, wire.MustMarshal(meta.Command{Open: &meta.OpenSession{Node: 1}}))
	m.ApplyTo(b, space, 2, wire.MustMarshal(meta.Command{Session: 1, Ops: []meta.Op{{Kind: meta.OpCreate, Parent: ids.RootInode, Name: "f", Mode: 0o100644}, write}}))
	found := 0
	for r, more := allNames, true; more; r, more = r.next() {
		uses, err := survey(t.Context(), meta.NewView(b, space), &r, most)
		if err != nil || len(uses) > most {
			t.Fatalf("%d blocks, %v", len(uses), err)
		}
		for _, u := range uses {
			if found++; u.live() != 20 || u.size != 100 || u.refs != 2 {
				t.Errorf("%+v", u)
			}
		}
	}
	if found != blocks {
		t.Errorf("%d of %d blocks", found, blocks)
	}
}

// Only so many blocks are rewritten as the goal needs, and none that a snapshot keeps alive.
func TestEmptiest(t *testing.T) {
	const size = ids.MaxBlock
	block := func(lengths ...uint32) *use {
		u := &use{size: size}
		for _, n := range lengths {
			u.add(&meta.Extent{Len: n})
		}
		return u
	}
	shared, tenth := block(size/8, size/8, size/8, size/8, size/8, size/8, size/8, size/8), block(size/10)
	uses := []*use{block(size / 2), shared, block(size/10, size), tenth}
	for range deadPart / 2 {
		uses = append(uses, block(size))
	}
	if got := emptiest(uses); len(got) != 2 || got[0] != tenth || got[1] != shared {
		t.Errorf("%d blocks are rewritten", len(got))
	}
}
