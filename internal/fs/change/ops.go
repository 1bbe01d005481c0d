package change

import (
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// OfSetAttr returns the kind of a change of attributes, by the kernel's rule.
func OfSetAttr(mask uint32) Kind {
	if mask&meta.SetSize != 0 || mask&^(meta.SetCtime|meta.KillPriv|meta.KillSetgid) == meta.SetMtime {
		return Modify
	}
	return Attrib
}

// OfOp returns the event of an operation that names its inodes, without their attributes. Its Kind is 0 if there is none.
func OfOp(op *meta.Op) Event {
	e := Event{Ino: op.Ino, Dir: op.Parent, Name: op.Name}
	switch op.Kind {
	case meta.OpCreate:
		if op.Flags&meta.CreateTmpfile == 0 {
			e.Kind, e.IsDir = Create, op.Mode&syscall.S_IFMT == syscall.S_IFDIR
		}
	case meta.OpLink:
		e.Kind = Link
	case meta.OpUnlink, meta.OpRmdir:
		e.Kind, e.IsDir = Remove, op.Kind == meta.OpRmdir
	case meta.OpRename:
		e.Kind, e.ToDir, e.ToName, e.Replaced = Move, op.ToParent, op.ToName, op.ToIno
	case meta.OpWrite, meta.OpPunch:
		e = Event{Kind: Modify, Ino: op.Ino}
	case meta.OpSetAttr:
		e = Event{Kind: OfSetAttr(op.Mask), Ino: op.Ino}
	case meta.OpSetXattr, meta.OpRemoveXattr:
		e = Event{Kind: Attrib, Ino: op.Ino}
	}
	return e
}

// AppendResult appends the events of an operation that the leader has executed.
func AppendResult(events []Event, op *meta.Op, r *meta.Result) []Event {
	e := OfOp(op)
	if e.Kind == 0 || r.Err != 0 {
		return events
	}
	e.Ino = r.Ino
	if e.Describe(r.AttrOf(r.Ino)); e.Kind != Move {
		return append(events, e)
	}
	other := e.Replaced
	for _, a := range r.Attrs {
		if a.Ino != e.Ino && a.Ino != e.Dir && a.Ino != e.ToDir && op.Flags&meta.RenameWhiteout == 0 {
			other = a.Ino
		}
	}
	if len(r.Gone) > 0 {
		other = r.Gone[0]
	}
	if op.Flags&meta.RenameExchange == 0 {
		e.Replaced = other
		return append(events, e)
	}
	back := Event{Kind: Move, Ino: other, Dir: e.ToDir, Name: e.ToName, ToDir: e.Dir, ToName: e.Name}
	back.Describe(r.AttrOf(other))
	e.Replaced = 0
	return append(events, e, back)
}

// Commit collects the events of an atomic commit or a transaction, which has no handles. It counts each file as closed
// after its creation and its last change of content.
type Commit struct {
	events []Event
	last   map[ids.Inode]int // index of that event
	// Lost says that there were too many events to keep.
	Lost bool
}

// maxCommit bounds a Commit's events.
const maxCommit = 1 << 15

// Add adds executed operations.
func (c *Commit) Add(ops []meta.Op, results []meta.Result) {
	if c.last == nil {
		c.last = map[ids.Inode]int{}
	}
	for i := range min(len(ops), len(results)) {
		if c.Lost = len(c.events) >= maxCommit; c.Lost {
			return
		}
		op, n := &ops[i], len(c.events)
		c.events = AppendResult(c.events, op, &results[i])
		content := op.Kind == meta.OpWrite || op.Kind == meta.OpPunch || op.Kind == meta.OpSetAttr && op.Mask&meta.SetSize != 0
		if _, written := c.last[op.Ino]; written && op.Kind == meta.OpSetAttr && OfSetAttr(op.Mask) == Modify {
			content = true // no Modify may follow the Close
		}
		if len(c.events) > n && (content || op.Kind == meta.OpCreate && op.Mode&syscall.S_IFMT == syscall.S_IFREG) {
			c.last[c.events[n].Ino] = n
		}
	}
}

// Events returns the events, unless some were lost.
func (c *Commit) Events() (all []Event) {
	if c.Lost {
		return nil
	}
	all = slices.Grow(all, len(c.events)+len(c.last))
	for i, e := range c.events {
		all = append(all, e)
		if last, ok := c.last[e.Ino]; ok && last == i {
			e.Kind = Close
			all = append(all, e)
		}
	}
	return all
}
