package meta

import (
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// atomicRules are the first Rules with atomic commands.
	atomicRules = 2
	// MaxGuards bounds the guards of one command.
	MaxGuards = 2 * MaxOps
	// maxAtomicRanges bounds a session's unused reservations for atomic commands. The oldest is dropped first.
	maxAtomicRanges = 4096
)

// ReserveAtomic is a flag of OpReserve: the numbers are for atomic commands. Each such range is
// used in ascending order, but independently of all other ranges.
const ReserveAtomic = 1

// Guard is a precondition of an atomic command, evaluated before any of its operations.
// A failed guard has class NameTooOld, or LockHeld for Unlocked.
type Guard struct {
	Ino      ids.Inode `cbor:"1,keyasint,omitempty"` // the inode exists and has a name
	Ctime    int64     `cbor:"2,keyasint,omitempty"` // unless 0, it has this ctime
	Unlocked bool      `cbor:"3,keyasint,omitempty"` // no other session or domain holds a lock on it

	// With Name, that name in Parent leads to Ino, or is absent if Ino is 0.
	Parent ids.Inode `cbor:"4,keyasint,omitempty"`
	Name   string    `cbor:"5,keyasint,omitempty"`
}

// CheckAtomic checks the form of an atomic command's guards and operations. Operations must name
// every existing inode that they change, so that the leader can claim them without simulating the command.
func CheckAtomic(guards []Guard, ops []Op) error {
	if len(ops) > MaxOps || len(guards) > MaxGuards {
		return errs.E(errs.TooLarge, "commit", "", "%d operations and %d guards, limits %d and %d", len(ops), len(guards), MaxOps, MaxGuards)
	}
	for i, g := range guards {
		if (g.Name == "") != (g.Parent == 0) || g.Name == "" && g.Ino == 0 || g.Name != "" && checkName(g.Name).refused() {
			return errs.E(errs.Invalid, "commit", "", "guard %d needs an inode, or a directory and a valid name", i)
		}
	}
	for i := range ops {
		op, ok := &ops[i], false
		switch op.Kind {
		case OpCreate:
			ok = op.Flags == 0
		case OpRename:
			ok = op.Ino != 0 && op.Flags&RenameWhiteout == 0
		case OpLink, OpUnlink, OpRmdir, OpSetAttr, OpWrite, OpPunch, OpSetXattr, OpRemoveXattr:
			ok = op.Ino != 0
		}
		if !ok || op.Volume != 0 {
			return errs.E(errs.Invalid, "commit", "", "operation %d (kind %d, flags %#x) names no inode or cannot be part of a commit", i, op.Kind, op.Flags)
		}
	}
	return nil
}

// checkAtomic checks the fields that belong to atomic commands.
func (c *Command) checkAtomic() error {
	switch {
	case !c.Atomic && (len(c.Guards) > 0 || c.Number != 0 || c.Fence):
		return errs.E(errs.Invalid, "command", "", "only an atomic command has guards, a number or a fence")
	case !c.Atomic:
		return nil
	case c.Rules < atomicRules:
		return errs.E(errs.Invalid, "command", "", "rules %d have no atomic commands", c.Rules)
	case c.Seq == 0 || c.Acked > c.Seq:
		return errs.E(errs.Invalid, "command", "", "sequence number %d, acknowledged %d", c.Seq, c.Acked)
	}
	return CheckAtomic(c.Guards, c.Ops)
}

// atomicState is what a session's atomic commands need. It is apart from the session's record,
// which nearly every command rewrites.
type atomicState struct {
	Numbers []numbers `cbor:"1,keyasint,omitempty"` // reserved with ReserveAtomic
	Fence   uint64    `cbor:"2,keyasint,omitempty"` // atomic commands with lower sequence numbers are aborted
}

func (t *txn) loadAtomic() *atomicState {
	var a atomicState
	t.Load(t.Key(tagAtomic, uint64(t.session)), &a)
	return &a
}

func (t *txn) reserveAtomic(n numbers) {
	a := t.loadAtomic()
	a.Numbers = append(a.Numbers[max(0, len(a.Numbers)+1-maxAtomicRanges):], n)
	t.save(t.Key(tagAtomic, uint64(t.session)), a)
}

// use consumes ino and the lower numbers of its range.
func (a *atomicState) use(ino ids.Inode) refusal {
	i := slices.IndexFunc(a.Numbers, func(n numbers) bool { return n.First <= ino && ino < n.End })
	if i < 0 {
		return no(errs.Invalid, "inode number %d is not reserved", ino)
	}
	if a.Numbers[i].First = ino + 1; ino+1 == a.Numbers[i].End {
		a.Numbers = slices.Delete(a.Numbers, i, i+1)
	}
	return done
}

// runAtomic applies all operations of c or none.
func (t *txn) runAtomic(c *Command, res *Results) *Results {
	t.session, res.Index = c.Session, t.index
	t.atomic = t.loadAtomic()
	if r := t.dryRun(c); r.refused() {
		res.Aborted = &Result{Err: uint8(r.class), Why: r.why, Lock: r.lock}
		return res
	}
	if t.run(c, res); len(res.Ops) == 0 {
		res.Ops = nil // as when a retry reads it
	}
	if c.Fence {
		t.atomic.Fence = c.Seq
	}
	t.save(t.Key(tagAtomic, uint64(t.session)), t.atomic)
	key := t.Key(tagCommit, uint64(t.own.Node))
	if c.Number != 0 {
		t.save(key, c.Number)
	}
	t.Load(key, &res.Number)
	return res
}

// dryRun returns the first reason to abort c, and changes nothing. A Pebble batch cannot be rolled back,
// and an undo log for a truncated file would have no bound.
func (t *txn) dryRun(c *Command) refusal {
	switch {
	case c.Seq < t.atomic.Fence:
		return no(errs.Interrupted, "command %d arrived after the fence at %d", c.Seq, t.atomic.Fence)
	case t.known().Retired && len(c.Ops) > 0:
		return no(errs.NotFound, "the volume is being deleted")
	}
	for i := range c.Guards {
		if r := t.guard(&c.Guards[i]); r.refused() {
			r.why = fmt.Sprintf("guard %d: %s", i, r.why)
			return r
		}
	}
	count := *t.known()
	count.Newest = 0 // snapshots refuse nothing
	dry := *t
	dry.nodes, dry.count, dry.atomic = map[ids.Inode]*node{}, &count, t.loadAtomic()
	changes := scratchWriter{values: map[string][]byte{}}
	dry.Reader, dry.Writer = scratchReader{t.Reader, changes.values}, changes
	for i, r := range dry.run(c, &Results{}).Ops {
		if r.Err != 0 {
			t.work = dry.work
			return no(errs.Class(r.Err), "operation %d: %s", i, r.Why)
		}
	}
	return done
}

func (t *txn) guard(g *Guard) refusal {
	if g.Name != "" {
		if ino, _ := t.entry(g.Parent, g.Name); ino != g.Ino {
			return no(errs.NameTooOld, "%q in directory %d has changed", g.Name, g.Parent)
		}
	}
	if g.Ino == 0 {
		return done
	}
	switch n := t.node(g.Ino); {
	case n == nil || n.Attr.Nlink == 0:
		return no(errs.NameTooOld, "inode %d was removed", g.Ino)
	case g.Ctime != 0 && g.Ctime != n.Attr.Ctime:
		return no(errs.NameTooOld, "inode %d has changed", g.Ino)
	}
	if g.Unlocked {
		for _, l := range t.locks(g.Ino) {
			if l.Session != t.session {
				return heldBy(l)
			}
		}
	}
	return done
}

// scratchWriter keeps the writes of a dry run in memory; nil marks a deleted key. Only point reads
// see them, so whether an operation is refused must never depend on a scan or on extents.
type scratchWriter struct {
	pebble.Writer // nil: kv.Store calls only the methods below
	values        map[string][]byte
}

// dry reports whether t is a dry run.
func (t *txn) dry() bool {
	switch t.Writer.(type) {
	case scratchWriter, *meteredWriter:
		return true
	}
	return false
}

func (w scratchWriter) Set(key, value []byte, _ *pebble.WriteOptions) error {
	w.values[string(key)] = append([]byte{}, value...)
	return nil
}

func (w scratchWriter) Delete(key []byte, _ *pebble.WriteOptions) error {
	w.values[string(key)] = nil
	return nil
}

// DeleteRange concerns only extents, and the attributes of removed inodes.
func (scratchWriter) DeleteRange(_, _ []byte, _ *pebble.WriteOptions) error { return nil }

// scratchReader reads the state through the writes of a dry run.
type scratchReader struct {
	pebble.Reader
	values map[string][]byte
}

// Range implements kv.Ranger.
func (r scratchReader) Range(lo, hi []byte) (kv.Cursor, error) { return kv.Range(r.Reader, lo, hi) }

func (r scratchReader) Get(key []byte) ([]byte, io.Closer, error) {
	switch v, written := r.values[string(key)]; {
	case !written:
		return r.Reader.Get(key)
	case v == nil:
		return nil, nil, pebble.ErrNotFound
	default:
		return v, io.NopCloser(nil), nil
	}
}
