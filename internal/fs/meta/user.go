package meta

import (
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// The bits of a request for permission, as in a mode.
const (
	MayExec  = 0x1 // execute a file, or search a directory
	MayWrite = 0x2 // change content or entries
	MayRead  = 0x4 // read content or list entries
)

// User is an identity in cluster IDs. Its methods are the kernel's permission rules, for requests that no
// trusted kernel has checked. The state machine applies them too, so a change needs new Rules.
type User struct {
	UID, GID uint32
	Groups   []uint32
	Also     []uint32 `cbor:",omitempty"` // the user's other numbers
}

// NotPermitted returns a refusal that no mode can lift.
func NotPermitted(why string) error {
	return errs.E(errs.Permission, "", "", "%w: %s", syscall.EPERM, why)
}

// ErrNotOwner refuses what only a file's owner may do.
var ErrNotOwner = NotPermitted("the file belongs to another user")

// Is reports whether uid is one of the user's numbers.
func (u User) Is(uid uint32) bool { return u.UID == uid || slices.Contains(u.Also, uid) }

// In reports whether the user is in a group.
func (u User) In(gid uint32) bool { return u.GID == gid || slices.Contains(u.Groups, gid) }

// Owns reports whether the user has the rights of a file's owner.
func (u User) Owns(a *Attr) bool { return u.UID == 0 || u.Is(a.Uid) }

// KeepsSetgid reports whether the user may have a set-group-ID file of a group.
func (u User) KeepsSetgid(gid uint32) bool { return u.UID == 0 || u.In(gid) }

// Permits checks a file's mode and its ACL, which may be nil, for all bits of want.
func (u User) Permits(a *Attr, acl []byte, want uint32) bool {
	return a.PermitsAny(acl, u.UID, u.Also, append([]uint32{u.GID}, u.Groups...), want)
}

// CheckSticky refuses to remove or replace another user's name in a sticky directory.
func (u User) CheckSticky(dir, file *Attr) error {
	if dir.Mode&syscall.S_ISVTX != 0 && !u.Owns(file) && !u.Owns(dir) {
		return ErrNotOwner
	}
	return nil
}

// LinkNeeds returns the permissions that a new link to a file needs, by the rule of protected_hardlinks.
func (u User) LinkNeeds(a *Attr) (want uint32, err error) {
	switch {
	case u.Owns(a):
		return 0, nil
	case a.Mode&sIFMT != sIFREG || a.Mode&sISUID != 0 || runsSetgid(a.Mode):
		return 0, ErrNotOwner
	}
	return MayRead | MayWrite, nil
}

// runsSetgid reports whether a file of this mode is executed with its group's rights.
func runsSetgid(mode uint32) bool { return mode&sISGID != 0 && mode&sIXGRP != 0 }

// ModeAfterWrite returns a file's mode after an unprivileged change of its content, or any change of its owner, as in
// Linux since 6.2. keepsSetgid is that of the caller. It may be slow, and is called only if the result depends on it.
func ModeAfterWrite(mode, gid uint32, keepsSetgid func(gid uint32) bool) uint32 {
	switch {
	case isDir(mode):
		return mode
	case runsSetgid(mode), mode&sISGID != 0 && !keepsSetgid(gid):
		return mode &^ setID
	}
	return mode &^ sISUID
}

// NewMode returns the permission bits of a new file other than a directory. It must not run with the rights of an
// inherited group that the user is not in.
func (u User) NewMode(dir *Attr, mode uint32) uint32 {
	if runsSetgid(mode) && dir.Mode&sISGID != 0 && !u.KeepsSetgid(dir.Gid) {
		mode &^= sISGID
	}
	return mode & 0o7777
}

// CheckChown checks the bits SetUid and SetGid of mask.
func (u User) CheckChown(a *Attr, mask, uid, gid uint32) error {
	switch {
	case u.UID == 0 || mask&(SetUid|SetGid) == 0:
	case !u.Owns(a):
		return ErrNotOwner
	case mask&SetUid != 0 && !u.Is(uid):
		return NotPermitted("only root can change a file's owner")
	case mask&SetGid != 0 && gid != a.Gid && !u.In(gid):
		return NotPermitted("the user is not in that group")
	}
	return nil
}

// CheckUserXattr checks a change in the user namespace of extended attributes, except for write permission.
func (u User) CheckUserXattr(a *Attr) error {
	switch {
	case a.Mode&sIFMT != sIFREG && !isDir(a.Mode):
		return NotPermitted("only files and directories have extended attributes")
	case isDir(a.Mode) && a.Mode&syscall.S_ISVTX != 0 && !u.Owns(a):
		return ErrNotOwner
	}
	return nil
}
