package meta

import (
	"fmt"
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// The model tests have few snapshots, and should read them in both ways.
func init() { chainMost = 2 }

// countingReader counts point reads, iterators and their steps.
type countingReader struct {
	pebble.Reader
	reads *int
}

type countingCursor struct {
	kv.Cursor
	reads *int
}

func (r countingReader) Get(key []byte) ([]byte, io.Closer, error) {
	*r.reads++
	return r.Reader.Get(key)
}

func (r countingReader) Range(lo, hi []byte) (kv.Cursor, error) {
	*r.reads++
	c, err := kv.Range(r.Reader, lo, hi)
	return countingCursor{c, r.reads}, err
}

func (c countingCursor) Next() bool           { *c.reads++; return c.Cursor.Next() }
func (c countingCursor) SeekGE(k []byte) bool { *c.reads++; return c.Cursor.SeekGE(k) }
func (c countingCursor) SeekLT(k []byte) bool { *c.reads++; return c.Cursor.SeekLT(k) }

// reads returns what a command would read.
func (r *replica) reads(c Command) (n int) {
	b := r.db.NewIndexedBatch()
	defer b.Close()
	c.Rules = Rules
	if res := r.m.apply(countingReader{b, &n}, b, space, r.index+1, wire.MustMarshal(c)); res.Err != 0 || len(res.Ops) > 0 && res.Ops[0].Err != 0 {
		r.t.Fatalf("%+v", res)
	}
	return n
}

// Reading the oldest snapshot, changing files and rotating snapshots cost the same with few and with many snapshots.
func TestCostOfManySnapshots(t *testing.T) {
	costs := func(snapshots int) map[string]int {
		r := newReplica(t)
		defer r.close()
		cold, hot, orphan := r.fill("cold", 0, 3), r.fill("hot", 3, 1), r.fill("orphan", 4, 1)
		was := see(t, r.view())
		oldest := r.snapshot("oldest")
		r.must(Op{Kind: OpUnlink, Parent: 1, Name: "orphan", Keep: []ids.Session{r.session}})
		for i := range snapshots {
			r.apply(Command{Snapshot: &TakeSnapshot{Name: fmt.Sprint(i)}})
			r.must(Op{Kind: OpWrite, Ino: hot, Extents: []Extent{{Len: 1, Block: numbered(10 + i)}}})
		}
		was.same(t, "the oldest", see(t, r.view().At(oldest)))
		ops := func(op Op) int { return r.reads(Command{Session: r.session, Ops: []Op{op}}) }
		cost := map[string]int{
			"unlink":   ops(Op{Kind: OpUnlink, Parent: 1, Name: "cold"}),
			"orphan":   ops(Op{Kind: OpSetAttr, Ino: orphan, Mask: SetSize}),
			"take":     r.reads(Command{Snapshot: &TakeSnapshot{Name: "next"}}),
			"drop":     r.reads(Command{DropSnapshot: "0"}),
			"relocate": r.reads(Command{Relocate: &Relocate{Moves: []Move{{Ino: cold, Old: Extent{Len: ids.MaxBlock, Block: numbered(0)}, To: *numbered(-1)}}}}),
		}
		n := 0
		v := NewView(countingReader{r.db, &n}, space)
		s, _, _ := v.SnapshotNamed("oldest")
		_, count, _ := v.NewestSnapshot()
		if ents := must1(v.At(s).ReadDir(1, "", 9)); len(ents) != 3 || count != snapshots+1 || must1(v.At(s).Lookup(1, "hot")).Size != ids.MaxBlock {
			t.Fatalf("%v in the oldest of %d", ents, count)
		}
		v.At(s).Extents(hot, 0, 1, 1)
		cost["read"] = n
		return cost
	}
	few, many := costs(10), costs(300)
	for what, n := range few {
		if many[what] > n*3/2 {
			t.Errorf("%s: %d reads with 10 snapshots, %d with 300", what, n, many[what])
		}
	}
}

// Entries of older rules keep their limit.
func TestSnapshotLimitOfOlderRules(t *testing.T) {
	r := &replica{t: t, db: openDB(t)}
	defer r.close()
	for i := range maxUnindexedSnapshots {
		r.snapshot(fmt.Sprint(i))
	}
	for rules, want := range []errs.Class{errs.TooLarge, errs.TooLarge, errs.TooLarge, 0} {
		if res := r.apply(Command{Rules: uint8(rules), Snapshot: &TakeSnapshot{Name: "more"}}); errs.Class(res.Err) != want {
			t.Errorf("rules %d: %+v", rules, res)
		}
	}
}
