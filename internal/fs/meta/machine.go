package meta

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Window is how far a command's Seq may run ahead of what is acknowledged: it
// bounds the results kept for a session.
const Window = 1 << 16

// maxTime bounds an operation's time, so that adding one to it cannot overflow.
const maxTime = 1 << 62

const (
	// eraRules are the first Rules with Command.Era.
	eraRules = 3
	// eraShift is how many low bits of a collection number count within its era.
	eraShift = 32
)

// Space names the keys of a group, which says which volume it is.
type Space interface {
	Key(parts ...[]byte) []byte
	Group() ids.Group
}

// Machine is the state machine of one volume's metadata. Its state is in the
// space that Apply is given; the value itself holds only the hooks and a cache,
// which are set before the group runs.
type Machine struct {
	// OnFolded is told what content a command has moved from the state to blocks. Apply calls it before the
	// command's effects are committed. It must not block; the slice is its own. Nil: nobody is told.
	OnFolded func(files []Folded)
	// OnJournal is called when a command has advanced View.BlockSequence, likewise. Nil: nobody is told.
	OnJournal func()
	// OnBuilding is called when a command leaves the index incomplete, likewise. Nil: nobody is told.
	OnBuilding func()
	// OnAbandoned is called when a command has ended a session or taken its leases, likewise. Nil: nobody is told.
	OnAbandoned func()
	// OnInstalled is called when the state was replaced by another replica's, whose
	// blocks nobody was told of. It must not block. Nil: nobody is told.
	OnInstalled func()
	// OnApplied is called when everything up to index is visible to readers. It
	// must not block. Nil: nobody is told.
	OnApplied func(index uint64)
	// Records saves reads and changes no result. It requires that only this Machine changes the state between the
	// entries at two consecutive indexes. Nil: nothing is cached.
	Records *RecordCache

	records recordRun

	few    int    // in tests: instead of stepKeys
	little uint64 // in tests: instead of maxKept
}

// Applied tells that everything up to index is visible to readers.
func (m *Machine) Applied(index uint64) {
	if m.OnApplied != nil {
		m.OnApplied(index)
	}
}

// Installed tells that a snapshot has replaced the state.
func (m *Machine) Installed() {
	m.records.end()
	if m.OnInstalled != nil {
		m.OnInstalled()
	}
}

// ApplyTo does one command at index; b is an indexed batch, all reads and
// writes go through it. It always returns a *Results.
func (m *Machine) ApplyTo(b *pebble.Batch, space Space, index uint64, cmd []byte) *Results {
	r := kv.NewBatchReader(b, space.Key())
	defer r.Close()
	return m.apply(r, b, space, index, cmd)
}

func (m *Machine) apply(r pebble.Reader, w pebble.Writer, space Space, index uint64, cmd []byte) *Results {
	t := &txn{store: newStore(r, w, space), index: index, nodes: map[ids.Inode]*node{}, most: stepKeys, room: maxKept, records: &m.records}
	m.records.advance(m.Records, index)
	if m.few > 0 {
		t.most = m.few
	}
	if m.little > 0 {
		t.room = m.little
	}
	t.openIndex()
	res := t.command(cmd)
	if res.Err == 0 && (t.seen != nil || t.count != nil) {
		t.digest()
	}
	t.countOverhead()
	t.flush()
	if x := t.indexer; x != nil {
		res.Due, res.Inline = t.closeIndex(), t.inlineWrites()
		if m.OnJournal != nil && x.Head != x.stored.Head {
			m.OnJournal()
		}
		if m.OnBuilding != nil && !x.complete() {
			m.OnBuilding()
		}
	}
	if m.OnFolded != nil && len(t.folded) > 0 {
		m.OnFolded(t.folded)
	}
	if m.OnAbandoned != nil && t.abandoned {
		m.OnAbandoned()
	}
	return res
}

// DecodeCommand decodes and checks the form of a command: what its author can
// have got wrong without knowing the state. Errors have class Corrupt, TooLarge
// or Invalid.
func DecodeCommand(b []byte) (*Command, error) {
	if len(b) > MaxBatch {
		return nil, errs.E(errs.TooLarge, "command", "", "%d bytes, limit %d", len(b), MaxBatch)
	}
	var c Command
	if err := wire.Unmarshal(b, &c); err != nil {
		return nil, err
	}
	if len(c.Ops) > MaxOps || len(c.Fold) > MaxFolds {
		return nil, errs.E(errs.TooLarge, "command", "", "%d operations and %d folds, limits %d and %d", len(c.Ops), len(c.Fold), MaxOps, MaxFolds)
	}
	kinds := 0
	for _, is := range []bool{c.Open != nil, c.End != 0, len(c.Ops) > 0 || c.Atomic, c.Barrier, c.Reach != nil, c.Away != nil, c.Back != 0, c.Collect != 0,
		c.Snapshot != nil, c.DropSnapshot != "", len(c.Fold) > 0, c.Relocate != nil, c.Domain != nil, c.Tx != nil, c.Take != nil, c.FenceJob != nil, c.Index != nil, c.Mirror != nil} {
		if is {
			kinds++
		}
	}
	switch {
	case kinds != 1:
		return nil, errs.E(errs.Invalid, "command", "", "%d of open, end, operations, barrier, reach, away, back, collect, snapshot, drop, fold, relocate, domain, transaction, take, fence, index, mirror; want one", kinds)
	case c.Open != nil && c.Open.Node == 0:
		return nil, errs.E(errs.Invalid, "command", "", "session of no node")
	case c.Rules > Rules:
		return nil, errs.E(errs.NotSupported, "command", "", "made by rules %d, this program knows %d", c.Rules, Rules)
	case c.Domain != nil && c.Rules < domainRules:
		return nil, errs.E(errs.Invalid, "command", "", "rules %d have no lock domains", c.Rules)
	case c.Away != nil && (c.Away.Session == 0 || len(c.Away.Taken) > MaxTaken):
		return nil, errs.E(errs.Invalid, "command", "", "session %d is away, with %d inodes taken", c.Away.Session, len(c.Away.Taken))
	case len(c.Ops) > 0 && c.Acked > c.Seq:
		return nil, errs.E(errs.Invalid, "command", "", "sequence number %d, acknowledged %d", c.Seq, c.Acked)
	case c.Snapshot != nil && (c.Snapshot.Time > maxTime || c.Snapshot.Time < -maxTime):
		return nil, errs.E(errs.Invalid, "command", "", "time %d", c.Snapshot.Time)
	}
	if err := cmp.Or(c.checkAtomic(), c.checkTx(), c.checkAway(), c.checkIndex()); err != nil {
		return nil, err
	}
	for i := range c.Fold {
		switch e := &c.Fold[i].Extent; {
		case e.Block == nil:
			return nil, errs.E(errs.Invalid, "command", "", "fold of inode %d to no block", c.Fold[i].Ino)
		case e.check().refused():
			return nil, errs.E(errs.Invalid, "command", "", "fold of inode %d: %s", c.Fold[i].Ino, e.check().why)
		}
	}
	if c.Relocate != nil {
		if err := c.Relocate.check(); err != nil {
			return nil, err
		}
	}
	if c.Snapshot != nil || c.DropSnapshot != "" {
		name := c.DropSnapshot
		if c.Snapshot != nil {
			name = c.Snapshot.Name
		}
		if r := checkName(name); r.refused() {
			return nil, errs.E(errs.Invalid, "command", "", "snapshot: %s", r.why)
		}
	}
	return &c, nil
}

func refused(class errs.Class, format string, args ...any) *Results {
	return &Results{Err: uint8(class), Why: fmt.Sprintf(format, args...)}
}

func (t *txn) command(cmd []byte) *Results {
	c, err := DecodeCommand(cmd)
	if err == nil && c.Rules >= indexRules && t.indexer == nil {
		t.startIndex()
	}
	if err == nil && c.Rules >= eraRules && c.Era != 0 && t.known().Collections < uint64(c.Era)<<eraShift {
		t.counts().Collections = uint64(c.Era) << eraShift
	}
	t.overheads = err == nil && c.Rules >= overheadRules
	var res *Results
	switch {
	case err != nil:
		res = refused(errs.ClassOf(err), "%v", err)
	case c.Open != nil:
		if res = t.acknowledge(c.Open.Node, c.Heard); res == nil {
			res = t.open(c.Open)
		}
	case c.End != 0:
		res = t.end(c.End)
	case c.Barrier:
		res = &Results{}
	case c.Index != nil:
		res = t.indexStep(c.Index)
	case c.Reach != nil:
		t.save(t.Key(tagReach), c.Reach)
		res = &Results{}
	case c.Away != nil:
		res = &Results{}
		if _, open := t.store.session(c.Away.Session); open {
			t.save(t.Key(tagAway, uint64(c.Away.Session)), c.Away)
		}
	case c.Back != 0:
		res = t.back(c)
	case c.Take != nil:
		res = t.take(c.Take)
	case c.FenceJob != nil:
		res = t.fenceJob(c.FenceJob)
	case c.Collect != 0:
		if n := t.counts(); c.Collect == n.Collections+1 {
			n.Collections++
		}
		res = &Results{}
	case c.Tx != nil:
		t.rules = c.Rules
		if res = t.judgeBlocks(c); res == nil {
			res = t.txStep(c.Tx)
		}
	case c.Mirror != nil:
		res = t.changeMirror(c.Mirror, c.Rules)
	case c.Snapshot != nil && len(t.known().Mirror.Progress) > 0:
		res = refused(errs.Busy, "the mirror is being updated")
	case c.Snapshot != nil && t.blocksSnapshot(c.Rules):
		res = committing()
	case c.Snapshot != nil:
		res = t.takeSnapshot(c.Snapshot)
	case c.DropSnapshot != "":
		res = t.dropSnapshot(c.DropSnapshot)
	case len(c.Fold) > 0:
		if res = t.judgeBlocks(c); res == nil {
			res = t.fold(c.Fold)
		}
	case c.Relocate != nil:
		if res = t.judgeBlocks(c); res == nil {
			res = t.relocate(c.Relocate)
		}
	case c.Domain != nil:
		res = t.changeDomain(c.Domain)
	default:
		t.rules = c.Rules
		if res = t.batch(c); c.User != nil {
			res.Work = t.work
		}
		return res
	}
	res.Index = t.index
	return res
}

// batch does the operations of c, exactly once.
func (t *txn) batch(c *Command) *Results {
	s, ok := t.store.session(c.Session)
	if !ok {
		res := refused(errs.Stale, "session %d is over", c.Session)
		res.Index = t.index
		return res
	}
	if _, away := t.Get(t.Key(tagAway, uint64(c.Session))); away {
		res := refused(errs.Busy, "session %d is away: it has to be renewed first", c.Session)
		res.Index = t.index
		return res
	}
	if c.Seq != 0 && c.At < s.Refused {
		res := refused(errs.Busy, "command %d was sent before session %d refused a job's changes", c.Seq, c.Session)
		res.Index = t.index
		return res
	}
	if s.UID != 0 && (c.User == nil || c.User.UID != s.UID) {
		res := refused(errs.Stale, "session %d belongs to uid %d", c.Session, s.UID)
		res.Index = t.index
		return res
	}
	var res Results
	if c.Seq == 0 { // not remembered: its operations may be done twice
		if r := cmp.Or(t.checkWriter(c, s.Node), t.judgeBlocks(c), t.checkHolds(c)); r != nil {
			return r
		}
		if r := t.keepAhead(c); r != nil {
			return r
		}
		return t.run(c, &res)
	}
	key := t.Key(tagDone, uint64(c.Session), c.Seq)
	if c.Seq >= s.Acked && t.Load(key, &res) {
		return &res
	}
	acked := max(s.Acked, c.Acked)
	if c.Seq < acked || c.Seq-acked >= Window {
		var r *Results
		if c.Seq < acked {
			r = refused(errs.Stale, "command %d was answered and acknowledged", c.Seq)
		} else {
			r = refused(errs.Busy, "command %d is more than %d ahead of what is acknowledged, %d", c.Seq, Window, acked)
		}
		r.Index = t.index
		return r
	}
	if r := cmp.Or(t.checkWriter(c, s.Node), t.judgeBlocks(c), t.checkHolds(c)); r != nil { // and not remembered: it can come again, with blocks that are stored anew
		return r
	}
	if r := t.keepAhead(c); r != nil { // likewise
		return r
	}
	if acked > s.Acked {
		if first := t.Key(tagDone, uint64(c.Session), s.Acked); acked == s.Acked+1 { // as usual, and it needs no iterator
			t.delete(first)
		} else {
			t.clear(first, t.Key(tagDone, uint64(c.Session), acked))
		}
		s.Acked = acked
		t.save(t.Key(tagSession, uint64(c.Session)), s)
	}
	run := t.run
	if c.Atomic {
		run = t.runAtomic
	}
	if run(c, &res); c.User != nil {
		res.Fingerprint = Fingerprint(c.Ops[:len(res.Ops)], c.Atomic)
	}
	t.save(key, &res)
	return &res
}

// judgeBlocks refuses a command that names blocks which may be gone.
func (t *txn) judgeBlocks(c *Command) *Results {
	names := len(c.Fold) > 0 || c.Relocate != nil || c.Tx != nil && c.Tx.Step == TxPin || slices.ContainsFunc(c.Ops, func(op Op) bool {
		return slices.ContainsFunc(op.Extents, func(e Extent) bool { return e.Block != nil })
	})
	if !names {
		return nil
	}
	var r *Results
	switch n := t.known().Collections; {
	case c.Stored > n && c.Rules >= eraRules:
		r = refused(errs.BlockTooOld, "blocks stored after collection %d, which a recovery has discarded; this is %d", c.Stored, n)
	case n >= c.Stored+StoredFor:
		r = refused(errs.BlockTooOld, "blocks stored before collection %d, and this is %d", c.Stored+1, n)
	default:
		return nil
	}
	r.Index = t.index
	return r
}

// run does the operations of c and puts their results into res.
func (t *txn) run(c *Command, res *Results) *Results {
	t.session = c.Session
	t.authorizeAs(c.User)
	t.own, _ = t.store.session(c.Session)
	res.Index = t.index
	res.Ops = make([]Result, len(c.Ops))
	for i := range c.Ops {
		res.Ops[i] = t.doAuthorized(&c.Ops[i])
	}
	if t.numbered {
		t.save(t.Key(tagSession, uint64(t.session)), t.own)
	}
	if c.Brief {
		abridge(c.Ops, res.Ops)
	}
	return res
}

// abridge takes attributes out of results where a later one has newer ones: see Command.Brief.
func abridge(ops []Op, results []Result) {
	told := make(map[ids.Inode]bool, len(ops))
	for i := len(ops) - 1; i >= 0; i-- {
		r := &results[i]
		moves := ops[i].Kind == OpRename && slices.ContainsFunc(r.Attrs, func(a Attr) bool { return a.Ino == r.Ino && isDir(a.Mode) })
		if !moves {
			r.Attrs = slices.DeleteFunc(r.Attrs, func(a Attr) bool { return told[a.Ino] })
		}
		for j := range r.Attrs {
			told[r.Attrs[j].Ino] = true
		}
		if len(r.Attrs) == 0 {
			r.Attrs = nil // as when it is read again
		}
	}
}

// refusal is why an operation is not done; zero means it is.
type refusal struct {
	class errs.Class
	why   string
	lock  *Lock
}

func no(class errs.Class, format string, args ...any) refusal {
	return refusal{class: class, why: fmt.Sprintf(format, args...)}
}

func (r refusal) refused() bool { return r.class != 0 }

// done means the operation was carried out.
var done refusal

// unknownOp stands for a refusal whose message is formatted only when it is needed.
var unknownOp = refusal{class: errs.Invalid}

// do carries one operation out. Each case checks everything first and changes
// the state only when nothing can refuse it any more.
func (t *txn) do(op *Op) Result {
	t.begin(op.Time)
	var ino ids.Inode
	r := unknownOp
	if op.Time > maxTime || op.Time < -maxTime {
		r = no(errs.Invalid, "time %d", op.Time)
	} else {
		switch op.Kind {
		case OpCreate:
			ino, r = t.create(op)
		case OpUnlink:
			ino, r = t.unlink(op, false)
		case OpRmdir:
			ino, r = t.unlink(op, true)
		case OpRename:
			ino, r = t.rename(op)
		case OpLink:
			ino, r = t.link(op)
		case OpSetAttr:
			ino, r = op.Ino, t.setAttr(op)
		case OpWrite:
			ino, r = op.Ino, t.write(op)
		case OpSetXattr:
			ino, r = op.Ino, t.setXattr(op)
		case OpRemoveXattr:
			ino, r = op.Ino, t.removeXattr(op)
		case OpDrop:
			ino, r = op.Ino, t.drop(op)
		case OpPunch:
			ino, r = op.Ino, t.punch(op)
		case OpSetLock:
			ino, r = op.Ino, t.setLock(op)
		case OpRetire:
			ino, r = op.Ino, t.retire(op)
		case OpAccess:
			ino, r = op.Ino, t.access(op)
		case OpReserve:
			ino, r = t.reserve(op)
		case OpInherit:
			ino, r = op.Ino, t.inheritLock(op)
		case OpSucceed:
			ino, r = op.Ino, t.succeed(op)
		case OpKeep:
			ino, r = op.Ino, t.keepToo(op)
		case OpReclaim:
			if t.rules >= domainRules {
				ino, r = op.Ino, t.setLock(op)
			}
		}
	}
	if r == unknownOp {
		r = no(errs.Invalid, "operation %d is not known", op.Kind)
	}
	if r.refused() {
		return Result{Err: uint8(r.class), Why: r.why, Lock: r.lock}
	}
	return Result{Ino: ino, Attrs: t.attrs(), Gone: t.gone}
}
