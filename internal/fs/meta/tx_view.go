package meta

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// TxCounts summarizes a volume's transactions.
type TxCounts struct {
	Prepared []TxID // those that hold inodes
	Outcomes uint64 // ever recorded
	Commits  uint64 // of prepared transactions
}

// TxCounts returns the summary.
func (v View) TxCounts() (_ TxCounts, err error) {
	defer kv.Catch(&err)
	c := v.s.counters()
	return TxCounts{Prepared: c.allPrepared(), Outcomes: c.Outcomes, Commits: c.Commits}, nil
}

// Transactions lists the unfinished transactions, and the aborted ones that still pin blocks.
func (v View) Transactions() (_ []TxID, err error) {
	defer kv.Catch(&err)
	return v.s.transactions(), nil
}

func txIDOf(k []byte) TxID {
	return TxID{ids.Node(number(k, 0)), number(k, 1), number(k, 2), uint32(number(k, 3))}
}

func (s *store) transactions() (all []TxID) {
	lo := s.Key(tagTx)
	s.Scan(lo, kv.After(lo), func(k, _ []byte) bool { all = append(all, txIDOf(k)); return true })
	return all
}

// TxOutcome returns the outcome that this volume remembers.
func (v View) TxOutcome(id TxID) (_ TxOutcome, err error) {
	defer kv.Catch(&err)
	return v.s.txOutcome(id), nil
}

// TxUnsettled returns, from the root volume, the shares of committed transactions that may still be unapplied. Their
// outcomes do not expire.
func (v View) TxUnsettled() (_ []TxShare, err error) {
	defer kv.Catch(&err)
	return v.s.txUnsettled(), nil
}

// TxRecord returns a transaction's record.
func (v View) TxRecord(id TxID) (_ TxRecord, err error) {
	defer kv.Catch(&err)
	return v.s.txRecord(id), nil
}

// TxHolds returns a transaction's record, and TxRecord.Existing of its chunks.
func (v View) TxHolds(id TxID) (_ TxRecord, inos []ids.Inode, err error) {
	defer kv.Catch(&err)
	lo := v.s.txKey(tagStaged, id, stagedHold)
	v.s.Scan(lo, kv.After(lo), func(k, _ []byte) bool { inos = append(inos, ids.Inode(number(k, 5))); return true })
	return v.s.txRecord(id), inos, nil
}

// TxNext returns a transaction's record and its first chunk that is not applied.
func (v View) TxNext(id TxID) (_ TxRecord, _ []Op, err error) {
	defer kv.Catch(&err)
	rec := v.s.txRecord(id)
	return rec, v.s.txChunk(id, &rec, rec.Applied), nil
}

// TxChunks calls f with each of a transaction's chunks that is not applied.
func (v View) TxChunks(id TxID, f func([]Op)) (err error) {
	defer kv.Catch(&err)
	rec := v.s.txRecord(id)
	for seq := rec.Applied; seq < rec.Chunks; seq++ {
		f(v.s.txChunk(id, &rec, seq))
	}
	return nil
}

// OrphanBytes returns the part of Usage.Bytes that belongs to inodes without a name.
func (v View) OrphanBytes() (bytes uint64, err error) {
	defer kv.Catch(&err)
	lo, last := v.s.Key(tagKeeper), ids.Inode(0)
	v.s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		if ino := inoOf(k); ino != last { // it has a key for each keeper
			n, _ := v.s.inode(ino)
			bytes, last = bytes+n.Attr.Alloc, ino
		}
		return true
	})
	return bytes, nil
}

// dryInodeCost and dryKeyCost estimate the bytes that a dry run needs for an inode, and for a key besides its content.
const dryInodeCost, dryKeyCost = 240, 80

// meteredWriter adds up the memory of a dry run's writes.
type meteredWriter struct {
	scratchWriter
	bytes int
}

func (w *meteredWriter) charge(key, value []byte) {
	old, known := w.values[string(key)]
	if w.bytes += len(value) - len(old); !known {
		w.bytes += dryKeyCost + len(key)
	}
}

func (w *meteredWriter) Set(key, value []byte, o *pebble.WriteOptions) error {
	w.charge(key, value)
	return w.scratchWriter.Set(key, value, o)
}

func (w *meteredWriter) Delete(key []byte, o *pebble.WriteOptions) error {
	w.charge(key, nil)
	return w.scratchWriter.Delete(key, o)
}

// TxDryRun returns the first refusal among the operations of a prepared transaction. After each chunk it reports
// its size to memory, whose error stops it.
func (v View) TxDryRun(id TxID, memory func(bytes int) error) (err error) {
	defer kv.Catch(&err)
	rec, count := v.s.txRecord(id), v.s.counters()
	if !count.prepared(id) {
		return errs.E(errs.Stale, "", "", TxAbandoned)
	}
	count.Newest = 0 // snapshots refuse nothing
	t := &txn{store: v.s, rules: Rules, nodes: map[ids.Inode]*node{}, count: &count}
	changes := &meteredWriter{scratchWriter: scratchWriter{values: map[string][]byte{}}}
	t.Reader, t.Writer = scratchReader{t.Reader, changes.values}, changes
	for seq := range rec.Chunks {
		for _, op := range v.s.txChunk(id, &rec, seq) {
			if op.Kind == OpCreate && t.nodes[op.Ino] != nil {
				return errs.E(errs.Invalid, "", "", "inode number %d is used twice", op.Ino)
			}
			op.Extents = nil // txStage has checked them
			if r := t.doStaged(&op); r.Err != 0 {
				return errs.E(errs.Class(r.Err), "", "", "%s", r.Why)
			}
			changes.bytes += len(op.Target)
		}
		if err := memory(changes.bytes + len(t.nodes)*dryInodeCost); err != nil {
			return err
		}
	}
	return nil
}

// RollForward applies the rest of a volume's committed transactions to a private copy of its state, for readers that
// cannot wait for a leader. root is the root volume.
func RollForward(b *pebble.Batch, space Space, root View) (err error) {
	defer kv.Catch(&err)
	s := newStore(b, nil, space)
	committed := func(id TxID) bool { return s.txOutcome(id) == TxCommitted || root.s.txOutcome(id) == TxCommitted }
	for {
		count := s.counters()
		prepared := count.allPrepared()
		i := slices.IndexFunc(prepared, committed)
		if i < 0 {
			return nil
		}
		id := prepared[i]
		c := Command{Rules: Rules, Tx: &TxCommand{Step: TxApply, ID: id, Seq: s.txRecord(id).Applied}}
		if r := new(Machine).ApplyTo(b, space, 0, wire.MustMarshal(c)); r.Err != 0 && !r.More {
			return errs.E(errs.Class(r.Err), "finish transaction", id.String(), "%s", r.Why)
		}
	}
}

// walkPins is WalkBlocks for the blocks of unfinished transactions. It reports whether fn wants more.
func (s store) walkPins(fn func(ids.BlockName, uint32) bool) (more bool, err error) {
	defer kv.Catch(&err)
	s.Overlay, more = nil, true
	for _, id := range s.transactions() {
		lo := s.txKey(tagStaged, id, stagedPin)
		s.Scan(lo, kv.After(lo), func(k, v []byte) bool {
			var name ids.BlockName
			var size uint32
			copy(name[:], k[len(lo)-len(s.Prefix)-1:])
			s.Decode(k, v, &size)
			more = more && fn(name, size)
			return more
		})
	}
	return more, nil
}

// transactions checks that each unfinished transaction can be finished, and that no other has left data behind.
func (c *checker) transactions(n *counters) {
	s, chunks := &c.s, map[TxID]uint64{}
	all, lo := s.transactions(), s.Key(tagStaged)
	s.Scan(lo, kv.After(lo), func(k, _ []byte) bool {
		id := txIDOf(k)
		count, seen := chunks[id]
		if !seen && !slices.Contains(all, id) {
			c.say(0, "stores data of transaction %v, which has ended", id)
		}
		if number(k, 4) == stagedChunk {
			count++
		}
		chunks[id] = count
		return c.next()
	})
	for _, id := range n.allPrepared() {
		if !slices.Contains(all, id) {
			c.say(0, "is held by transaction %v, which has ended", id)
		}
	}
	for _, id := range all {
		switch rec := s.txRecord(id); {
		case c.stop:
		case rec.Chunks != chunks[id]:
			c.say(0, "records %d chunks of transaction %v, but has %d", rec.Chunks, id, chunks[id])
		case rec.Applied > 0 && !n.prepared(id):
			c.say(0, "shows a part of transaction %v", id)
		}
	}
}
