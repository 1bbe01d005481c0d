package localcopy

import (
	"syscall"

	"github.com/unum-os/unum/internal/fs/meta"
)

// creation describes the inode that an interrupted creation may have left in the volume. Its number is unknown.
type creation struct {
	Kind   uint32 `cbor:"1,keyasint"`
	Uid    uint32 `cbor:"2,keyasint,omitempty"`
	Target string `cbor:"3,keyasint,omitempty"`
	// From and Until enclose the attempt, in nanoseconds of this machine's clock, which gives the inode its birth time.
	From  int64 `cbor:"4,keyasint"`
	Until int64 `cbor:"5,keyasint"`
}

// matches reports whether an inode is what the creation makes, and has not changed since. The birth time tells it from an
// empty file that the same user has made later on another node.
func (c *creation) matches(v *version) bool {
	a := &v.Attr
	return v.kind() == c.Kind && a.Uid == c.Uid && v.Target == c.Target && a.Size == uint64(len(c.Target)) && a.Volume == 0 &&
		a.Ctime == a.Btime && c.From <= a.Btime && a.Btime <= c.Until
}

// interrupted records what the operation may have done in the volume, if a disconnection has hidden its outcome. The
// rebase would otherwise take that for another node's work.
func (f *following) interrupted() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pending.connected() {
		return
	}
	switch links := f.links(); f.op.Kind {
	case meta.OpCreate:
		if f.op.Flags&meta.CreateTmpfile == 0 && f.tree.at(links[0]) == nil {
			f.pending.addTried(links[0], nil)
			f.pending.changeAt(links[0]).Creation = &creation{Kind: f.op.Mode & syscall.S_IFMT, Uid: f.op.Uid, Target: f.op.Target,
				From: f.began.UnixNano(), Until: f.editor.now().UnixNano()}
		}
	case meta.OpUnlink, meta.OpRmdir:
		f.pending.addTried(links[0], nil)
	case meta.OpLink:
		f.pending.addTried(links[0], f.tree.node(f.op.Ino))
	case meta.OpRename:
		var left *node
		if f.op.Flags == meta.RenameExchange {
			left = f.tree.at(links[1])
		}
		f.pending.addTried(links[0], left)
		f.pending.addTried(links[1], f.tree.at(links[0]))
	}
	for _, n := range f.nodes {
		if n.isFile() && n.cached() && n.edited() && len(n.Stamps) > 0 {
			f.tree.seal(n)
			n.Unstamped = new(n.Cur)
			f.tree.markUnsaved(n)
		}
	}
}

// leftover returns a node for the inode that an interrupted creation has left under a name, so that the push removes or
// replaces it. It returns nil if there is none, or if the repeated creation still has the name and can adopt that inode.
func (r *rebase) leftover(l Link, c *creation) *node {
	theirs := r.version(r.at(l))
	if theirs == nil || !c.matches(theirs) || r.mergeable(l, theirs) || r.blind {
		return nil
	}
	n := r.cache.intern(theirs.Attr)
	if len(n.names) > 0 || n.Base != nil { // another node has moved a known inode to the name
		return nil
	}
	r.pending.pinBase(n)
	n.Cur.Attr.Nlink, n.Last = 0, l
	return n
}
