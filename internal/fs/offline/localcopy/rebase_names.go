package localcopy

import (
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/fs/meta"
)

// entry rebases a changed directory entry.
func (r *rebase) entry(l Link) {
	d, was, now := r.tree.node(l.Dir), r.pending.was(l), r.tree.at(l)
	if len(r.pending.changeAt(l).Tried) > 0 {
		return
	}
	for _, dir := range []*node{d, now} {
		if now != nil && dir.isDir() && r.gone(dir) && !r.blind && dir.ID != r.tree.root() {
			r.split(dir)
			r.conflicts.report(dir.name(), RemovedThere, "", nil).Detail = "the directory was created again"
			return
		}
	}
	theirs := r.version(r.at(l))
	if theirs == nil && r.at(l) != 0 { // it is changing right now
		return
	}
	unchanged, converged := r.leadsTo(l, was), r.leadsTo(l, now)
	contested := unchanged && was != nil && r.contested(was)
	renamed := !unchanged && was != nil && r.renamed(was)
	mergeable := !converged && (!unchanged || contested) && r.mergeable(l, theirs)
	shared := now != nil && r.namedElsewhere(now)
	var restoredHere, restoredThere bool
	if !converged && (!unchanged || contested) {
		restoredHere, restoredThere = r.restored(l, theirs)
	}
	if r.blind || unchanged && !contested {
		return
	}
	r.rewrote = true
	switch {
	case converged:
		if renamed && now == nil {
			r.conflicts.report(l, RenamedThere, "", nil)
		}
		r.pending.setBase(l, now, nil)
	case mergeable:
		r.unite(l, theirs)
	case restoredHere:
		r.withdraw(l)
		r.yield(l, "")
	case restoredThere:
		r.yield(l, "")
		r.impose(l, now)
	case now == nil:
		r.conflicts.report(l, RemovedHere, "", nil)
		r.yield(l, "")
	case theirs == nil && (now.isDir() || now.Remote != 0): // the name is free, and nothing derives from the old file
		r.pending.setBase(l, nil, nil)
	default:
		kind := BothChanged
		if theirs == nil {
			kind = RemovedThere
		} else if was == nil {
			kind = BothCreated
		}
		if shared {
			r.split(now)
		}
		now.restrict(revokedRights(was, theirs))
		name := r.copyName(l)
		r.describeCopy(r.conflicts.report(l, kind, name, was), now)
		r.yield(l, name)
	}
}

// describeCopy says so if the conflict's copy, n, is a whole repository.
func (r *rebase) describeCopy(c *conflict, n *node) {
	if layout := r.repos.layout(n); layout != nil {
		c.Kind, c.Detail = Repository, "the copy is this machine's "+layout.Name+omission(r.omitted[n])
	}
}

// contested reports whether taking a name from n would destroy another node's work.
func (r *rebase) contested(n *node) bool {
	if !n.isDir() {
		return r.pending.losesName(n) && r.edited(n)
	}
	if len(r.pending.additions(n)) > 0 {
		return false
	}
	for name, ino := range r.entries(n) {
		l := Link{n.ID, name}
		if was := r.pending.was(l); r.pending.changeAt(l) == nil || was == nil || was.Remote != ino {
			return true
		}
	}
	return len(n.entries) > 0
}

// renamed reports whether the volume has moved n to a name that it does not have on this machine.
func (r *rebase) renamed(n *node) bool {
	theirs := r.theirs(n)
	if theirs == nil || n.isDir() && n.alive() || !n.isDir() && theirs.Attr.Nlink < n.base().Attr.Nlink {
		return false
	}
	return !slices.ContainsFunc(n.names, func(l Link) bool { return r.leadsTo(l, n) })
}

// restored reports which side has only written a file again as it was, as a checkout of another branch and back does.
func (r *rebase) restored(l Link, theirs *version) (here, there bool) {
	was, now := r.pending.was(l), r.tree.at(l)
	if was == nil || now == nil || theirs == nil || !was.isFile() || !now.isFile() || now.Remote != 0 || r.pending.grouped(stemOf(l)) {
		return false, false
	}
	base := was.base()
	alike := func(v *version) bool {
		return v.Attr.Mode == base.Attr.Mode && v.Attr.Gid == base.Attr.Gid && len(changedXattrs(base.Xattrs, v.Xattrs)) == 0
	}
	r.tree.seal(now)
	here = now.opens == 0 && alike(&now.Cur) && r.chunks.equal(base.Data, now.Cur.Data)
	return here, !here && alike(theirs) && r.same(theirs.Attr.Ino, was, askSameAsBase)
}

// namedElsewhere reports whether a file with one name here would keep another in the volume. As a conflict copy, it
// would be a hard link of that.
func (r *rebase) namedElsewhere(n *node) bool {
	if !n.isFile() || !n.cached() || len(n.names) != 1 || r.lacking(n) {
		return false
	}
	lost := slices.DeleteFunc(slices.Clone(n.former), func(l Link) bool { return !r.leadsTo(l, n) })
	return int(r.theirs(n).Attr.Nlink) > len(lost)
}

// untouched reports whether a file was created and never written, as by an open whose reply was lost.
func (v *version) untouched() bool {
	return v.kind() == syscall.S_IFREG && v.Attr.Size == 0 && v.Attr.Ctime == v.Attr.Btime
}

// mergeable reports whether both sides have made the same thing under a name.
func (r *rebase) mergeable(l Link, theirs *version) bool {
	now := r.tree.at(l)
	if now == nil || now.Remote != 0 || theirs == nil || theirs.kind() != now.Cur.kind() || theirs.Attr.Volume != 0 {
		return false
	}
	if old := r.tree.remoteNode(theirs.Attr.Ino); old != nil {
		if old.differs() || old.opens+old.changing+len(r.pending.additions(old))+len(without(old.former, l)) > 0 || r.tree.within(now, old) {
			return false
		}
	}
	mine := &now.Cur.Attr
	switch {
	case r.repos.layout(now) != nil && len(r.ask(query{kind: askEntries, ino: theirs.Attr.Ino}, nil).entries) > 0:
		return false
	case now.isDir():
		return theirs.Attr.Mode&^mine.Mode&0o044 == 0 // private files must not land in a public directory
	case (mine.Mode^theirs.Attr.Mode)&0o700 != 0:
		return false
	case theirs.untouched() && r.pending.was(l) == nil && mine.Uid == theirs.Attr.Uid && mine.Mode == theirs.Attr.Mode:
		return true
	}
	return r.same(theirs.Attr.Ino, now, askSameAsCur)
}

// unite lets the new node of a name stand for the volume's inode of that name.
func (r *rebase) unite(l Link, theirs *version) {
	n := r.tree.at(l)
	r.pending.setBase(l, n, nil)
	if old := r.tree.remoteNode(theirs.Attr.Ino); old != nil {
		for _, name := range old.names {
			r.cache.forgetEntry(name)
			r.tree.node(name.Dir).Filled = 0
		}
		for name := range old.entries {
			r.cache.forgetEntry(Link{old.ID, name})
		}
		r.tree.bind(old, 0)
		old.Cur.Attr.Nlink = 0
	}
	r.tree.bind(n, theirs.Attr.Ino)
	*n.Base, n.Filled = *theirs, 0
	for name, value := range theirs.Xattrs {
		n.Cur.Xattrs = withXattr(n.Cur.Xattrs, name, value, true)
	}
	if theirs.untouched() && n.Cur.Attr.Size > 0 {
		n.Base.Data, n.Base.Edit = &content{}, r.tree.tick()
		return
	}
	r.tree.seal(n)
	n.Base.Data, n.Base.Edit, n.Cur.Attr = n.Cur.Data, n.Cur.Edit, theirs.Attr
}

// yield lets the volume's state of a name stand. This machine's node moves to copyName, unless that is empty.
// The caller has asked for the version at the name.
func (r *rebase) yield(l Link, copyName string) {
	mine := r.tree.at(l)
	r.cache.forgetEntry(l)
	if mine != nil && copyName != "" {
		r.editor.changeEntry(Link{l.Dir, copyName}, mine)
	}
	if theirs := r.version(r.at(l)); theirs != nil && theirs.Attr.Volume == 0 {
		n := r.cache.intern(theirs.Attr)
		r.cache.learn(l, n)
		if n.isFile() && n.base().Attr.Ctime != theirs.Attr.Ctime && !n.differs() && n.opens+len(n.former) == 0 { // nobody needs the old version
			r.undo.saveNode(n)
			r.tree.setData(n, nil)
			if n.Cur = *theirs; n.Base != nil {
				*n.Base = *theirs
			}
		}
	}
	r.tree.node(l.Dir).Filled, r.rewrote, r.yielded[l] = 0, true, true
	r.tree.touch(r.tree.node(l.Dir))
}

// withdraw removes a file's name and its change from the cache, so that none of this machine's changes to the file are
// sent. It returns the file, if there is one. The caller has asked for its version.
func (r *rebase) withdraw(l Link) *node {
	n := r.tree.at(l)
	if n != nil && n.Remote != 0 && n.cached() && (n.differs() || n.opens > 0 || r.gone(n)) {
		r.separate(n, func(name Link) bool { return name == l })
	}
	if r.cache.forgetEntry(l); n != nil && n.Base != nil && len(n.names) == 0 {
		n.Cur.Attr.Nlink = 0
		r.tree.markUnsaved(n)
	}
	return n
}

// impose changes a name as a program would: it leads to n, or nowhere.
func (r *rebase) impose(l Link, n *node) {
	op := &meta.Op{Time: r.now().UnixNano()}
	if old := r.tree.at(l); old != nil {
		r.editor.unname(old, op)
	}
	if r.editor.changeName(l, n, op); n != nil {
		n.Cur.Attr.Nlink = max(n.Cur.Attr.Nlink, uint32(len(n.names)))
	}
}

// move undoes the move of a directory that the volume has moved too, or that would end up inside itself.
func (r *rebase) move(l Link) {
	n := r.tree.at(l)
	if n == nil || !n.isDir() || r.pending.was(l) == n || r.theirs(n) == nil || r.leadsTo(l, n) {
		return
	}
	source := slices.IndexFunc(n.former, func(f Link) bool { return r.leadsTo(f, n) })
	if possible := source >= 0 && !r.endsWithin(r.tree.node(l.Dir), n); possible || r.blind {
		return
	}
	r.conflicts.report(l, RenamedThere, "", nil).Detail = "the directory stays where the cluster has it"
	r.editor.changeEntry(l, nil)
	r.rewrote = true
	if source >= 0 {
		from, name := n.former[source], ""
		if r.tree.at(from) != nil {
			name = r.copyName(from)
			r.conflicts.report(from, BothCreated, name, nil)
		}
		r.yield(from, name)
	}
}

// endsWithin reports whether d would lie below top after the moves of both sides.
func (r *rebase) endsWithin(d, top *node) bool {
	remote := d.Remote
	for i := 0; i < maxDepth && d != top; i++ {
		if d != nil && len(r.pending.additions(d)) > 0 {
			d = r.tree.parent(d)
			remote = d.Remote
		} else if v := r.version(remote); v != nil && remote != r.tree.root() {
			remote = v.Attr.Parent
			d = r.tree.remoteNode(remote)
		} else {
			return false
		}
	}
	return d == top
}

// copyName returns a conflict name for l whose whole group is free on both sides, and that no conflict refers to.
func (r *rebase) copyName(l Link) string {
	if r.listed == nil {
		r.listed = r.conflicts.copies()
	}
	for i := 1; ; i++ {
		name := r.conflicts.nameFor(l.Name, i)
		taken := func(suffix string) bool {
			c := Link{l.Dir, name + suffix}
			return r.listed[c] || r.tree.at(c) != nil || r.pending.changeAt(c) != nil || r.at(c) != 0
		}
		if !slices.ContainsFunc(suffixes, taken) {
			return name
		}
	}
}
