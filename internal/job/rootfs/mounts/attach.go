package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/beneath"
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
		at, err := beneath.Walker{Open: func(dir beneath.File, name string, last bool) (beneath.File, error) {
			create := uint32(unix.S_IFDIR)
			if last {
				create = kind
			}
			if !slices.ContainsFunc(attached, func(top string) bool { return Within(dir.Path, top) }) {
				return mountPoint(dir, name, create)
			}
			var f beneath.File
			err := s.asOwner(func() (err error) {
				f, err = mountPoint(dir, name, create)
				return err
			})
			return f, err
		}}.Walk(rootAt(root), m.Target)
		if err != nil {
			return err
		}
		defer at.Close()
		attached = append(attached, at.Path)
		if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID}); err != nil {
			return err
		}
		return mountAt(at, tree, kind)
	})
}

func mountAt(at beneath.File, tree int, kind uint32) error {
	switch {
	case at.Path == "/" || at.Path == "/etc" || at.Path == "/run":
		return errReserved(at.Path)
	case at.IsDir() != (kind == unix.S_IFDIR):
		return errors.New("only one of the source and the target is a directory")
	}
	return unix.MoveMount(tree, "", int(at.Handle), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// reserved are the node's directories in such a root, and the paths on which root's own programs rely.
var reserved = []string{"/dev", "/proc", "/sys", "/unum", "/" + jobapi.LayerDir, "/run/secrets", jobapi.CRIUCache,
	"/etc/ld.so.preload", "/etc/criu", "/etc/gnutls", "/etc/nsswitch.conf"}

func errReserved(path string) error {
	return fmt.Errorf("%s is reserved, except in a service that runs on runc", path)
}

func mountPoint(dir beneath.File, name string, kind uint32) (beneath.File, error) {
	f, err := dir.Child(name)
	if slices.Contains(reserved, f.Path) {
		if err == nil {
			f.Close()
		}
		return f, errReserved(f.Path)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	if err := makeMountPoint(dir.Handle, name, kind); err != nil && err != unix.EEXIST {
		return f, beneath.PathError("create", f.Path, err)
	}
	return dir.Child(name)
}
