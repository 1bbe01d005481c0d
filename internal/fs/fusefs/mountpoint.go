package fusefs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// subtype names the mounts of this package in the mount table, after "fuse.".
	subtype = "unum"
	// placeholderSubtype names a mount without a daemon that covers a mount point; see Protect.
	placeholderSubtype = "unum-away"
	// immutableFlag is FS_IMMUTABLE_FL, which chattr +i sets.
	immutableFlag = 0x10
)

// Protect creates a mount point, and keeps all programs from writing into it while nothing is mounted there. Such
// files would stay on the local disk, and the next mount would hide them.
//
// An empty directory becomes immutable, which lasts through a reboot. The flag would not protect existing content, and
// some file systems lack it. In those cases the directory is covered with a placeholder on which every call fails, and
// later mounts go on top of that. A mount of this package that is there already postpones the placeholder to the next
// call.
func Protect(dir string) error {
	if top := topMount(dir); top.FSType == "fuse."+placeholderSubtype {
		return nil
	} else if top.FSType == "fuse."+subtype {
		makeImmutable(openCovered, dir)
		return nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return errs.Wrap(err, "protect the mount point", dir)
	}
	if makeImmutable(openDirectory, dir) {
		return nil
	}
	return cover(dir)
}

// cover mounts a placeholder.
func cover(dir string) error {
	c, err := New(Config{Dir: dir}).connectAs(placeholderSubtype)
	if err != nil {
		return err
	}
	defer c.close()
	return errs.Wrap(unix.MoveMount(c.mount, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH), "protect the mount point", dir)
}

// underlay precedes a mount on an immutable directory. If the kernel cannot put a mount below another, it adds a
// placeholder, so that the directory stays covered while a later process replaces that mount.
func underlay(dir string) error {
	if moveBeneath(-1, "") != unix.EINVAL || isOurs(topMount(dir)) || !isLocked(openDirectory, dir) {
		return nil
	}
	return cover(dir)
}

// uncover follows an unmount. It removes what has covered an immutable directory below the mount.
func uncover(dir string) {
	for isLocked(openCovered, dir) {
		top := topMount(dir)
		if !isOurs(top) || top.FSType == "fuse."+subtype && !dead(dir) || unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) != nil {
			return
		}
	}
}

// isOurs reports whether a mount is a tree or a placeholder of this package.
func isOurs(m procinfo.Mount) bool {
	return m.FSType == "fuse."+subtype || m.FSType == "fuse."+placeholderSubtype
}

// isStacked reports whether the top mount on dir stands on another one of this package.
func isStacked(dir string) bool {
	top := topMount(dir)
	mounts, _ := procinfo.Mounts(procinfo.OwnMounts)
	return slices.ContainsFunc(mounts, func(m *procinfo.Mount) bool {
		return m.ID == top.Parent && m.Mountpoint == top.Mountpoint && isOurs(*m)
	})
}

// isLocked reports whether a directory is as makeImmutable leaves it.
func isLocked(open func(string) (*os.File, error), dir string) bool {
	d, err := open(dir)
	if err != nil {
		return false
	}
	defer d.Close()
	flags, err := unix.IoctlGetUint32(int(d.Fd()), unix.FS_IOC_GETFLAGS)
	return err == nil && flags&immutableFlag != 0 && isEmpty(d)
}

// Unprotect undoes Protect for a mount point that is no longer used.
func Unprotect(dir string) error {
	if topMount(dir).FSType == "fuse."+placeholderSubtype {
		if err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return errs.Wrap(err, "release the mount point", dir)
		}
	}
	if topMount(dir).FSType == "fuse."+subtype {
		return nil
	}
	d, err := openDirectory(dir)
	if err == nil {
		err = errors.Join(setImmutable(d, false), d.Close())
	}
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTTY) || errors.Is(err, unix.EOPNOTSUPP) { // nothing has the flag
		return nil
	}
	return errs.Wrap(err, "release the mount point", dir)
}

// makeImmutable sets the immutable flag of a directory if the directory is empty, and reports whether it did.
func makeImmutable(open func(string) (*os.File, error), dir string) bool {
	d, err := open(dir)
	if err != nil {
		return false
	}
	defer d.Close()
	return isEmpty(d) && setImmutable(d, true) == nil
}

func setImmutable(f *os.File, on bool) error {
	flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err != nil || on == (flags&immutableFlag != 0) {
		return err
	}
	return unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(flags^immutableFlag))
}

func isEmpty(dir *os.File) bool {
	some, _ := dir.Readdirnames(1)
	return len(some) == 0
}

func openDirectory(dir string) (*os.File, error) {
	return os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
}

// openCovered opens a directory below all that is mounted on it.
func openCovered(dir string) (*os.File, error) {
	parent, name := filepath.Split(filepath.Clean(dir))
	fs, err := unix.OpenTree(unix.AT_FDCWD, parent, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC) // without what is mounted in it
	if err != nil {
		return nil, err
	}
	defer unix.Close(fs)
	fd, err := unix.Openat(fs, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), dir), nil
}

// Hidden returns what to type to see the files that a directory has below what is
// mounted there: somebody wrote them while no daemon ran. It is empty if there are
// none, or none can be seen.
func Hidden(dir string) string {
	bare, err := openCovered(dir)
	if err != nil {
		return ""
	}
	defer bare.Close()
	if isEmpty(bare) {
		return ""
	}
	parent, name := filepath.Split(filepath.Clean(dir))
	return fmt.Sprintf("mount --bind %s /mnt; ls -A /mnt/%s", filepath.Clean(parent), name)
}

// topMount returns the topmost mount on dir, or the zero value. It does not ask the mount, which might not answer.
func topMount(dir string) (top procinfo.Mount) {
	if up, err := filepath.EvalSymlinks(filepath.Dir(dir)); err == nil { // the table has no symbolic links
		dir = filepath.Join(up, filepath.Base(dir))
	}
	mounts, _ := procinfo.Mounts(procinfo.OwnMounts)
	for _, m := range slices.Backward(mounts) {
		if m.Mountpoint == dir {
			return *m
		}
	}
	return top
}

// mounted returns the number of the connection whose mount stands at dir, if one does.
func mounted(dir string) (minor uint32, ok bool) {
	top := topMount(dir)
	return uint32(top.Minor), top.FSType == "fuse."+subtype
}
