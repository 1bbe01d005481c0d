package meta

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// mirrorRules are the first Rules with mirrors.
	mirrorRules = 3
	// MaxMirrorProgress bounds the bytes of Mirror.Progress.
	MaxMirrorProgress = 8 << 10
)

// Mirror is the state of a volume that follows one of another cluster.
type Mirror struct {
	Revision uint64 `cbor:"1,keyasint,omitempty"`
	// Writer is the only node whose changes the log accepts. 0 makes the volume an ordinary one.
	Writer ids.Node `cbor:"2,keyasint,omitempty"`
	// Shown is the ID of the snapshot that readers see, or 0. That snapshot cannot be deleted.
	Shown uint64 `cbor:"3,keyasint,omitempty"`
	// Progress belongs to the writer. It is empty only while the live files equal that snapshot.
	Progress []byte `cbor:"4,keyasint,omitempty"`
	// Current is a time at which the source equalled that snapshot, in Unix nanoseconds.
	Current int64 `cbor:"5,keyasint,omitempty"`
}

// MirrorChange replaces the Mirror if its revision is still State.Revision.
type MirrorChange struct {
	State Mirror `cbor:"1,keyasint"`
	// Snapshot is taken in the same step. It becomes State.Shown if State.Progress is empty.
	Snapshot *TakeSnapshot `cbor:"2,keyasint,omitempty"`
}

// Mirror returns the volume's state as a mirror.
func (v View) Mirror() (_ Mirror, err error) {
	defer kv.Catch(&err)
	v.s.Overlay = nil
	return v.s.counters().Mirror, nil
}

// Visible returns the view that programs have: of a mirror, its last complete state.
func (v View) Visible() (View, error) {
	m, err := v.Mirror()
	if err != nil || m.Writer == 0 {
		return v, err
	}
	s, ok, err := v.SnapshotByID(m.Shown)
	if err == nil && !ok {
		err = errs.E(errs.Unauthorized, "", "", "the mirror has no complete copy yet")
	}
	return v.At(s), err
}

func (t *txn) changeMirror(c *MirrorChange, rules uint8) *Results {
	m := c.State
	switch {
	case rules < mirrorRules, len(m.Progress) > MaxMirrorProgress, c.Snapshot != nil && checkName(c.Snapshot.Name).refused():
		return refused(errs.Invalid, "the change of the mirror is malformed")
	case m.Revision != t.known().Mirror.Revision:
		return refused(errs.NameTooOld, "the mirror has changed meanwhile")
	case t.blocksSnapshot(rules):
		return committing()
	case m.Shown != 0:
		if s := t.store.snapshot(m.Shown); s == nil || s.Dropped {
			return refused(errs.NotFound, "the mirror's snapshot has been deleted")
		}
	}
	if c.Snapshot != nil {
		if res := t.takeSnapshot(c.Snapshot); res.Err != 0 {
			return res
		}
		if len(m.Progress) == 0 {
			m.Shown = t.index
		}
	}
	m.Revision++
	t.counts().Mirror = m
	return &Results{}
}

// checkWriter refuses the changes of all nodes but a mirror's writer. Class Stale makes their client save them as lost.
func (t *txn) checkWriter(c *Command, from ids.Node) *Results {
	if w := t.known().Mirror.Writer; w == 0 || w == from || !slices.ContainsFunc(c.Ops, changesFiles) {
		return nil
	}
	r := refused(errs.Stale, "the volume is a mirror")
	r.Index = t.index
	return r
}

func changesFiles(op Op) bool {
	switch op.Kind {
	case OpDrop, OpSetLock, OpRetire, OpAccess, OpReserve, OpInherit, OpSucceed, OpKeep, OpReclaim:
		return false
	}
	return true
}
