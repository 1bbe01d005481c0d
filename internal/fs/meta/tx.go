package meta

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// txRules are the first Rules with transactions.
	txRules = 2
	// txCtimeRules are the first Rules that set Attr.TxCtime.
	txCtimeRules = 3
	// txKeepRules are the first Rules with TxKeep and TxForget.
	txKeepRules = 3
	// txConcurrentRules are the first Rules that prepare several transactions at a time, and have TxSettle.
	txConcurrentRules = 3
	// MaxChunkOps bounds the operations that one entry stages or applies, so that the applier pauses only briefly.
	MaxChunkOps = 1024
	// KeptOutcomes is how many outcomes of transactions a volume remembers, besides those of View.TxUnsettled.
	KeptOutcomes = 1 << 18
	// maxTxRanges bounds the reservations of one transaction, which are part of its record.
	maxTxRanges = 1024
)

// TxAbandoned explains an abort that the coordinator has not asked for.
const TxAbandoned = "the cluster has aborted the transaction, because its node did not respond or made no progress"

// The kinds of keys below tagStaged and a transaction's ID. They are on disk.
const (
	stagedChunk = iota
	stagedHold
	stagedPin
)

// TxID identifies a transaction.
type TxID struct {
	Node  ids.Node `cbor:"1,keyasint"` // the coordinator
	Epoch uint64   `cbor:"2,keyasint"` // the root volume's TxCounts.Outcomes before it began
	Nonce uint64   `cbor:"3,keyasint"`
	Owner uint32   `cbor:"4,keyasint,omitempty"` // cluster UID
}

// String returns the form for logs and messages.
func (id TxID) String() string {
	return fmt.Sprintf("%d-%d-%d-%016x", uint64(id.Node), id.Owner, id.Epoch, id.Nonce)
}

// Older orders transactions roughly by their start.
func (id TxID) Older(than TxID) bool {
	return cmp.Or(cmp.Compare(id.Epoch, than.Epoch), cmp.Compare(id.Nonce, than.Nonce), cmp.Compare(id.Node, than.Node)) < 0
}

// TxStep says what a TxCommand does. Every step may be repeated.
type TxStep uint8

// The steps. The numbers are on disk.
const (
	TxReserve TxStep = iota + 1 // reserve Count inode numbers
	TxPin                       // protect Block, of Count bytes, from collection
	TxStage                     // store Ops as chunk Seq
	TxPrepare                   // TxStage, unless Ops is empty; then hold the inodes of all chunks
	TxRelease                   // undo TxPrepare, and refuse it from now on for this Attempt
	TxApply                     // commit the prepared transaction, and apply chunk Seq
	TxCommit                    // commit a transaction that has prepared nothing here
	TxAbort                     // abort, unless it is committed
	TxKeep                      // let the pins outlast an abort, from Time on
	TxForget                    // remove the pins that have outlasted an abort
	TxSettle                    // remove Settled from View.TxUnsettled; ID names only the proposer
)

// TxCommand is one step of a transaction in one volume.
type TxCommand struct {
	Step    TxStep         `cbor:"1,keyasint"`
	ID      TxID           `cbor:"2,keyasint"`
	Count   uint32         `cbor:"3,keyasint,omitempty"`
	Block   *ids.BlockName `cbor:"4,keyasint,omitempty"`
	Seq     uint64         `cbor:"5,keyasint,omitempty"`
	Ops     []Op           `cbor:"6,keyasint,omitempty"`
	Attempt uint32         `cbor:"7,keyasint,omitempty"` // counts a transaction's preparations from 1
	Keepers []TxKeeper     `cbor:"8,keyasint,omitempty"`
	Time    int64          `cbor:"11,keyasint,omitempty"` // Unix nanoseconds

	// With TxPrepare:
	Excludes TxExclusion `cbor:"12,keyasint,omitempty"`
	// With TxPrepare in the root volume:
	Volumes []ids.Volume `cbor:"9,keyasint,omitempty"`  // all that the transaction prepares
	Deleted []ids.Volume `cbor:"10,keyasint,omitempty"` // before txConcurrentRules: volumes that need no decision any more

	Settled []TxShare `cbor:"13,keyasint,omitempty"`
}

// TxShare is one volume's share of a committed transaction.
type TxShare struct {
	Volume ids.Volume `cbor:"1,keyasint"`
	ID     TxID       `cbor:"2,keyasint"`
}

// TxKeeper adds a session to Op.Keep in the chunk that is applied.
type TxKeeper struct {
	Session ids.Session           `cbor:"1,keyasint"`
	Ops     [MaxChunkOps / 8]byte `cbor:"2,keyasint"` // a bit for each operation
}

// TxKeepers returns the Keep lists of a chunk in a form that fits a log entry.
func TxKeepers(ops []Op) (all []TxKeeper) {
	for i := range ops {
		for _, s := range ops[i].Keep {
			at := slices.IndexFunc(all, func(k TxKeeper) bool { return k.Session == s })
			if at < 0 {
				at, all = len(all), append(all, TxKeeper{Session: s})
			}
			all[at].Ops[i/8] |= 1 << (i % 8)
		}
	}
	return all
}

// TxOutcome is the final decision about a transaction.
type TxOutcome uint8

// The outcomes. The numbers are on disk.
const (
	TxUndecided TxOutcome = iota
	TxCommitted
	TxAborted
)

// TxRecord describes an unfinished transaction.
type TxRecord struct {
	Numbers  []numbers    `cbor:"1,keyasint,omitempty"`
	Chunks   uint64       `cbor:"2,keyasint,omitempty"`
	Applied  uint64       `cbor:"3,keyasint,omitempty"` // chunks
	Unused   uint64       `cbor:"4,keyasint,omitempty"` // pinned bytes that no applied chunk has written
	Released uint32       `cbor:"5,keyasint,omitempty"` // the last such attempt
	Volumes  []ids.Volume `cbor:"6,keyasint,omitempty"` // as in TxCommand
	Kept     int64        `cbor:"7,keyasint,omitempty"` // the Time of TxKeep
	Aborted  bool         `cbor:"8,keyasint,omitempty"` // only its pins remain
	Excludes TxExclusion  `cbor:"9,keyasint,omitempty"` // as in TxCommand
}

// Reserved reports whether an inode number belongs to the transaction.
func (r *TxRecord) Reserved(ino ids.Inode) bool {
	return slices.ContainsFunc(r.Numbers, func(n numbers) bool { return n.First <= ino && ino < n.End })
}

// Inodes returns the inodes that an operation names. Unused elements are 0.
func (op *Op) Inodes() [4]ids.Inode { return [...]ids.Inode{op.Ino, op.Parent, op.ToIno, op.ToParent} }

// checkTx checks the form of a transaction's step.
func (c *Command) checkTx() error {
	x := c.Tx
	switch {
	case x == nil:
		return nil
	case c.Rules < txRules, x.ID.Node == 0, x.Step < TxReserve, x.Step > TxSettle, x.Step > TxAbort && c.Rules < txKeepRules,
		len(x.Ops) > MaxChunkOps, len(x.Settled) > MaxChunkOps,
		x.Step == TxPin && (x.Block == nil || x.Count > ids.MaxBlock):
		return errs.E(errs.Invalid, "command", "", "malformed step %d of a transaction", x.Step)
	}
	return CheckAtomic(nil, x.Ops)
}

func (s *store) txKey(tag byte, id TxID, more ...uint64) []byte {
	return s.Key(tag, append([]uint64{uint64(id.Node), id.Epoch, id.Nonce, uint64(id.Owner)}, more...)...)
}

func (s *store) pinKey(id TxID, b *ids.BlockName) []byte {
	return append(s.txKey(tagStaged, id, stagedPin), b[:]...)
}

func (s *store) txRecord(id TxID) (r TxRecord) {
	s.Load(s.txKey(tagTx, id), &r)
	return r
}

func (s *store) txOutcome(id TxID) (o TxOutcome) {
	if s.Load(s.txKey(tagOutcome, id), &o) || s.counters().Outcomes <= id.Epoch+KeptOutcomes {
		return o
	}
	if slices.ContainsFunc(s.txUnsettled(), func(x TxShare) bool { return x.ID == id }) {
		return TxCommitted
	}
	return TxUndecided
}

// shareKey is the key of an unsettled share. Before txConcurrentRules it had only the volume.
func (s *store) shareKey(x TxShare) []byte {
	return s.Key(tagLatest, uint64(x.Volume), uint64(x.ID.Node), x.ID.Epoch, x.ID.Nonce, uint64(x.ID.Owner))
}

func (s *store) txUnsettled() (all []TxShare) {
	lo := s.Key(tagLatest)
	s.Scan(lo, kv.After(lo), func(k, v []byte) bool {
		x := TxShare{Volume: ids.Volume(number(k, 0))}
		s.Decode(k, v, &x.ID)
		all = append(all, x)
		return true
	})
	return all
}

func (t *txn) txSettle(shares []TxShare) {
	for _, x := range shares {
		var old TxID
		if key := t.Key(tagLatest, uint64(x.Volume)); t.Load(key, &old) && old == x.ID {
			t.delete(key)
		}
		t.delete(t.shareKey(x))
	}
}

// txChunk returns no operations beyond the last chunk.
func (s *store) txChunk(id TxID, r *TxRecord, seq uint64) (ops []Op) {
	if key := s.txKey(tagStaged, id, stagedChunk, seq); seq < r.Chunks && !s.Load(key, &ops) {
		stateName.Fail(errs.Corrupt, key, errors.New("a transaction's chunk is missing"))
	}
	return ops
}

func committing() *Results { return refused(errs.Busy, "a transaction is being committed") }

// txStep is Command.Tx.
func (t *txn) txStep(c *TxCommand) *Results {
	if c.Step == TxSettle {
		t.txSettle(c.Settled)
		return &Results{}
	}
	rec, outcome, prepared := t.txRecord(c.ID), t.txOutcome(c.ID), t.known().prepared(c.ID)
	res, r := &Results{}, done
	if rec.Aborted { // the record can outlast the outcome
		outcome = TxAborted
	}
	switch {
	case c.Step == TxForget && rec.Aborted:
		t.txDiscard(c.ID)
		return res
	case c.Step == TxApply && prepared && c.Seq == rec.Applied:
		return t.txApply(c, &rec)
	case c.Step == TxApply, c.Step == TxForget, outcome != TxUndecided && c.Step >= TxRelease && c.Step != TxKeep:
		return res
	case outcome != TxUndecided:
		return refused(errs.Stale, TxAbandoned)
	case c.Step == TxCommit && prepared:
		return committing()
	case c.Step == TxCommit && c.Attempt == 0:
		t.txDecide(c.ID, TxCommitted)
		t.txDiscard(c.ID)
		return res
	case c.Step == TxCommit, c.Step == TxAbort: // a disaster recovery can lose a preparation
		t.txAbort(c.ID, &rec)
		return res
	case c.Step == TxRelease:
		if prepared && c.Attempt > rec.Released {
			t.unprepare(c.ID)
		}
		rec.Released = max(rec.Released, c.Attempt)
	case t.known().Retired:
		return refused(errs.NotFound, "the volume is being deleted")
	case c.Step == TxPrepare && c.Attempt <= rec.Released, c.Step != TxPrepare && prepared:
		return refused(errs.Stale, "the transaction's step has arrived too late")
	case prepared:
		return res
	case c.Step == TxPrepare && t.known().Mirror.Writer != 0 && (rec.Chunks > 0 || len(c.Ops) > 0):
		return refused(errs.Permission, "the volume is a read-only mirror")
	case c.Step == TxReserve:
		res.Ops = make([]Result, 1)
		res.Ops[0].Ino, r = t.txReserve(c, &rec)
	case c.Step == TxKeep:
		rec.Kept = c.Time
	case c.Step == TxPin:
		if key := t.pinKey(c.ID, c.Block); !t.Has(key) {
			t.save(key, c.Count)
			rec.Unused += uint64(c.Count)
		}
	case c.Step == TxPrepare && !t.mayPrepare(c, &rec):
		return committing()
	default:
		if r = t.txStage(c, &rec); c.Step == TxPrepare && !r.refused() {
			t.counts().setPrepared(append(t.known().allPrepared(), c.ID))
			rec.Volumes, rec.Excludes = c.Volumes, c.Excludes
			for _, v := range c.Deleted {
				t.delete(t.Key(tagLatest, uint64(v)))
			}
		}
	}
	if r.refused() {
		return refused(r.class, "%s", r.why)
	}
	t.save(t.txKey(tagTx, c.ID), &rec)
	return res
}

func (t *txn) txReserve(c *TxCommand, rec *TxRecord) (ids.Inode, refusal) {
	if len(rec.Numbers) >= maxTxRanges {
		return 0, no(errs.TooLarge, "the transaction creates too many files")
	}
	first, r := t.reserve(&Op{Len: uint64(c.Count)})
	rec.Numbers = append(rec.Numbers, t.own.Numbers...)
	return first, r
}

func (t *txn) txStage(c *TxCommand, rec *TxRecord) refusal {
	switch {
	case c.Seq > rec.Chunks:
		return no(errs.Stale, "the volume has %d of the transaction's first %d chunks", rec.Chunks, c.Seq)
	case c.Seq < rec.Chunks || len(c.Ops) == 0:
		return done
	}
	var pinned *ids.BlockName // small files share a block
	for i := range c.Ops {
		op := &c.Ops[i]
		if op.Kind == OpCreate && !rec.Reserved(op.Ino) {
			return no(errs.Invalid, "inode number %d is not reserved", op.Ino)
		}
		for _, e := range op.Extents {
			if r := e.check(); r.refused() {
				return r
			}
			if e.Block != nil && (pinned == nil || *pinned != *e.Block) && !t.Has(t.pinKey(c.ID, e.Block)) {
				return no(errs.Invalid, "the transaction has not stored a block of inode %d", op.Ino)
			}
			pinned = e.Block
		}
	}
	for _, ino := range rec.Existing(c.Ops) {
		t.set(t.txKey(tagStaged, c.ID, stagedHold, uint64(ino)), nil)
	}
	t.save(t.txKey(tagStaged, c.ID, stagedChunk, c.Seq), c.Ops)
	rec.Chunks++
	return done
}

// Existing returns the sorted inodes that operations name and the transaction does not create.
func (r *TxRecord) Existing(ops []Op) (inos []ids.Inode) {
	for i := range ops {
		for _, ino := range ops[i].Inodes() {
			if ino != 0 && !r.Reserved(ino) {
				inos = append(inos, ino)
			}
		}
	}
	slices.Sort(inos)
	return slices.Compact(inos)
}

// txApply applies the next chunk. No operation is refused: View.TxDryRun has passed while their inodes were held.
func (t *txn) txApply(c *TxCommand, rec *TxRecord) *Results {
	ops := t.txChunk(c.ID, rec, c.Seq)
	if r := t.keepAhead(&Command{Ops: ops}); r != nil {
		return r
	}
	if c.Seq == 0 {
		t.txDecide(c.ID, TxCommitted)
		t.counts().Commits++
		for _, v := range rec.Volumes {
			key := t.Key(tagLatest, uint64(v))
			if t.rules >= txConcurrentRules {
				key = t.shareKey(TxShare{v, c.ID})
			}
			t.save(key, c.ID)
		}
	}
	marks := t.rules >= txCtimeRules
	t.rules = imageRules - 1 // the dry run has checked the boundary of ImagesName, and that name is not held
	res := &Results{Ops: make([]Result, len(ops))}
	for i := range ops {
		op := &ops[i]
		for j := range c.Keepers {
			if k := &c.Keepers[j]; k.Ops[i/8]&(1<<(i%8)) != 0 {
				op.Keep = append(op.Keep, k.Session)
			}
		}
		for _, e := range op.Extents {
			rec.Unused -= min(rec.Unused, uint64(e.Len))
		}
		res.Ops[i] = t.doStaged(op)
		if marks && res.Ops[i].Err == 0 && op.changesContent() && !rec.Reserved(op.Ino) {
			n := t.node(op.Ino)
			n.Attr.TxCtime = n.Attr.Ctime
			t.soil(n)
			res.Ops[i].Attrs = t.attrs()
		}
	}
	if rec.Applied++; rec.Applied < rec.Chunks {
		t.save(t.txKey(tagTx, c.ID), rec)
	} else {
		t.txDiscard(c.ID)
	}
	return res
}

func (op *Op) changesContent() bool {
	return op.Kind == OpWrite || op.Kind == OpPunch || op.Kind == OpSetAttr && op.Mask&SetSize != 0
}

// doStaged is do for an operation whose inode number txStage has checked.
func (t *txn) doStaged(op *Op) Result {
	if op.Kind == OpCreate {
		t.own.Numbers = []numbers{{op.Ino, op.Ino + 1}}
	}
	return t.do(op)
}

// txDecide records an outcome in place of the oldest.
func (t *txn) txDecide(id TxID, o TxOutcome) {
	var oldest TxID
	slot := t.Key(tagDecided, t.known().Outcomes%KeptOutcomes)
	if t.Load(slot, &oldest) {
		t.delete(t.txKey(tagOutcome, oldest))
	}
	t.save(slot, id)
	t.save(t.txKey(tagOutcome, id), o)
	t.counts().Outcomes++
}

// txAbort leaves the outcome, and after TxKeep the pins.
func (t *txn) txAbort(id TxID, rec *TxRecord) {
	if t.txDecide(id, TxAborted); rec.Kept == 0 {
		t.txDiscard(id)
		return
	}
	t.clear(t.txKey(tagStaged, id), t.txKey(tagStaged, id, stagedPin))
	t.save(t.txKey(tagTx, id), &TxRecord{Unused: rec.Unused, Kept: rec.Kept, Aborted: true})
	t.unprepare(id)
}

// txDiscard deletes everything of a transaction but its outcome.
func (t *txn) txDiscard(id TxID) {
	lo := t.txKey(tagStaged, id)
	t.clear(lo, kv.After(lo))
	t.delete(t.txKey(tagTx, id))
	t.unprepare(id)
}
