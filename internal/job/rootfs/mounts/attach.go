package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/kernel"
)

// Attach mounts the sources below root, which is the root of a migratable job that has not started. image is its overlay.
func (s *Set) Attach(image, root int) error {
	if s != nil && s.Driver != nil {
		if err := s.Driver.attach(root); err != nil {
			return err
		}
	}
	var attached []string
	return s.each(image, func(m jobstate.Mount, tree int, kind uint32) error {
		at, err := walker{open: func(dir file, name string, last bool) (file, error) {
			create := uint32(unix.S_IFDIR)
			if last {
				create = kind
			}
			if !slices.ContainsFunc(attached, func(top string) bool { return Within(dir.path, top) }) {
				return mountPoint(dir, name, create)
			}
			var f file
			err := s.asOwner(func() (err error) {
				f, err = mountPoint(dir, name, create)
				return err
			})
			return f, err
		}}.walk(file{fd: root, path: "/"}, m.Target)
		if err != nil {
			return err
		}
		defer at.close()
		attached = append(attached, at.path)
		if err := kernel.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID}); err != nil {
			return err
		}
		return mountAt(at, tree, kind)
	})
}

func mountAt(at file, tree int, kind uint32) error {
	switch {
	case at.path == "/" || at.path == "/etc" || at.path == "/run":
		return errReserved(at.path)
	case at.isDir() != (kind == unix.S_IFDIR):
		return errors.New("only one of the source and the target is a directory")
	}
	return unix.MoveMount(tree, "", at.fd, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// reserved are the node's directories in such a root, and the paths on which root's own programs rely.
var reserved = []string{"/dev", "/proc", "/sys", "/unum", "/" + jobapi.LayerDir, "/run/secrets", jobapi.CRIUCache,
	"/etc/ld.so.preload", "/etc/criu", "/etc/gnutls", "/etc/nsswitch.conf"}

func errReserved(path string) error {
	return fmt.Errorf("%s is reserved, except in a service that runs on runc", path)
}

func mountPoint(dir file, name string, kind uint32) (file, error) {
	f, err := dir.child(name)
	if slices.Contains(reserved, f.path) {
		if err == nil {
			f.close()
		}
		return f, errReserved(f.path)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	if err := makeMountPoint(dir.fd, name, kind); err != nil && err != unix.EEXIST {
		return f, pathError("create", f.path, err)
	}
	return dir.child(name)
}
