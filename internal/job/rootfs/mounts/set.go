package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Set is the mounts of one job. A nil Set has none. Its methods need root, in the job's own mount namespace.
type Set struct {
	List        []jobstate.Mount `cbor:"1,keyasint"`
	Store       string           `cbor:"2,keyasint"`
	Owner       idmap.IDs        `cbor:"3,keyasint"`          // this node's IDs
	Subordinate attrs.Range      `cbor:"4,keyasint,omitzero"` // of a container with a user namespace
	RunsAs      idmap.IDs        `cbor:"5,keyasint,omitzero"` // if root's service runs as another user, who then gets the new files
	Service     string           `cbor:"6,keyasint,omitempty"`
	Node        ids.Node         `cbor:"7,keyasint,omitempty"`
	Driver      *Driver          `cbor:"8,keyasint,omitempty"` // only for Attach
	Account     idmap.IDs        `cbor:"-"`                    // of the container's first process, once that is known

	locks []int // descriptors; see usage
}

func (s *Set) mapping() attrs.Mapping {
	return attrs.Mapping{User: s.Owner, Subordinate: s.Subordinate}
}

func (s *Set) asOwner(f func() error) error { return fsuser.As(s.Owner, f) }

// asOwnerIn is asOwner for a name in dir, which the owner's container may have given to one of its accounts.
func (s *Set) asOwnerIn(dir beneath.File, f func() error) error {
	if s.Subordinate.Has(dir.Uid) {
		return fsuser.As(idmap.IDs{UID: dir.Uid, GID: s.Owner.GID}, f)
	}
	return s.asOwner(f)
}

// Staged is a mount that a container runtime is to bind recursively from Path.
type Staged struct {
	Path, Target string
	ReadOnly     bool
}

// Stage mounts the sources in dir, which only root may change, and returns them with parents first. It fills new ones
// from the open directory image. A source that is a file stays open until the process exits.
func (s *Set) Stage(image int, dir string) (list []Staged, _ error) {
	err := s.each(image, func(m jobstate.Mount, tree int, kind uint32) error {
		at := path.Join(dir, strconv.Itoa(len(list)))
		list = append(list, Staged{at, m.Target, m.ReadOnly})
		stage, err := os.OpenFile(dir, unix.O_PATH, 0)
		if err != nil {
			return err
		}
		defer stage.Close()
		if err := makeMountPoint(beneath.Handle(stage.Fd()), path.Base(at), kind); err != nil {
			return err
		}
		if err := unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil || kind != unix.S_IFREG {
			return err
		}
		// A mount alone does not preserve a shared file that an editor replaces.
		_, _ = unix.Open(at, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		return nil
	})
	return list, err
}

func makeMountPoint(dir beneath.Handle, name string, kind uint32) error {
	if kind == unix.S_IFDIR {
		return dir.Mkdir(name, 0o755)
	}
	return dir.Mknod(name, unix.S_IFREG|0o644, 0)
}

// each calls attach with a detached mount of each source and its file type, parents first.
func (s *Set) each(image int, attach func(m jobstate.Mount, tree int, kind uint32) error) error {
	if s == nil {
		return nil
	}
	if err := Check(s.List); err != nil {
		return err
	}
	defer unix.Umask(unix.Umask(0o022))
	for _, m := range s.List { // a new subpath must not keep its volume from being filled
		part := func(o jobstate.Mount) bool { return o.Source == m.Source && o.Subpath != "" }
		if m.Subpath == "" && slices.ContainsFunc(s.List, part) {
			f, err := s.source(image, m)
			if err != nil {
				return fmt.Errorf("mount %s: %w", m.Target, err)
			}
			f.Close()
		}
	}
	for _, m := range slices.SortedFunc(slices.Values(s.List), func(a, b jobstate.Mount) int { return strings.Compare(a.Target, b.Target) }) {
		if standard(m) {
			m.ReadOnly, m.Create = true, false
		}
		tree, kind, err := s.detached(image, m)
		if err == nil {
			err = errors.Join(attach(m, tree, kind), unix.Close(tree))
		} else if standard(m) && errors.Is(err, fs.ErrNotExist) { // the image's own will do
			continue
		}
		if err != nil {
			return fmt.Errorf("mount %s: %w", m.Target, err)
		}
	}
	return nil
}

func (s *Set) detached(image int, m jobstate.Mount) (tree int, kind uint32, err error) {
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NODEV, Propagation: unix.MS_PRIVATE}
	if m.ReadOnly {
		attr.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	if s.Owner.UID == 0 && Within(m.Source, "/dev") {
		attr.Attr_set &^= unix.MOUNT_ATTR_NODEV
	}
	if m.Kind == jobstate.TmpfsMount {
		kind = unix.S_IFDIR
		tree, err = s.tmpfs(m)
	} else {
		tree, kind, err = s.clone(image, m)
	}
	if err != nil {
		return -1, 0, err
	}
	if err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr); err != nil {
		unix.Close(tree)
	}
	return tree, kind, os.NewSyscallError("mount_setattr", err)
}

func (s *Set) clone(image int, m jobstate.Mount) (tree int, kind uint32, err error) {
	source, err := s.source(image, m)
	if err != nil {
		return -1, 0, err
	}
	defer source.Close()
	if err := s.checkAccess(source); err != nil {
		return -1, 0, err
	}
	tree, err = unix.OpenTree(int(source.Handle), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
	return tree, source.Kind(), os.NewSyscallError("open_tree", err)
}

// checkAccess refuses a source that its owner cannot read. The kernel checks all later accesses.
func (s *Set) checkAccess(f beneath.File) error {
	var info unix.Statfs_t
	if s.Owner.UID != 0 && !Shared(f.Path) && (unix.Fstatfs(int(f.Handle), &info) != nil || info.Type == unix.PROC_SUPER_MAGIC) {
		return fmt.Errorf("only root can mount %s", f.Path)
	}
	if s.mapping().Owns(f.Uid) {
		return nil
	}
	return s.asOwner(func() error {
		return beneath.PathError("read", f.Path, unix.Faccessat2(int(f.Handle), "", unix.R_OK, unix.AT_EMPTY_PATH|unix.AT_EACCESS))
	})
}

func (s *Set) tmpfs(m jobstate.Mount) (int, error) {
	config, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(config)
	uid, gid := s.mapping().Of(m.UID, m.GID)
	for key, value := range map[string]string{"size": fmt.Sprint(m.Size), "mode": fmt.Sprintf("%o", m.Mode), "uid": fmt.Sprint(uid), "gid": fmt.Sprint(gid)} {
		if value != "0" {
			err = errors.Join(err, unix.FsconfigSetString(config, key, value))
		}
	}
	if err = errors.Join(err, unix.FsconfigCreate(config)); err != nil {
		return -1, err
	}
	flags := unix.MOUNT_ATTR_NOSUID
	if !m.Exec {
		flags |= unix.MOUNT_ATTR_NOEXEC
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, flags)
}
