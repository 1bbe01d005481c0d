package archive

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// moveDir is Rename for what may be a directory named .snapshot. A volume's root answers to that name though it
// does not list it, and only a plain rename puts a real directory there.
func moveDir(from beneath.Handle, name string, to beneath.Handle, as string) error {
	err := from.Rename(name, to, as)
	if err != unix.EEXIST {
		return err
	}
	if names, lerr := to.Names(); lerr != nil || slices.Contains(names, as) {
		return errors.Join(err, lerr)
	}
	return from.RenameOver(name, to, as)
}

// volumeOf returns the volume of an open file. All volumes have one device number, but the inode number tells them apart.
func volumeOf(h beneath.Handle) (ids.Volume, error) {
	st, err := h.Stat()
	return ids.Inode(st.Ino).Shown().Volume(), err
}

// mayBeVolume is false on a local disk, whose large inode numbers only look like those of volumes.
func mayBeVolume(h beneath.Handle) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(int(h), &fs) != nil || fs.Type == unix.FUSE_SUPER_MAGIC
}

// errOther is the error of what would lead into another volume, or remove one.
var errOther = errs.E(errs.Busy, "", "", "another volume is mounted there").WithRemedy("move or delete that volume: unum volume list")

// checkSameVolume refuses a directory that belongs to another volume than its parent.
func checkSameVolume(parent, dir beneath.Handle) error {
	outer, err := volumeOf(parent)
	if err != nil {
		return err
	}
	inner, err := volumeOf(dir)
	if err == nil && inner != outer && mayBeVolume(dir) {
		return errOther
	}
	return err
}

// openSubdir opens a directory in another one, unless it is a symbolic link or another volume.
func openSubdir(parent beneath.Handle, name string) (beneath.Handle, error) {
	dir, err := parent.Open(name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return -1, err
	}
	if err := checkSameVolume(parent, dir); err != nil {
		dir.Close()
		return -1, err
	}
	return dir, nil
}

// removeAll removes a file, or a directory with its content, but nothing of another volume.
func removeAll(dir beneath.Handle, name string) error {
	return dir.RemoveAll(name, beneath.Removal{Enter: checkSameVolume})
}
