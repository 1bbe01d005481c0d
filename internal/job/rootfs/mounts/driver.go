package mounts

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Driver is the part of a node's device driver that an image needs. Root has chosen it.
type Driver struct {
	Files []DriverFile `cbor:"1,keyasint"` // parents first
	Hooks []Hook       `cbor:"2,keyasint"`
	User  idmap.IDs    `cbor:"3,keyasint"` // owns the image, and runs the hooks
}

// DriverFile is a path of the node, and where the image gets it.
type DriverFile struct {
	Source string `cbor:"1,keyasint"`
	Target string `cbor:"2,keyasint"`
}

// attach mounts the files below root, and runs the hooks. It precedes the user's mounts, so that no link in the image
// can make root create a mount point outside the job's layer. For the same reason the files are read-only.
func (d *Driver) attach(root int) error {
	defer unix.Umask(unix.Umask(0o022))
	for _, f := range d.Files {
		if err := d.bind(root, f); err != nil {
			return fmt.Errorf("mount the driver's %s: %w", f.Target, err)
		}
	}
	return d.runHooks(root)
}

func (d *Driver) bind(root int, f DriverFile) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, f.Source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return beneath.PathError("open", f.Source, err)
	}
	defer unix.Close(tree)
	var st unix.Stat_t
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, Propagation: unix.MS_PRIVATE}
	if err := errors.Join(unix.Fstat(tree, &st), unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr)); err != nil {
		return err
	}
	kind := st.Mode & unix.S_IFMT
	at, err := beneath.Walker{Open: func(dir beneath.File, name string, last bool) (beneath.File, error) {
		if last {
			return mountPoint(dir, name, kind)
		}
		_, missing := dir.Lstat(name)
		f, err := mountPoint(dir, name, unix.S_IFDIR)
		if err == nil && os.IsNotExist(missing) { // hooks put links beside the files
			if err = f.Chown(int(d.User.UID), int(d.User.GID)); err != nil {
				f.Close()
			}
		}
		return f, err
	}}.Walk(rootAt(root), f.Target)
	if err != nil {
		return err
	}
	defer at.Close()
	return mountAt(at, tree, kind)
}
