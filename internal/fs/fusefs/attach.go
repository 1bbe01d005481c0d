package fusefs

import (
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// mount makes a connection and mounts it.
func (m *Mount) mount() error {
	if !filepath.IsAbs(m.cfg.Dir) {
		return errs.E(errs.Invalid, "mount", m.cfg.Dir, "the directory must be an absolute path")
	}
	if err := underlay(m.cfg.Dir); err != nil {
		return err
	}
	connect := m.connect
	if m.cfg.Device != 0 {
		connect = m.connectNumbered
	}
	c, err := connect()
	if err != nil {
		return err
	}
	if err := m.attach(c.mount, m.cfg.Dir, isLocked(openCovered, m.cfg.Dir)); err != nil {
		c.close()
		return err
	}
	unix.Close(c.mount)
	m.fd = c.fuse
	return nil
}

// connection is a FUSE connection whose file system is not attached to a directory yet.
type connection struct{ fuse, mount int }

func (c connection) close() {
	unix.Close(c.fuse)
	unix.Close(c.mount)
}

// Check returns why this process cannot make a FUSE file system for dir, or nil.
func Check(dir string) error {
	c, err := New(Config{Dir: dir}).connect()
	if err == nil {
		c.close()
	}
	return err
}

// connect makes a connection. The kernel chooses its device number.
func (m *Mount) connect() (connection, error) { return m.connectAs(subtype) }

// connectAs is connect for a mount that the mount table shows as "fuse." and the given name.
func (m *Mount) connectAs(name string) (connection, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return connection{}, errs.E(errs.FromErrno(err.(unix.Errno)), "open", "/dev/fuse", "%w", err).
			WithRemedy("as root, modprobe fuse (a container needs --device /dev/fuse)")
	}
	attrs := 0
	if m.cfg.Unprivileged {
		attrs = unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	}
	mnt, err := newMount("fuse", attrs, "source="+source(m.cfg.Dir), "subtype="+name, "fd="+strconv.Itoa(fd), "rootmode=40000",
		"user_id=0", "group_id=0", "max_read="+strconv.Itoa(maxWrite), "allow_other", "default_permissions")
	if err != nil {
		unix.Close(fd)
		return connection{}, m.mountError(err)
	}
	return connection{fd, mnt}, nil
}

// newMount returns a detached mount of a new file system. Options are KEY=VALUE or FLAG. Errors are errnos.
func newMount(kind string, attrs int, options ...string) (int, error) {
	fs, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	for _, o := range options {
		if key, value, ok := strings.Cut(o, "="); ok {
			err = unix.FsconfigSetString(fs, key, value)
		} else {
			err = unix.FsconfigSetFlag(fs, o)
		}
		if err != nil {
			return -1, err
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attrs)
}

// mountError explains an errno; nil stays nil.
func (m *Mount) mountError(err error) error {
	if err == nil {
		return nil
	}
	return errs.E(errs.FromErrno(err.(unix.Errno)), "mount", m.cfg.Dir, "%w", err).
		WithRemedy("check that the directory exists and that you are root")
}

// attach puts a detached mount at a directory. Where a killed daemon has left its mount the new one comes below it first,
// so that no program takes the bare directory for an empty tree. If the kernel cannot do that, and the directory must stay
// covered, the lowest dead mount stays below the new one.
func (m *Mount) attach(mnt int, dir string, covered bool) error {
	for dead(dir) {
		below := moveBeneath(mnt, dir) == nil
		if !below && covered && !isStacked(dir) {
			m.log.Info("a dead mount stays below the new one, because the kernel cannot exchange them", "dir", dir)
			break
		}
		if err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return m.mountError(err)
		}
		m.log.Info("dead mount removed", "dir", dir)
		if below {
			return nil
		}
	}
	return m.mountError(unix.MoveMount(mnt, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// moveBeneath puts a mount below the one at dir. Before Linux 6.5 it fails with EINVAL, whatever the arguments. Tests replace it.
var moveBeneath = func(mnt int, dir string) error {
	const beneath = 0x200 // MOVE_MOUNT_BENEATH
	return unix.MoveMount(mnt, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH|beneath)
}

// dead reports whether a mount stands at dir whose daemon is gone. A placeholder does not count.
func dead(dir string) bool {
	var st unix.Statx_t // cached attributes outlive the daemon for some seconds
	return unix.Statx(unix.AT_FDCWD, dir, unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, &st) == unix.ENOTCONN &&
		topMount(dir).FSType != "fuse."+placeholderSubtype
}
