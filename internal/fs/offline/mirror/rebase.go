package mirror

import (
	"context"
	"slices"
)

// maxRounds bounds the rounds of a rebase. A rewrite can call for another one directory further up.
const maxRounds = 256

// rebase rewrites the pending changes so that they apply to the volume's present state. This file has the rules for
// nodes, and the other rebase files those for names, directories, attributes and repositories.
type rebase struct {
	*survey
	rewrote bool
	listed  map[Link]bool // the copies of earlier conflicts
	yielded map[Link]bool // names that now show the volume's side
	judged  verdicts
	omitted map[*node]int // how many uncached files the copy of a repository lacks

	undecided map[Link]bool // the stems of groups that the volume does not show completely
}

func (m *Mirror) rebase(ctx context.Context) (judged verdicts, denied, err error) {
	r := &rebase{survey: m.newSurvey(), rewrote: true, yielded: map[Link]bool{}, judged: verdicts{}, omitted: map[*node]int{},
		undecided: map[Link]bool{}}
	settled := false
	nodes := func(rule func(*node)) {
		if err == nil {
			err = each(ctx, r.survey, m.dirtyNodes, func(n *node) {
				if n.Base != nil && n.Remote != 0 && !(settled && slices.ContainsFunc(slices.Concat(n.names, n.former), r.waits)) {
					rule(n)
				}
			})
		}
	}
	links := func(rule func(Link)) {
		if err == nil {
			err = each(ctx, r.survey, m.changedLinks, func(l Link) {
				if m.changes[l] != nil && !(settled && r.waits(l)) {
					rule(l)
				}
			})
		}
	}
	links(r.settleEntry)
	nodes(r.settleNode)
	settled = true
	for round := 0; r.rewrote && err == nil && round < maxRounds; round++ {
		r.rewrote = false
		err = each(ctx, r.survey, m.repos.changed, r.repository)
		links(r.dirMovedThere)
		links(r.dirMovedHere)
		if err == nil {
			err = each(ctx, r.survey, m.changedGroups, r.group)
		}
		nodes(r.file)
		links(r.entry)
		links(r.move)
	}
	nodes(r.adopt)
	return r.judged, r.denied, err
}

// settleEntry finds out which tentative changes of a name have reached the volume.
func (r *rebase) settleEntry(l Link) {
	c := r.m.changes[l]
	if len(c.Tried) == 0 {
		return
	}
	was := r.m.nodes[c.Was]
	for _, t := range c.Tried {
		if n := r.m.nodes[t.ID]; r.leadsTo(l, n) {
			was = n
		}
	}
	if !r.blind {
		r.m.setBase(l, was, nil)
	}
}

// settleNode does the same for a node.
func (r *rebase) settleNode(n *node) {
	if n.Born == 0 && len(n.Stamps) == 0 {
		return
	}
	theirs := r.theirs(n)
	arrived := theirs != nil && n.Unstamped != nil && r.same(n.Remote, n, askSameAsUnstamped)
	if r.blind {
		return
	}
	r.m.seal(n)
	for _, s := range n.Stamps {
		if theirs != nil && n.isDir() && s.Mode == theirs.Attr.Mode && s.Gid == theirs.Attr.Gid { // its entries move the ctime too
			n.Base.Attr.Mode, n.Base.Attr.Gid = s.Mode, s.Gid
		}
		if theirs == nil || s.Ctime != theirs.Attr.Ctime {
			continue
		}
		base := *theirs
		switch base.Edit = s.Edit; {
		case !n.cached():
			base.Edit, n.Cur.Attr.Size, n.Cur.Attr.Mtime = n.Cur.Edit, base.Attr.Size, base.Attr.Mtime
		case s.Edit == n.Base.Edit && n.Base.Attr.Mtime == base.Attr.Mtime:
			base.Data = n.Base.Data
		default: // concurrent writes can carry each other's stamps, so the content is compared or sent whole
			base.Edit = r.m.tick()
		}
		if !n.isFile() {
			base.Edit = n.Cur.Edit
		}
		r.m.setOwnBase(n, base)
	}
	if b, u := n.Base, n.Unstamped; arrived {
		b.Data, b.Edit, b.Attr.Size, b.Attr.Mtime = u.Data, u.Edit, theirs.Attr.Size, theirs.Attr.Mtime
	}
	if theirs == nil && n.Born != 0 && n.alive() && n.cached() {
		r.split(n)
	}
	n.Born, n.Stamps, n.Unstamped = 0, nil, nil
	r.m.modified(n)
}

// setOwnBase replaces the base by a state that this machine has produced. Extended attributes that were never cached must
// not look removed.
func (m *Mirror) setOwnBase(n *node, base version) {
	for name := range base.Xattrs {
		_, had := n.Base.Xattrs[name]
		if _, has := n.Cur.Xattrs[name]; !had && !has {
			base.Xattrs = withXattr(base.Xattrs, name, nil, false)
		}
	}
	*n.Base = base
}

// file splits a file from the volume's inode if they cannot be merged. The rules for names do the rest.
func (r *rebase) file(n *node) {
	m := r.m
	if n.isDir() || !n.alive() {
		return
	}
	theirs, edited, added := r.theirs(n), r.edited(n), m.additions(n)
	if theirs == nil {
		r.removedThere(n, added)
		return
	}
	var outdated []Link
	replaced := false // as by an editor that keeps the old file as a backup
	for _, l := range n.names {
		if m.changes[l] == nil && !r.leadsTo(l, n) {
			outdated, replaced = append(outdated, l), replaced || r.at(l) != 0
		}
	}
	links := int(theirs.Attr.Nlink)
	for _, l := range n.former {
		if r.leadsTo(l, n) {
			links--
		}
	}
	agree := n.edited() && (edited || n.Base.Data == nil) && r.same(n.Remote, n, askSameAsCur)
	switch {
	case r.blind:
		return
	case agree:
		b := n.Base
		b.Data, b.Edit, b.Attr.Size, b.Attr.Ctime = n.Cur.Data, n.Cur.Edit, theirs.Attr.Size, theirs.Attr.Ctime
		if edited {
			b.Attr.Mtime = n.Cur.Attr.Mtime
		}
		m.modified(n)
	case n.edited() && (edited || replaced || links+len(added) <= 0), edited && n.cached() && len(added) > 0 && m.displaced(n):
		r.split(n)
		return
	}
	for _, l := range outdated {
		m.forgetEntry(l)
		m.nodes[l.Dir].Filled = 0
	}
}

// displaced reports whether another node has taken one of n's names on this machine.
func (m *Mirror) displaced(n *node) bool {
	return slices.ContainsFunc(n.former, func(l Link) bool { return m.at(l) != nil })
}

// losesName reports whether sending the changes removes or replaces a name of n, rather than moving it.
func (m *Mirror) losesName(n *node) bool {
	return len(n.former) > len(m.additions(n)) || m.displaced(n)
}

// removedThere handles a file that the volume no longer has.
func (r *rebase) removedThere(n *node, added []Link) {
	m := r.m
	for _, l := range n.names {
		r.version(r.at(l))
	}
	if m.nodes[n.Last.Dir] != nil {
		r.version(r.at(n.Last))
	}
	switch {
	case r.blind || r.passBack(n):
	case n.cached() && (n.differs() || len(added) > 0):
		for _, l := range added {
			if in, _ := m.repos.locate(l); in.top == nil { // a local clone links the objects of its origin
				m.report(l, RemovedThere, "", nil)
			}
		}
		r.split(n)
	default:
		for _, l := range n.names {
			if m.changes[l] != nil || n.differs() {
				m.report(l, RemovedThere, "", nil).Detail = "its content was not cached on this machine"
			}
			r.yield(l, "")
		}
		n.Cur.Attr.Nlink = 0
		m.modified(n)
	}
}

// split makes n a new inode that replaces the old one under each of its names. Open handles stay with n.
func (r *rebase) split(n *node) {
	m, remote := r.m, n.Remote
	m.pinBase(n)
	m.bind(n, 0)
	if m.byRemote[remote] != nil { // the number was reused
		remote = 0
	}
	old := m.add(remote, *n.Base)
	m.pinBase(old)
	old.Kept = n.Kept
	old.Cur.Attr.Nlink, old.Last = 0, n.Last
	for _, l := range slices.Concat(n.former, n.names) {
		if m.was(l) == n {
			m.setBase(l, old, nil)
		}
	}
	if len(n.names) == 0 {
		r.rescue(n)
	}
	if n.isDir() {
		for name := range n.entries {
			m.learn(Link{n.ID, name}, nil)
		}
		n.Complete = true
	} else {
		n.Cur.Attr.Nlink = uint32(len(n.names))
	}
	n.Born, n.Stamps, n.Unstamped, r.rewrote = 0, nil, nil, true
}

// rescue gives a new inode whose names are no longer cached one near the last.
func (r *rebase) rescue(n *node) {
	m, l := r.m, n.Last
	if d := m.nodes[l.Dir]; d == nil || !d.alive() || m.within(d, n) {
		l.Dir = m.cfg.Volume.Root()
	}
	if !n.isDir() || l.Name == "" || m.at(l) != nil {
		name := r.copyName(l)
		r.describeCopy(m.report(l, RemovedThere, name, nil), n)
		l.Name = name
	}
	m.changeEntry(l, n)
}

// adopt makes the volume's state the node's base, and merges their attributes.
func (r *rebase) adopt(n *node) {
	m := r.m
	theirs, edited := r.theirs(n), r.edited(n)
	switch {
	case r.blind || len(n.Stamps) > 0:
		return
	case theirs == nil:
		if n.isDir() && n.differs() {
			m.report(n.name(), RemovedThere, "", nil)
			*n.Base = n.Cur
			m.modified(n)
		}
		return
	case edited && (n.edited() || m.losesName(n)): // it has changed again since the other rules saw it
		return
	case edited && m.pinned(n): // the program keeps the version that it knows
		return
	case edited:
		m.Undo.saveNode(n)
		m.setData(n, nil)
		n.Base.Data, n.Base.Edit = nil, n.Cur.Edit
		n.Cur.Attr.Size, n.Cur.Attr.Mtime = theirs.Attr.Size, theirs.Attr.Mtime
	}
	for _, l := range n.former {
		r.passOn(n, theirs, l)
	}
	if clashes := n.Cur.mergeAttrs(n.Base, theirs); n.alive() {
		r.reportClashes(n.name(), clashes)
	}
	if n.Cur.Attr.Uid = theirs.Attr.Uid; !n.edited() {
		merge(&n.Cur.Attr.Mtime, n.Base.Attr.Mtime, theirs.Attr.Mtime)
	}
	n.Base.Attr, n.Base.Xattrs = theirs.Attr, theirs.Xattrs
	m.modified(n)
}
