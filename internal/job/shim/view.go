package shim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// stragglerGrace is how long the background processes of a transaction or a spread program may outlive its command.
const stragglerGrace = 5 * time.Second

// awaitStragglers reports whether all remaining processes end by themselves. Killing one could leave its work half done.
func awaitStragglers() bool {
	pause := backoff.New(time.Millisecond, stragglerGrace/100)
	for end := time.Now().Add(stragglerGrace); ; {
		switch pid, err := syscall.Wait4(-1, nil, unix.WNOHANG, nil); {
		case err == unix.ECHILD:
			return true
		case time.Now().After(end):
			return false
		case pid <= 0:
			time.Sleep(pause.Next())
		}
	}
}

// mountView covers the shared file system and all its bind mounts with a transaction's view. It returns the
// descriptors that follow the view's.
func (sp *Spec) mountView(fds []int) ([]int, error) {
	if sp.View == "" {
		return fds, nil
	}
	if len(fds) == 0 {
		return nil, errors.New("the transaction's view did not arrive")
	}
	view := fds[0]
	defer unix.Close(view)
	tree, others, err := affectedMounts(sp.View)
	if err != nil {
		return nil, err
	}
	sources := make([]int, len(others))
	for i, m := range others { // other file systems stay visible; their paths are about to be covered
		if !sameDevice(m, tree) {
			if sources[i], err = unix.OpenTree(unix.AT_FDCWD, m.Mountpoint, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_NO_AUTOMOUNT); err != nil {
				return nil, &os.PathError{Op: "open", Path: m.Mountpoint, Err: err}
			}
			defer unix.Close(sources[i])
		}
	}
	if err := mountOver(tree, view); err != nil {
		return nil, err
	}
	for i, m := range others {
		if sameDevice(m, tree) {
			if sources[i], err = subtree(view, m.Root); err != nil {
				return nil, fmt.Errorf("%s is a bind mount of %s, which a transaction cannot show: %w", m.Mountpoint, filepath.Join(sp.View, m.Root), err)
			}
			defer unix.Close(sources[i])
		}
	}
	for i, m := range others {
		if err := mountOver(m, sources[i]); err != nil {
			return nil, err
		}
	}
	return fds[1:], nil
}

func sameDevice(a, b *procinfo.Mount) bool { return a.Major == b.Major && a.Minor == b.Minor }

// affectedMounts returns the mount at dir, and then its visible bind mounts and the mounts below any of these, parents first.
func affectedMounts(dir string) (tree *procinfo.Mount, others []*procinfo.Mount, err error) {
	all, err := procinfo.Mounts("/proc/thread-self/mountinfo")
	if err != nil {
		return nil, nil, err
	}
	id, err := mountID(dir)
	if err != nil {
		return nil, nil, err
	}
	i := slices.IndexFunc(all, func(m *procinfo.Mount) bool { return m.ID == id && m.FSType == "fuse.unum" })
	if i < 0 {
		return nil, nil, fmt.Errorf("%s is not mounted", dir)
	}
	tree = all[i]
	slices.SortStableFunc(all, func(a, b *procinfo.Mount) int { return strings.Compare(a.Mountpoint, b.Mountpoint) })
	for _, m := range all {
		above := func(p *procinfo.Mount) bool { return strings.HasPrefix(m.Mountpoint, p.Mountpoint+"/") }
		if m == tree || !sameDevice(m, tree) && !above(tree) && !slices.ContainsFunc(others, above) {
			continue
		}
		if id, err := mountID(m.Mountpoint); err != nil && !os.IsNotExist(err) {
			return nil, nil, err
		} else if id == m.ID {
			others = append(others, m)
		}
	}
	return tree, others, nil
}

// mountID identifies the mount at a path without asking its file system.
func mountID(path string) (int, error) {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, 0, &st); err != nil {
		return -1, &os.PathError{Op: "stat", Path: path, Err: err}
	}
	return int(st.Mnt_id), nil
}

// subtree returns a detached mount of a path in the view.
func subtree(view int, path string) (int, error) {
	fd, err := unix.Openat2(view, "."+path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd)
	return cloneMount(fd)
}

// mountOver attaches a detached mount at the path of m, with m's restrictions.
func mountOver(m *procinfo.Mount, source int) error {
	flags := map[string]uint64{"ro": unix.MOUNT_ATTR_RDONLY, "nosuid": unix.MOUNT_ATTR_NOSUID, "nodev": unix.MOUNT_ATTR_NODEV,
		"noexec": unix.MOUNT_ATTR_NOEXEC, "nosymfollow": unix.MOUNT_ATTR_NOSYMFOLLOW}
	var attr unix.MountAttr
	for option := range strings.SplitSeq(m.Options, ",") {
		attr.Attr_set |= flags[option]
	}
	at, err := openExactly(m.Mountpoint)
	if err == nil {
		defer unix.Close(at)
		err = unix.MountSetattr(source, "", unix.AT_EMPTY_PATH, &attr)
	}
	if err == nil {
		err = unix.MoveMount(source, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
	}
	if err != nil {
		return &os.PathError{Op: "mount", Path: m.Mountpoint, Err: err}
	}
	return nil
}
