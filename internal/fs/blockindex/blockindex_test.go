package blockindex

import (
	"encoding/binary"
	"fmt"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims"
)

// replica is a volume that references more blocks than fit into a page, and has released one further block.
type replica struct {
	db       *pebble.DB
	machine  *meta.Machine
	space    multiraft.Space
	view     meta.View
	apply    func(meta.Command) *meta.Results
	write    func([]ids.BlockName) ids.Inode
	names    []ids.BlockName // in order
	released ids.BlockName
}

func volume(t *testing.T) (meta.View, []ids.BlockName, ids.BlockName) {
	r := newReplica(t)
	return r.view, r.names, r.released
}

func newReplica(t *testing.T) *replica {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest, DisableWAL: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	var machine meta.Machine
	space, index := multiraft.NewSpace(ids.RootGroup), uint64(0)
	apply := func(c meta.Command) *meta.Results {
		index++
		c.Rules = meta.Rules
		b := db.NewIndexedBatch()
		res := machine.ApplyTo(b, space, index, wire.MustMarshal(c))
		if err := b.Commit(pebble.NoSync); err != nil || res.Err != 0 || len(res.Ops) > 0 && res.Ops[0].Err != 0 {
			t.Fatalf("%+v, %v", res, err)
		}
		return res
	}
	session, seq := apply(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session, uint64(0)
	do := func(op meta.Op) meta.Result {
		seq++
		return apply(meta.Command{Session: session, Seq: seq, Acked: seq, Ops: []meta.Op{op}}).Ops[0]
	}
	write := func(blocks []ids.BlockName) ids.Inode {
		op := meta.Op{Kind: meta.OpWrite, Ino: do(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: fmt.Sprint(seq), Mode: syscall.S_IFREG}).Ino}
		for i := range blocks {
			op.Extents = append(op.Extents, meta.Extent{Off: uint64(i) * 100, Len: 100, Block: &blocks[i]})
		}
		do(op)
		return op.Ino
	}
	released, names := ids.BlockName{0: 0xff, 31: 1}, []ids.BlockName(nil)
	do(meta.Op{Kind: meta.OpSetAttr, Ino: write([]ids.BlockName{released}), Mask: meta.SetSize})
	for i := range claims.PageSize + 500 {
		name := ids.BlockName{31: 1}
		binary.BigEndian.PutUint16(name[:], uint16(8*i)) // two in each bucket
		names = append(names, name)
	}
	for some := range slices.Chunk(names, 500) {
		write(some)
	}
	return &replica{db, &machine, space, meta.NewView(db, space), apply, write, names, released}
}

func TestRead(t *testing.T) {
	view, names, released := volume(t)
	odd := claims.Buckets(slices.Repeat([]byte{0xaa}, len(claims.AllBuckets())))
	for _, held := range []claims.Buckets{claims.AllBuckets(), odd} {
		for _, cursor := range []uint64{0, 1} { // the start of the journal, and a cursor that it never had
			var got, gone []ids.BlockName
			for at, more := (claims.Position{Cursor: cursor}), true; more; {
				page, err := Read(view, at.Query(held))
				if err != nil || !page.Lists() && len(page.Listed) > 0 {
					t.Fatalf("%+v, %v", page, err)
				}
				got, gone, more = slices.Concat(got, page.Added, page.Listed), append(gone, page.Released...), at.Advance(&page)
			}
			want := slices.DeleteFunc(slices.Clone(names), func(n ids.BlockName) bool { return !held.Has(n) })
			if slices.SortFunc(got, claims.Compare); !slices.Equal(got, want) {
				t.Errorf("from cursor %d: %d names, want %d", cursor, len(got), len(want))
			}
			if slices.Contains(gone, released) != (cursor == 0 && held.Has(released)) || len(gone) > 1 {
				t.Errorf("from cursor %d: %d blocks are released", cursor, len(gone))
			}
		}
	}
}

func TestReferences(t *testing.T) {
	view, names, released := volume(t)
	absent := claims.Stem(names[1])
	absent[5]++
	a, err := References(view, []ids.BlockName{names[0], released, claims.Stem(names[1]), absent})
	if err != nil || !slices.Equal(a.Referenced, []bool{true, false, true, false}) || !slices.Equal(a.Completed, names[1:2]) {
		t.Errorf("%+v, %v", a, err)
	}
	if _, err := References(view, names); err == nil {
		t.Error("more than a page was accepted")
	}
}
