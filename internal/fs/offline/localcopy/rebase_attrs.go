package localcopy

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/fs/meta"
)

// mergeAttrs applies the volume's changes of mode, group and extended attributes. It describes the changes of this
// machine that they override.
func (v *version) mergeAttrs(base, theirs *version) (clashes []string) {
	if mine := v.Attr.Mode; !merge(&v.Attr.Mode, base.Attr.Mode, theirs.Attr.Mode) {
		clashes = append(clashes, fmt.Sprintf("the mode to %04o", mine&^syscall.S_IFMT))
	}
	if mine := v.Attr.Gid; !merge(&v.Attr.Gid, base.Attr.Gid, theirs.Attr.Gid) {
		clashes = append(clashes, fmt.Sprintf("the group to %d", mine))
	}
	merged := theirs.Xattrs
	for _, name := range changedXattrs(base.Xattrs, v.Xattrs) {
		value, present := v.Xattrs[name]
		if sameXattr(base.Xattrs, theirs.Xattrs, name) || base.Attr.Ctime == theirs.Attr.Ctime {
			merged = withXattr(merged, name, value, present)
		} else if !sameXattr(v.Xattrs, theirs.Xattrs, name) {
			clashes = append(clashes, fmt.Sprintf("%s to %q", name, value))
		}
	}
	v.Xattrs = merged
	return clashes
}

func (r *rebase) reportClashes(l Link, clashes []string) {
	for _, c := range clashes {
		r.conflicts.report(l, AttributesDiffer, "", nil).Detail = "this machine had set " + c
	}
}

// passOn applies the volume's changes of old's attributes to the node that has replaced it on this machine. Editors
// save by renaming, and their users think of one file.
func (r *rebase) passOn(old *node, theirs *version, l Link) {
	n, user := r.tree.at(l), r.rights()
	if n == nil || n == old || n.Cur.kind() != theirs.kind() || old.Base.Attr.Ctime == theirs.Attr.Ctime ||
		n.Remote != 0 && (old.alive() || n.Cur.Attr.Uid != user.UID) {
		return
	}
	merged := n.Cur
	r.reportClashes(l, merged.mergeAttrs(old.Base, theirs))
	n.Cur.takeAttrs(&merged, user)
	r.tree.markUnsaved(n)
}

// passBack is the reverse of passOn: this machine has changed only the attributes of a file that the volume has
// replaced. It reports whether it could apply them to the replacement.
func (r *rebase) passBack(old *node) bool {
	l := old.name()
	if len(old.names) > 1 || r.tree.node(l.Dir) == nil || old.edited() || r.pending.changeAt(l) != nil || !old.differs() || old.opens > 0 {
		return false
	}
	theirs := r.version(r.at(l))
	if theirs == nil || theirs.kind() != old.Cur.kind() || theirs.Attr.Uid != r.rights().UID {
		return false
	}
	n := r.cache.intern(theirs.Attr)
	if n.Base != nil {
		return false
	}
	r.yield(l, "")
	n.Cur.Xattrs = theirs.Xattrs
	r.pending.pinBase(n)
	r.reportClashes(l, old.Cur.mergeAttrs(old.Base, theirs))
	n.Cur.takeAttrs(&old.Cur, r.rights())
	old.Cur.Attr.Nlink = 0
	r.tree.markUnsaved(old)
	return true
}

// takeAttrs copies the attributes that a user may give their own file.
func (v *version) takeAttrs(from *version, user meta.User) {
	a := &v.Attr
	if a.Mode = a.Mode&^0o1777 | from.Attr.Mode&0o1777; user.In(from.Attr.Gid) {
		a.Gid = from.Attr.Gid
	} else if a.Gid != from.Attr.Gid { // those rights were meant for the other group
		a.Mode = a.Mode&^0o070 | a.Mode&0o007<<3
	}
	for _, name := range changedXattrs(v.Xattrs, from.Xattrs) {
		if value, present := from.Xattrs[name]; strings.HasPrefix(name, "user.") || name == meta.AccessList || name == meta.DefaultList {
			v.Xattrs = withXattr(v.Xattrs, name, value, present)
		}
	}
}

// revokedRights returns the mode bits that the volume has taken from the group and others.
func revokedRights(was *node, theirs *version) uint32 {
	if was == nil || theirs == nil || theirs.kind() != was.Cur.kind() {
		return 0
	}
	return was.base().Attr.Mode &^ theirs.Attr.Mode & 0o077
}

// restrict keeps a conflict copy from disclosing what the original no longer does.
func (n *node) restrict(revoked uint32) {
	if n.Remote == 0 && (n.isFile() || n.isDir()) {
		n.Cur.Attr.Mode &^= revoked
	}
}

// merge gives mine the value of theirs if that has changed. It returns false if this overrides a different change.
func merge[T comparable](mine *T, base, theirs T) bool {
	ok := theirs == base || *mine == base || *mine == theirs
	if theirs != base {
		*mine = theirs
	}
	return ok
}

func sameXattr(a, b map[string][]byte, name string) bool {
	x, inA := a[name]
	y, inB := b[name]
	if name == meta.AccessList { // the mode is merged separately
		x, y = meta.ListWithMode(x, 0), meta.ListWithMode(y, 0)
	}
	return inA == inB && bytes.Equal(x, y)
}

func changedXattrs(a, b map[string][]byte) []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return sameXattr(a, b, name) })
}
