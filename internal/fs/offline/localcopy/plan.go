package localcopy

import (
	"fmt"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// unit is a set of changes that must be committed together. Its guards and operations name nodes by ID.
type unit struct {
	key      Link
	guards   []meta.Guard
	ops      []meta.Op
	uploads  map[int]upload // by the index of their OpWrite
	effects  []effect
	destroys bool // it removes or overwrites something

	in       repository
	phase    phase
	surveyed []meta.Guard // with the volume's inode numbers
}

// effect is what a commit does to a base: to that of the entry At, or else to that of the node.
type effect struct {
	At     *Link     `cbor:"1,keyasint,omitempty"`
	ID     ids.Inode `cbor:"2,keyasint,omitempty"`
	Remote ids.Inode `cbor:"3,keyasint,omitempty"`
	Sent   *version  `cbor:"4,keyasint,omitempty"` // nil if only the node's names change
	// Guarded says that nobody else can have changed the file between its base and the commit.
	Guarded bool `cbor:"5,keyasint,omitempty"`
}

// planner turns the difference between the bases and the present state into operations. It creates and moves from the
// top down, and removes directories last, from the bottom up. The order is otherwise that in which programs worked.
type planner struct {
	rights  func() meta.User
	chunks  *chunkStore
	tree    *tree
	pending *pendingSet
	repos   *repositories

	units []*unit
	unit  *unit
	held  []*content

	at      map[Link]*node   // the changed entries, as the volume has them after the operations so far
	sources map[*node][]Link // the names that a node has there and must lose
	inside  map[ids.Inode][]Link
	sent    map[*node]bool
	visited map[Link]bool
}

// plan returns the units that send the present state. The caller releases the content.
func (ri *Reintegrator) plan() ([]*unit, []*content) {
	ri.tree.sealAll()
	p := &planner{rights: ri.rights, chunks: ri.chunks, tree: ri.tree, pending: ri.pending, repos: ri.repos,
		at: map[Link]*node{}, sources: map[*node][]Link{}, inside: map[ids.Inode][]Link{}, sent: map[*node]bool{}, visited: map[Link]bool{}}
	var items []item
	for _, l := range ri.pending.changedLinks() {
		if was := ri.pending.was(l); was != ri.tree.at(l) {
			p.expect(l, was)
			items = append(items, item{at: ri.pending.changeAt(l).At, l: l})
		}
	}
	for _, n := range ri.pending.dirtyNodes() {
		if n.Remote != 0 && n.differs() {
			items = append(items, item{at: n.Touched, l: n.name(), n: n})
		}
	}
	p.order(items)
	for _, it := range items {
		p.begin(it.l)
		p.unit.in, p.unit.phase = it.in, it.phase
		if it.n != nil && len(it.n.names) > 0 {
			p.placeDir(ri.tree.parent(it.n))
		}
		if it.n == nil || it.n.edited() && len(it.n.names) > 0 {
			p.visit(it.l)
		}
		if it.n != nil {
			p.send(it.n)
		}
	}
	for _, it := range items {
		p.clear(it.l.Dir)
	}
	return slices.DeleteFunc(p.units, func(u *unit) bool { return len(u.ops) == 0 }), p.held
}

func (p *planner) begin(key Link) {
	p.unit = &unit{key: key, uploads: map[int]upload{}}
	p.units = append(p.units, p.unit)
}

// expect records that the volume has n under a name that must change.
func (p *planner) expect(l Link, n *node) {
	if p.at[l] = n; n != nil {
		p.sources[n], p.inside[l.Dir] = append(p.sources[n], l), append(p.inside[l.Dir], l)
	}
}

// unsent reports whether a name has yet to get its final node.
func (p *planner) unsent(l Link) bool {
	n, changed := p.at[l]
	return changed && n != p.tree.at(l)
}

// wanted reports whether a node has yet to get a name.
func (p *planner) wanted(n *node) bool { return slices.ContainsFunc(n.names, p.unsent) }

func (p *planner) emit(op meta.Op) { p.unit.ops = append(p.unit.ops, op) }

// set records that the last operation makes a name lead to n.
func (p *planner) set(l Link, n *node) {
	if old := p.at[l]; old != nil {
		p.sources[old] = without(p.sources[old], l)
	}
	p.at[l] = n
	p.unit.effects = append(p.unit.effects, effect{At: &l, ID: idOf(n)})
}

// touches records that the unit changes a node. If destructive, or if cached content must stay valid, nobody else may
// have changed the node. A file that is only moved may be in use elsewhere.
func (p *planner) touches(n *node, sent *version, destructive bool) {
	p.unit.destroys = p.unit.destroys || destructive && n.Remote != 0
	guarded := !n.isDir() && (destructive || n.cached())
	if guarded {
		p.unit.guards = append(p.unit.guards, meta.Guard{Ino: n.ID, Unlocked: destructive})
	}
	p.unit.effects = append(p.unit.effects, effect{ID: n.ID, Sent: sent, Guarded: guarded})
}

// visit adds the changes of a name, and of all its group.
func (p *planner) visit(l Link) {
	stem := stemOf(l)
	if p.pending.concernsDir(l) {
		p.place(l)
		return
	}
	if p.visited[stem] {
		return
	}
	p.visited[stem] = true
	members := p.pending.members(stem)
	if !slices.ContainsFunc(members, p.pending.rewritten) {
		return
	}
	for _, l := range members {
		now := p.tree.at(l)
		old, changed := p.at[l]
		switch {
		case !changed:
			p.unit.guards = append(p.unit.guards, meta.Guard{Parent: l.Dir, Name: l.Name, Ino: idOf(now)})
			if now != nil {
				p.unit.guards = append(p.unit.guards, meta.Guard{Ino: now.ID, Unlocked: true})
				p.send(now)
			}
		case now != nil:
			p.place(l)
		case old != nil:
			for _, name := range old.names {
				if p.pending.grouped(stem) && p.unsent(name) {
					p.visit(name)
				}
			}
			if p.unsent(l) && !p.wanted(old) {
				p.remove(l)
			}
		}
	}
}

// placeDir brings a directory and its parents to their final places.
func (p *planner) placeDir(d *node) {
	if len(d.names) > 0 {
		p.place(d.names[0])
	}
	if d.Remote != 0 { // a mode that protects its files must arrive before them
		p.send(d)
	}
}

// place gives a name its final node.
func (p *planner) place(l Link) {
	n := p.tree.at(l)
	if n == nil {
		return
	}
	if p.placeDir(p.tree.node(l.Dir)); !p.unsent(l) {
		return
	}
	if old := p.at[l]; old != nil && (old.isDir() || p.wanted(old)) {
		aside := Link{l.Dir, fmt.Sprintf("%s.moving-%d", shorten(l.Name, meta.MaxName-maxLabel), p.tree.tick())}
		p.move(l, aside)
		p.expect(aside, old)
	} else if old != nil {
		p.remove(l)
	}
	switch a := &n.Cur.Attr; {
	case n.Remote == 0 && !p.sent[n]:
		inherits := p.own(n, p.tree.node(l.Dir))
		p.emit(meta.Op{Kind: meta.OpCreate, Ino: n.ID, Parent: l.Dir, Name: l.Name, Mode: a.Mode, Uid: a.Uid, Gid: a.Gid, Target: n.Cur.Target})
		if inherits {
			p.emit(meta.Op{Kind: meta.OpSetAttr, Ino: n.ID, Mask: meta.SetMode | meta.SetGid, Mode: a.Mode & 0o7777, Gid: a.Gid})
		}
		p.set(l, n)
	case len(p.sources[n]) > 0:
		from := p.sources[n][0]
		if p.move(from, l); p.pending.grouped(stemOf(from)) {
			p.visit(from)
		}
	default:
		p.emit(meta.Op{Kind: meta.OpLink, Ino: n.ID, Parent: l.Dir, Name: l.Name})
		p.set(l, n)
		p.touches(n, nil, false)
	}
	p.send(n)
}

// own gives a node attributes with which the user may create it in a directory. A conflict copy may be of another user's
// file. It reports whether the directory would pass on a different group or mode.
func (p *planner) own(n, dir *node) (inherits bool) {
	user, a, d := p.rights(), &n.Cur.Attr, &dir.Cur.Attr
	setgid := d.Mode&syscall.S_ISGID != 0
	if a.Uid = user.UID; !n.isDir() {
		a.Mode &^= syscall.S_ISUID | syscall.S_ISGID
	}
	if !user.In(a.Gid) && !(setgid && a.Gid == d.Gid) {
		a.Gid, a.Mode = user.GID, a.Mode&^0o070|a.Mode&0o007<<3 // the new group gains no rights
	}
	p.tree.markUnsaved(n)
	return setgid && a.Gid != d.Gid || dir.Cur.Xattrs[meta.DefaultList] != nil && user.In(a.Gid)
}

func (p *planner) move(from, to Link) {
	n := p.at[from]
	p.emit(meta.Op{Kind: meta.OpRename, Ino: n.ID, Parent: from.Dir, Name: from.Name, ToParent: to.Dir, ToName: to.Name, Flags: meta.RenameNoReplace})
	p.set(from, nil)
	p.set(to, n)
	p.touches(n, nil, false)
}

func (p *planner) remove(l Link) {
	n, kind := p.at[l], meta.OpUnlink
	if n.isDir() {
		kind = meta.OpRmdir
	}
	p.emit(meta.Op{Kind: kind, Ino: n.ID, Parent: l.Dir, Name: l.Name})
	p.set(l, nil)
	p.touches(n, nil, true)
}

// clear removes what is left to remove in a directory.
func (p *planner) clear(dir ids.Inode) {
	links := p.inside[dir]
	delete(p.inside, dir)
	for _, l := range links {
		if n := p.at[l]; p.unsent(l) && n != nil && !p.wanted(n) {
			p.clear(n.ID)
			p.begin(l)
			p.unit.in, _ = p.repos.locate(l)
			p.remove(l)
		}
	}
}

// send adds a node's content and attributes.
func (p *planner) send(n *node) {
	if p.sent[n] || n.Remote != 0 && !n.differs() {
		return
	}
	p.sent[n] = true
	cur, base := n.Cur, *n.Base
	if n.Remote == 0 {
		base = version{Attr: meta.Attr{Mode: cur.Attr.Mode, Gid: cur.Attr.Gid}, Data: &content{}}
	}
	p.held = append(p.held, p.chunks.hold(cur.Data))
	mask, writes := attrMask(&base, &cur), n.isFile() && (n.Remote == 0 || n.edited())
	if writes {
		u, keep := difference(base.Data, cur.Data)
		if n.Remote != 0 {
			p.emit(meta.Op{Kind: meta.OpSetAttr, Ino: n.ID, Mask: meta.SetSize | meta.KillPriv, Size: keep})
		}
		p.unit.uploads[len(p.unit.ops)] = u
		p.emit(meta.Op{Kind: meta.OpWrite, Ino: n.ID, Size: cur.Data.Size})
		mask |= meta.SetMtime
	}
	shown := cur.shownXattrs()
	for _, name := range changedXattrs(base.Xattrs, cur.Xattrs) {
		if value, ok := shown[name]; ok {
			p.emit(meta.Op{Kind: meta.OpSetXattr, Ino: n.ID, Name: name, Value: value})
		} else {
			p.emit(meta.Op{Kind: meta.OpRemoveXattr, Ino: n.ID, Name: name})
		}
	}
	if mask != 0 {
		p.emit(meta.Op{Kind: meta.OpSetAttr, Ino: n.ID, Mask: mask, Mode: cur.Attr.Mode & 0o7777, Gid: cur.Attr.Gid, Mtime: cur.Attr.Mtime})
	}
	p.touches(n, &cur, writes)
}
