package meta

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// Access lists are extended attributes in the kernel's own form. What the mode
// says too, the rights of the owner, of the mask and of others, is valid there
// alone: a list is stored as it was set, and ListWithMode makes of it and the mode
// what is true now.
const (
	AccessList  = "system.posix_acl_access"
	DefaultList = "system.posix_acl_default" // of a directory: what is created in it inherits it
)

// Private reports whether an extended attribute is one of Unum's own, which no program is shown and no backup has.
func Private(name string) bool { return strings.HasPrefix(name, PrivatePrefix) }

// PrivatePrefix is how their names begin.
const PrivatePrefix = "trusted.unum."

// An access list is its version and entries of tag, rights and id.
const (
	listVersion = 2
	listHead    = 4
	listEntry   = 8

	tagUserObj  = 1
	tagUser     = 2
	tagGroupObj = 4
	tagGroup    = 8
	tagMask     = 16
	tagOther    = 32
)

// listMode returns the permission bits that stand for an access list, and whether
// they say all of it.
func listMode(list []byte) (mode uint32, plain bool, r refusal) {
	bad := no(errs.Invalid, "malformed access list of %d bytes", len(list))
	if len(list) < listHead || (len(list)-listHead)%listEntry != 0 || binary.LittleEndian.Uint32(list) != listVersion {
		return 0, false, bad
	}
	rights := map[uint16]uint32{}
	for e := list[listHead:]; len(e) > 0; e = e[listEntry:] {
		tag, perm := binary.LittleEndian.Uint16(e), binary.LittleEndian.Uint16(e[2:])
		_, twice := rights[tag]
		named := tag == tagUser || tag == tagGroup
		if perm > 7 || twice && !named {
			return 0, false, bad
		}
		switch tag {
		case tagUserObj, tagUser, tagGroupObj, tagGroup, tagMask, tagOther:
		default:
			return 0, false, bad
		}
		rights[tag] = uint32(perm)
	}
	_, users := rights[tagUser]
	_, groups := rights[tagGroup]
	mask, masked := rights[tagMask]
	group, ok := rights[tagGroupObj]
	user, ok2 := rights[tagUserObj]
	other, ok3 := rights[tagOther]
	if !ok || !ok2 || !ok3 || (users || groups) && !masked {
		return 0, false, bad
	}
	if masked {
		group = mask
	}
	return user<<6 | group<<3 | other, !masked, done
}

// listed returns what the access list that op sets makes of a mode, and whether that says all of it.
func (op *Op) listed(was uint32) (mode uint32, plain bool, r refusal) {
	mode, plain, r = listMode(op.Value)
	if op.Mask&KillPriv != 0 {
		was &^= sISGID
	}
	return was&^0o777 | mode, plain, r
}

// PlainList reports whether op sets an access list that says no more than a mode does, and what
// it makes of the one that was.
func (op *Op) PlainList(was uint32) (mode uint32, is bool) {
	if op.Kind != OpSetXattr || op.Name != AccessList {
		return 0, false
	}
	mode, plain, r := op.listed(was)
	return mode, plain && !r.refused()
}

// IsList reports whether an extended attribute is an access list.
func IsList(name string) bool { return name == AccessList || name == DefaultList }

// ListRenumbered returns an access list with other numbers for the users and groups that it names, in
// their order, as the kernel's tools write it. Two entries that come to name the same become one.
func ListRenumbered(list []byte, user, group func(uint32) uint32) []byte {
	if len(list) < listHead || (len(list)-listHead)%listEntry != 0 {
		return list
	}
	tag, id := binary.LittleEndian.Uint16, func(e []byte) uint32 { return binary.LittleEndian.Uint32(e[4:]) }
	entries := slices.Collect(slices.Chunk(slices.Clone(list[listHead:]), listEntry))
	for _, e := range entries {
		switch tag(e) {
		case tagUser:
			binary.LittleEndian.PutUint32(e[4:], user(id(e)))
		case tagGroup:
			binary.LittleEndian.PutUint32(e[4:], group(id(e)))
		}
	}
	order := func(a, b []byte) int { return cmp.Or(cmp.Compare(tag(a), tag(b)), cmp.Compare(id(a), id(b))) }
	slices.SortStableFunc(entries, order)
	out := slices.Clone(list[:listHead])
	for i, e := range entries {
		if i > 0 && order(entries[i-1], e) == 0 {
			out[len(out)-listEntry+2] |= e[2] // the rights
		} else {
			out = append(out, e...)
		}
	}
	return out
}

var permissionText = [8]string{"---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"}

// ListOfMode returns the ACL that says no more than a mode does.
func ListOfMode(mode uint32) []byte {
	list := binary.LittleEndian.AppendUint32(nil, listVersion)
	for _, tag := range []uint32{tagUserObj, tagGroupObj, tagOther} {
		list = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(list, tag), ^uint32(0))
	}
	return ListWithMode(list, mode)
}

// ListWithUser returns an ACL with an added entry for a user. A nil list stands for the mode alone.
func ListWithUser(list []byte, mode, uid, rights uint32) []byte {
	const nobody = ^uint32(0)
	add := [][3]uint32{{tagUser, rights, uid}}
	if list = slices.Clone(list); len(list) == 0 {
		list = binary.LittleEndian.AppendUint32(nil, listVersion)
		add = append(add, [][3]uint32{{tagUserObj, mode >> 6, nobody}, {tagGroupObj, mode >> 3, nobody}, {tagMask, mode >> 3, nobody}, {tagOther, mode, nobody}}...)
	}
	for _, e := range add {
		list = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(list, e[0]|e[1]&7<<16), e[2])
	}
	same := func(n uint32) uint32 { return n }
	return ListRenumbered(list, same, same) // which sorts it
}

// ListText returns an ACL in the short text form of acl(5), with numeric IDs.
func ListText(list []byte) string {
	kinds := map[uint16]string{tagUserObj: "user", tagUser: "user", tagGroupObj: "group", tagGroup: "group", tagMask: "mask", tagOther: "other"}
	var entries []string
	for e := list[min(listHead, len(list)):]; len(e) >= listEntry; e = e[listEntry:] {
		tag, id := binary.LittleEndian.Uint16(e), ""
		if tag == tagUser || tag == tagGroup {
			id = strconv.FormatUint(uint64(binary.LittleEndian.Uint32(e[4:])), 10)
		}
		rights := permissionText[e[2]&7]
		entries = append(entries, kinds[tag]+":"+id+":"+rights)
	}
	return strings.Join(entries, ",")
}

// ListWithMode returns a stored access list as it is for an inode of that mode.
func ListWithMode(list []byte, mode uint32) []byte {
	group := uint16(tagGroupObj)
	for i := listHead; i+listEntry <= len(list); i += listEntry {
		if binary.LittleEndian.Uint16(list[i:]) == tagMask {
			group = tagMask
		}
	}
	out := append([]byte(nil), list...)
	for i := listHead; i+listEntry <= len(out); i += listEntry {
		switch binary.LittleEndian.Uint16(out[i:]) {
		case tagUserObj:
			binary.LittleEndian.PutUint16(out[i+2:], uint16(mode>>6&7))
		case group:
			binary.LittleEndian.PutUint16(out[i+2:], uint16(mode>>3&7))
		case tagOther:
			binary.LittleEndian.PutUint16(out[i+2:], uint16(mode&7))
		}
	}
	return out
}

// inherit gives n, new in directory p, its access lists and its permission bits: by
// the directory's default list or, where there is none, by the umask.
func (t *txn) inherit(n, p *node, umask uint32) {
	var list []byte
	if p.Xattrs > 0 {
		list, _ = t.Get(t.store.named(tagXattr, p.Attr.Ino, DefaultList))
	}
	names, err := n.Attr.Inherit(list, umask)
	if err != nil {
		stateName.Fail(errs.Corrupt, t.store.named(tagXattr, p.Attr.Ino, DefaultList), err)
	}
	for _, name := range names {
		t.putXattr(n, name, list)
		t.work += len(list)
	}
}

// Inherit limits a new inode's mode by its directory's default ACL or, if that is nil, by the umask. It returns the
// extended attributes that get the default ACL as their value.
func (a *Attr) Inherit(list []byte, umask uint32) (names []string, err error) {
	if a.Mode&sIFMT == sIFLNK {
		return nil, nil
	}
	if list == nil {
		a.Mode &^= umask & 0o777
		return nil, nil
	}
	mode, plain, r := listMode(list)
	if r.refused() {
		return nil, r.err("read")
	}
	a.Mode &= mode | ^uint32(0o777)
	if !plain {
		names = append(names, AccessList)
	}
	if a.Mode&sIFMT == sIFDIR {
		names = append(names, DefaultList)
	}
	return names, nil
}

// Permits reports whether a user may do all of want (4 read, 2 write, 1 execute) with an inode, as
// the kernel judges it; list is its access list, nil without one. Root may look at everything.
func (a *Attr) Permits(list []byte, uid uint32, groups []uint32, want uint32) bool {
	owner, group, other := a.Mode>>6&7, a.Mode>>3&7, a.Mode&7
	switch {
	case uid == 0:
		return true
	case uid == a.Uid:
		return owner&want == want
	}
	mask, member, allowed := group, false, false
	if slices.Contains(groups, a.Gid) {
		member, allowed = true, group&want == want
	}
	if len(list) < listHead || group == 0 { // then the kernel asks no list either
		if member {
			return allowed
		}
		return other&want == want
	}
	// With a list the group's bits of the mode are the mask of all but owner and others.
	allowed = false
	for e := list[listHead:]; len(e) >= listEntry; e = e[listEntry:] {
		tag, perm, id := binary.LittleEndian.Uint16(e), uint32(binary.LittleEndian.Uint16(e[2:])), binary.LittleEndian.Uint32(e[4:])
		switch {
		case tag == tagUser && id == uid:
			return perm&mask&want == want
		case tag == tagGroupObj && member, tag == tagGroup && slices.Contains(groups, id):
			member, allowed = true, allowed || perm&mask&want == want
		}
	}
	if member {
		return allowed
	}
	return other&want == want
}

// PermitsAny is Permits for a user who has further numbers: he is judged by the one that the inode knows.
func (a *Attr) PermitsAny(list []byte, uid uint32, also, groups []uint32, want uint32) bool {
	if len(also) == 0 {
		return a.Permits(list, uid, groups, want)
	}
	one := func(n uint32) uint32 {
		if slices.Contains(also, n) {
			return uid
		}
		return n
	}
	as := *a
	as.Uid = one(a.Uid)
	return as.Permits(ListRenumbered(list, one, func(g uint32) uint32 { return g }), uid, groups, want)
}
