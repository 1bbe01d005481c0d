package localcopy

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/fs/meta"
)

// maxRounds bounds the rounds of a rebase. A rewrite can call for another one directory further up.
const maxRounds = 256

// rebaser is what the rules of a rebase work on, besides the tree and the chunks of their survey. It has no state.
type rebaser struct {
	now       func() time.Time
	rights    func() meta.User
	limit     func() int64
	pending   *pendingSet
	repos     *repositories
	undo      *UndoLog
	cache     *Cache
	editor    *Editor
	conflicts *ConflictList
}

// rebase rewrites the pending changes so that they apply to the volume's present state. This file has the rules for
// nodes, and the other rebase files those for names, directories, attributes and repositories.
type rebase struct {
	*rebaser
	*survey
	rewrote bool
	listed  map[Link]bool // the copies of earlier conflicts
	yielded map[Link]bool // names that now show the volume's side
	judged  verdicts
	omitted map[*node]int // how many uncached files the copy of a repository lacks

	undecided map[Link]bool // the stems of groups that the volume does not show completely
}

// run makes one rebase. It returns the repositories whose changes may be sent, and the reason why some change could
// not be rebased.
func (rb *rebaser) run(ctx context.Context, s *survey) (judged verdicts, denied, err error) {
	r := &rebase{rebaser: rb, survey: s, rewrote: true, yielded: map[Link]bool{}, judged: verdicts{}, omitted: map[*node]int{},
		undecided: map[Link]bool{}}
	resolved := false
	nodes := func(rule func(*node)) {
		if err == nil {
			err = each(ctx, r.survey, rb.pending.dirtyNodes, func(n *node) {
				if n.Base != nil && n.Remote != 0 && !(resolved && slices.ContainsFunc(slices.Concat(n.names, n.former), r.waits)) {
					rule(n)
				}
			})
		}
	}
	links := func(rule func(Link)) {
		if err == nil {
			err = each(ctx, r.survey, rb.pending.changedLinks, func(l Link) {
				if rb.pending.changeAt(l) != nil && !(resolved && r.waits(l)) {
					rule(l)
				}
			})
		}
	}
	links(r.resolveTentativeEntry)
	nodes(r.resolveTentativeNode)
	resolved = true
	for round := 0; r.rewrote && err == nil && round < maxRounds; round++ {
		r.rewrote = false
		err = each(ctx, r.survey, rb.repos.changed, r.repository)
		links(r.dirMovedThere)
		links(r.dirMovedHere)
		if err == nil {
			err = each(ctx, r.survey, rb.pending.changedGroups, r.group)
		}
		nodes(r.file)
		links(r.entry)
		links(r.move)
	}
	nodes(r.adopt)
	return r.judged, r.denied, err
}

// resolveTentativeEntry finds out which tentative changes of a name have reached the volume.
func (r *rebase) resolveTentativeEntry(l Link) {
	c := r.pending.changeAt(l)
	if len(c.Tried) == 0 {
		return
	}
	was := r.tree.node(c.Was)
	for _, t := range c.Tried {
		if n := r.tree.node(t.ID); r.leadsTo(l, n) {
			was = n
		}
	}
	if c.Creation != nil && !r.leadsTo(l, was) {
		was = cmp.Or(r.leftover(l, c.Creation), was)
	}
	if !r.blind {
		r.pending.setBase(l, was, nil)
	}
}

// resolveTentativeNode does the same for a node.
func (r *rebase) resolveTentativeNode(n *node) {
	if n.Born == 0 && len(n.Stamps) == 0 {
		return
	}
	theirs := r.theirs(n)
	arrived := theirs != nil && n.Unstamped != nil && r.same(n.Remote, n, askSameAsUnstamped)
	if r.blind {
		return
	}
	r.tree.seal(n)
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
			base.Edit = r.tree.tick()
		}
		if !n.isFile() {
			base.Edit = n.Cur.Edit
		}
		r.pending.setOwnBase(n, base)
	}
	if b, u := n.Base, n.Unstamped; arrived {
		b.Data, b.Edit, b.Attr.Size, b.Attr.Mtime = u.Data, u.Edit, theirs.Attr.Size, theirs.Attr.Mtime
	}
	if theirs == nil && n.Born != 0 && n.alive() && n.cached() {
		r.split(n)
	}
	n.Born, n.Stamps, n.Unstamped = 0, nil, nil
	r.tree.markUnsaved(n)
}

// file splits a file from the volume's inode if they cannot be merged. The rules for names do the rest.
func (r *rebase) file(n *node) {
	if n.isDir() || !n.alive() {
		return
	}
	theirs, edited, added := r.theirs(n), r.edited(n), r.pending.additions(n)
	if theirs == nil {
		r.removedThere(n, added)
		return
	}
	var outdated []Link
	replaced := false // as by an editor that keeps the old file as a backup
	for _, l := range n.names {
		if r.pending.changeAt(l) == nil && !r.leadsTo(l, n) {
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
		r.tree.markUnsaved(n)
	case n.edited() && (edited || replaced || links+len(added) <= 0), edited && n.cached() && len(added) > 0 && r.pending.displaced(n):
		r.split(n)
		return
	}
	for _, l := range outdated {
		r.cache.forgetEntry(l)
		r.tree.node(l.Dir).Filled = 0
	}
}

// removedThere handles a file that the volume no longer has.
func (r *rebase) removedThere(n *node, added []Link) {
	for _, l := range n.names {
		r.version(r.at(l))
	}
	if r.tree.node(n.Last.Dir) != nil {
		r.version(r.at(n.Last))
	}
	switch {
	case r.blind || r.passBack(n):
	case n.cached() && (n.differs() || len(added) > 0):
		for _, l := range added {
			if in, _ := r.repos.locate(l); in.top == nil { // a local clone links the objects of its origin
				r.conflicts.report(l, RemovedThere, "", nil)
			}
		}
		r.split(n)
	default:
		for _, l := range n.names {
			if r.pending.changeAt(l) != nil || n.differs() {
				r.conflicts.report(l, RemovedThere, "", nil).Detail = "its content was not cached on this machine"
			}
			r.yield(l, "")
		}
		n.Cur.Attr.Nlink = 0
		r.tree.markUnsaved(n)
	}
}

// split makes n a new inode that replaces the old one under each of its names. Open handles stay with n.
func (r *rebase) split(n *node) {
	remote := n.Remote
	r.pending.pinBase(n)
	r.tree.bind(n, 0)
	if r.tree.remoteNode(remote) != nil { // the number was reused
		remote = 0
	}
	old := r.tree.add(remote, *n.Base)
	r.pending.pinBase(old)
	old.Kept = n.Kept
	old.Cur.Attr.Nlink, old.Last = 0, n.Last
	for _, l := range slices.Concat(n.former, n.names) {
		if r.pending.was(l) == n {
			r.pending.setBase(l, old, nil)
		}
	}
	if len(n.names) == 0 {
		r.rescue(n)
	}
	if n.isDir() {
		for name := range n.entries {
			r.cache.learn(Link{n.ID, name}, nil)
		}
		n.Complete = true
	} else {
		n.Cur.Attr.Nlink = uint32(len(n.names))
	}
	n.Born, n.Stamps, n.Unstamped, r.rewrote = 0, nil, nil, true
}

// rescue gives a new inode whose names are no longer cached one near the last.
func (r *rebase) rescue(n *node) {
	l := n.Last
	if d := r.tree.node(l.Dir); d == nil || !d.alive() || r.tree.within(d, n) {
		l.Dir = r.tree.root()
	}
	if !n.isDir() || l.Name == "" || r.tree.at(l) != nil {
		name := r.copyName(l)
		r.describeCopy(r.conflicts.report(l, RemovedThere, name, nil), n)
		l.Name = name
	}
	r.editor.changeEntry(l, n)
}

// adopt makes the volume's state the node's base, and merges their attributes.
func (r *rebase) adopt(n *node) {
	theirs, edited := r.theirs(n), r.edited(n)
	switch {
	case r.blind || len(n.Stamps) > 0:
		return
	case theirs == nil:
		if n.isDir() && n.differs() {
			r.conflicts.report(n.name(), RemovedThere, "", nil)
			*n.Base = n.Cur
			r.tree.markUnsaved(n)
		}
		return
	case edited && (n.edited() || r.pending.losesName(n)): // it has changed again since the other rules saw it
		return
	case edited && r.cache.pinned(n): // the program keeps the version that it knows
		return
	case edited:
		r.undo.saveNode(n)
		r.tree.setData(n, nil)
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
	r.tree.markUnsaved(n)
}
