package mirror

import "github.com/unum-os/unum/internal/fs/meta"

// interrupted records what the operation may have done in the volume, if a disconnection has hidden its outcome. The
// rebase would otherwise take that for another node's work.
func (f *following) interrupted() {
	m := f.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.connected() {
		return
	}
	switch links := f.links(); f.op.Kind {
	case meta.OpUnlink, meta.OpRmdir:
		m.addTried(links[0], nil)
	case meta.OpLink:
		m.addTried(links[0], m.nodes[f.op.Ino])
	case meta.OpRename:
		var left *node
		if f.op.Flags == meta.RenameExchange {
			left = m.at(links[1])
		}
		m.addTried(links[0], left)
		m.addTried(links[1], m.at(links[0]))
	}
	for _, n := range f.nodes {
		if n.isFile() && n.cached() && n.edited() && len(n.Stamps) > 0 {
			m.seal(n)
			n.Unstamped = new(n.Cur)
			m.modified(n)
		}
	}
}

// addTried says that a name may lead to n in the volume.
func (m *Mirror) addTried(l Link, n *node) {
	var tries []tried
	if c := m.changes[l]; c != nil {
		tries = c.Tried
	}
	m.setBase(l, m.was(l), append(tries, tried{At: m.tick(), ID: idOf(n)}))
}
