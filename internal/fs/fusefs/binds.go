package fusefs

import (
	"errors"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A bind mount, such as that of /unum/home on /home, belongs to one connection and fails for good when that ends.
// A new mount therefore replaces the dead bind mounts of its predecessors. The mount table says where each one led.

const (
	// usualDir is the directory whose mounts have the plain source.
	usualDir = "/unum"
	// rebindFirst is the pause after a bind mount could not be replaced.
	rebindFirst = time.Second
	// rebindMost is the limit up to which that pause grows, because the directory may never return.
	rebindMost = time.Minute
)

// source is what the mount table shows as the source of the mounts at dir, and of their bind mounts. It tells them
// from those of another daemon.
func source(dir string) string {
	if dir = filepath.Clean(dir); dir == usualDir {
		return subtype
	}
	const longest = 200 // the kernel takes 255 bytes
	return subtype + ":" + dir[max(0, len(dir)-longest):]
}

// deadBinds lists the bind mounts of earlier connections at the same directory.
func (m *Mount) deadBinds() (binds []*procinfo.Mount) {
	mounts, _ := procinfo.Mounts(procinfo.OwnMounts)
	for _, b := range mounts {
		if b.FSType == "fuse."+subtype && b.Source == source(m.cfg.Dir) && uint32(b.Minor) != m.minor &&
			topMount(b.Mountpoint).ID == b.ID && dead(b.Mountpoint) {
			binds = append(binds, b)
		}
	}
	return binds
}

// reviveBinds replaces the dead bind mounts, each by itself, because its volume may be down.
func (m *Mount) reviveBinds() {
	for _, b := range m.deadBinds() {
		m.workers.Go(func() {
			path := filepath.Join(m.cfg.Dir, b.Root)
			for retry, warned := backoff.New(rebindFirst, rebindMost), false; topMount(b.Mountpoint).ID == b.ID && !m.Ending(); warned = true {
				err := m.rebind(b)
				if err == nil {
					m.log.Info("bind mount renewed", "dir", b.Mountpoint, "of", path)
					return
				}
				if !warned {
					m.log.Warn("a bind mount stays dead until its directory is available, or you unmount it", "dir", b.Mountpoint, "of", path, "err", err)
				}
				if !retry.Wait(m.ctx) {
					return
				}
			}
		})
	}
}

// rebind puts the same path of this mount in the place of a dead bind mount, with that one's restrictions.
func (m *Mount) rebind(b *procinfo.Mount) error {
	if strings.HasSuffix(b.Root, "//deleted") {
		return errs.E(errs.NotFound, "", "", "it was removed while it was bound")
	}
	root, err := unix.Open(m.cfg.Dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(root)
	// A user who owns a directory on the path must not redirect the mount.
	at, err := unix.Openat2(root, "."+b.Root, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV})
	if err != nil {
		return err
	}
	defer unix.Close(at)
	if err := checkSameType(at, b.Mountpoint); err != nil {
		return err
	}
	clone, err := unix.OpenTree(at, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(clone)
	if more := restrictions(b.Options) &^ restrictions(topMount(m.cfg.Dir).Options); more != 0 {
		if err := unix.MountSetattr(clone, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: more}); err != nil {
			return err
		}
	}
	return m.attach(clone, b.Mountpoint, true)
}

// checkSameType fails if one of the two is a directory and the other is not. The kernel would refuse the mount only
// after the dead one has gone.
func checkSameType(fd int, mountpoint string) error {
	var is, was unix.Statx_t
	if err := errors.Join(unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &is),
		unix.Statx(unix.AT_FDCWD, mountpoint, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &was)); err != nil {
		return err
	}
	if is.Mode&unix.S_IFMT != was.Mode&unix.S_IFMT {
		return errs.E(errs.Invalid, "", "", "it has become another type of file")
	}
	return nil
}

// restrictions returns the attributes that a mount's options stand for.
func restrictions(options string) (attrs uint64) {
	known := map[string]uint64{"ro": unix.MOUNT_ATTR_RDONLY, "nosuid": unix.MOUNT_ATTR_NOSUID, "nodev": unix.MOUNT_ATTR_NODEV,
		"noexec": unix.MOUNT_ATTR_NOEXEC, "nosymfollow": unix.MOUNT_ATTR_NOSYMFOLLOW}
	for option := range strings.SplitSeq(options, ",") {
		attrs |= known[option]
	}
	return attrs
}
