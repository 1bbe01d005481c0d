package beneath

import "golang.org/x/sys/unix"

// Inode is a file whose attributes can be set: a Handle or a Name. If the file is a symbolic link, the methods change
// the link or fail; they never change its target.
type Inode interface {
	Chown(uid, gid int) error
	Chmod(mode uint32) error
	SetTimes(atime, mtime unix.Timespec) error
	SetXattr(name string, value []byte) error
}

// Chown sets the owner and the group.
func (h Handle) Chown(uid, gid int) error {
	return retry(func() error { return unix.Fchownat(int(h), "", uid, gid, unix.AT_EMPTY_PATH) })
}

// Chmod sets the permissions. It uses /proc, because fchmod refuses an O_PATH descriptor.
func (h Handle) Chmod(mode uint32) error {
	return retry(func() error { return unix.Chmod(h.ProcPath(), mode) })
}

// SetTimes sets the times of access and modification.
func (h Handle) SetTimes(atime, mtime unix.Timespec) error {
	return retry(func() error { return unix.UtimesNanoAt(unix.AT_FDCWD, h.ProcPath(), []unix.Timespec{atime, mtime}, 0) })
}

// SetXattr sets an extended attribute.
func (h Handle) SetXattr(name string, value []byte) error {
	return retry(func() error { return unix.Setxattr(h.ProcPath(), name, value, 0) })
}

// RemoveXattr removes an extended attribute.
func (h Handle) RemoveXattr(name string) error {
	return retry(func() error { return unix.Removexattr(h.ProcPath(), name) })
}

// Name is whichever file has a name in a directory at the time of each call. It saves opening the file, and suits a
// directory that no other user can enter yet.
type Name struct {
	Dir  Handle
	Base string
}

// At returns a name in the directory.
func (h Handle) At(name string) Name { return Name{h, name} }

// Chown sets the owner and the group.
func (n Name) Chown(uid, gid int) error {
	return withName(n.Base, func() error { return unix.Fchownat(int(n.Dir), n.Base, uid, gid, unix.AT_SYMLINK_NOFOLLOW) })
}

// Chmod sets the permissions. A symbolic link is EOPNOTSUPP.
func (n Name) Chmod(mode uint32) error {
	err := withName(n.Base, func() error { return unix.Fchmodat(int(n.Dir), n.Base, mode, unix.AT_SYMLINK_NOFOLLOW) })
	if err == unix.EOPNOTSUPP || err == unix.EPERM { // the flag needs Linux 6.6, and a seccomp filter that knows fchmodat2
		return n.chmodOpened(mode)
	}
	return err
}

func (n Name) chmodOpened(mode uint32) error {
	h, err := n.Dir.Open(n.Base, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer h.Close()
	if st, err := h.Stat(); err != nil {
		return err
	} else if st.Mode&unix.S_IFMT == unix.S_IFLNK {
		return unix.EOPNOTSUPP
	}
	return h.Chmod(mode)
}

// SetTimes sets the times of access and modification.
func (n Name) SetTimes(atime, mtime unix.Timespec) error {
	return withName(n.Base, func() error {
		return unix.UtimesNanoAt(int(n.Dir), n.Base, []unix.Timespec{atime, mtime}, unix.AT_SYMLINK_NOFOLLOW)
	})
}

// SetXattr sets an extended attribute.
func (n Name) SetXattr(name string, value []byte) error {
	return withName(n.Base, func() error { return unix.Lsetxattr(n.Dir.ProcPath()+"/"+n.Base, name, value, 0) })
}
