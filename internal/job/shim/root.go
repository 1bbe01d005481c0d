package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/deps"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// maxTop bounds the names in a job's root directory: each is a mount.
const maxTop = 256

// Root says where the files are that a job sees in place of its node's.
type Root struct {
	Dir   string `cbor:"1,keyasint"`
	Named bool   `cbor:"2,keyasint,omitempty"` // by its user, who must be able to reach it
	Fixed bool   `cbor:"3,keyasint,omitempty"` // nothing in it can be changed
	// Layered gives the job a writable layer over it.
	Layered bool        `cbor:"100,keyasint,omitempty"`
	Mounts  *mounts.Set `cbor:"101,keyasint,omitempty"`

	// Users and Groups have this node's numbers for those in its accounts, where they are others.
	Users  map[uint32]uint32 `cbor:"4,keyasint,omitempty"`
	Groups map[uint32]uint32 `cbor:"5,keyasint,omitempty"`
}

// unlike returns a path that is not on this node as where the command was typed; "" if there is none.
func (sp *Spec) unlike() (path string) {
	if sp.Like != nil {
		fsuser.As(sp.Who(), func() error { // if that fails the start says so
			path = deps.Unlike(sp.Like, &sp.Program)
			return nil
		})
	}
	return path
}

// enter gives this thread the job's root.
func (sp *Spec) enter() error {
	if sp.Root == nil {
		return nil
	}
	top, err := newTop()
	if err != nil {
		return err
	}
	defer unix.Close(top)
	if sp.Root.Layered {
		return sp.enterLayer(top)
	}
	if err := sp.fillTop(top); err != nil {
		return err
	}
	if err := errors.Join(sp.coverEtc(top, top), unix.MountSetattr(top, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})); err != nil {
		return err
	}
	return sp.pivot(top)
}

// fillTop makes each name of Root.Dir and of jobapi.Own a mount in top: so nothing is mounted on what another machine or
// a user can replace.
func (sp *Spec) fillTop(top int) error {
	from, names, err := sp.list()
	if err != nil {
		return err
	}
	defer from.Close()
	own := jobapi.Own
	if sp.Program.Child != nil { // its parent may have given it files there
		own = slices.DeleteFunc(slices.Clone(own), func(name string) bool { return name == "tmp" })
	}
	if err := graftOwn(top, own); err != nil {
		return err
	}
	attrs := uint64(unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV)
	if sp.Root.Fixed {
		attrs |= unix.MOUNT_ATTR_RDONLY
	}
	for _, name := range names {
		if slices.Contains(own, name) {
			continue
		}
		target := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(int(from.Fd()), name, target)
		if err == nil {
			err = unix.Symlinkat(string(target[:n]), top, name)
		} else if err == unix.EINVAL {
			err = graft(top, name, int(from.Fd()), name, unix.AT_SYMLINK_NOFOLLOW, attrs)
		}
		if err != nil && err != unix.ENOENT { // else it has just gone
			return &os.PathError{Op: "mount", Path: "/" + name, Err: err}
		}
	}
	return nil
}

// graftOwn mounts those of the node's top-level directories in root that exist.
func graftOwn(root int, names []string) error {
	for _, name := range names {
		if err := graft(root, name, unix.AT_FDCWD, "/"+name, unix.AT_RECURSIVE, 0); err != nil && err != unix.ENOENT {
			return &os.PathError{Op: "mount", Path: "/" + name, Err: err}
		}
	}
	return nil
}

// coverEtc gives root this node's resolver and account numbers. It keeps the new texts in the directory scratch.
func (sp *Spec) coverEtc(root, scratch int) error {
	r, e := sp.Root, etc{root, scratch}
	if r.Fixed {
		if err := e.resolver(sp.Hosts); err != nil {
			return err
		}
	}
	return errors.Join(e.renumber("passwd", r.Users, r.Groups), e.renumber("group", r.Groups, nil))
}

// pivot makes a mount this thread's root, and detaches all others.
func (sp *Spec) pivot(root int) error {
	if err := unix.Fchdir(root); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return &os.SyscallError{Syscall: "pivot_root", Err: err}
	}
	if err := errors.Join(unix.Unmount(".", unix.MNT_DETACH), unix.Chdir("/")); err != nil || sp.UID == 0 {
		return err
	}
	// A set-id program from the tree would believe the user's own /etc and libraries.
	return unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
}

// list opens Root.Dir, and returns its names.
func (sp *Spec) list() (dir *os.File, names []string, err error) {
	if !sp.Root.Named {
		return list(sp.Root.Dir)
	}
	err = fsuser.As(sp.Who(), func() error {
		dir, names, err = list(sp.Root.Dir)
		return err
	})
	return dir, names, err
}

func list(path string) (dir *os.File, names []string, err error) {
	// With a dot: who may list it and not enter it gets nothing of what is in it.
	fd, err := unix.Open(path+"/.", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	dir = os.NewFile(uintptr(fd), path)
	for err == nil && len(names) <= maxTop {
		var more []string
		more, err = dir.Readdirnames(maxTop)
		names = append(names, more...)
	}
	if len(names) > maxTop {
		err = fmt.Errorf("the root has more than %d top-level entries, which is the limit", maxTop)
	}
	if err != io.EOF {
		dir.Close()
		return nil, nil, err
	}
	return dir, names, nil
}

// newTop returns an empty file system in memory. It is mounted where it hides nothing that is needed any more.
func newTop() (int, error) {
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	if err := errors.Join(unix.FsconfigSetString(fs, "mode", "755"), unix.FsconfigCreate(fs)); err != nil {
		return -1, err
	}
	top, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
	if err != nil {
		return -1, err
	}
	// Over the root: this thread's paths still begin below it.
	if err = unix.MoveMount(top, "", unix.AT_FDCWD, "/", unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		unix.Close(top)
	}
	return top, err
}

// graft mounts what a path leads to at a name in top, which it creates if that is missing.
func graft(top int, name string, dir int, path string, flags uint, attrs uint64) error {
	tree, err := unix.OpenTree(dir, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|flags)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	var st unix.Statx_t
	if err := unix.Statx(tree, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		err = unix.Mkdirat(top, name, 0o755)
	} else {
		err = unix.Mknodat(top, name, unix.S_IFREG, 0)
	}
	if err == unix.EEXIST {
		err = nil
	}
	if err == nil && attrs != 0 {
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: attrs})
	}
	if err != nil {
		return err
	}
	return unix.MoveMount(tree, "", top, name, unix.MOVE_MOUNT_F_EMPTY_PATH)
}
