package localcopy

import "github.com/unum-os/unum/internal/fs/meta"

// interrupted records what the operation may have done in the volume, if a disconnection has hidden its outcome. The
// rebase would otherwise take that for another node's work.
func (f *following) interrupted() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pending.connected() {
		return
	}
	switch links := f.links(); f.op.Kind {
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
