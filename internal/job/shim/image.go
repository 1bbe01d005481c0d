package shim

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
)

// PulledByRoot reports whether an image's directory is in root's store.
func PulledByRoot(image string) bool { return filepath.Base(filepath.Dir(image)) == "0" }

// ImageReader returns whose rights open the image of a user's job.
func ImageReader(image string, user idmap.IDs) idmap.IDs {
	if PulledByRoot(image) { // the home has checked that root chose it, for a service of another user
		return idmap.IDs{}
	}
	return user
}

// OpenImage opens the lower layer of a job's overlay.
func OpenImage(image string, user idmap.IDs) (dir int, _ error) {
	// The file system keeps other users' directories out of the stores, but a user could have prepared a whole tree.
	if stores := filepath.Dir(filepath.Dir(image)); !protected(stores, unix.S_IFDIR) {
		return -1, fmt.Errorf("%s must be a directory that only root can change", stores)
	}
	if err := fsuser.As(ImageReader(image, user), func() (err error) {
		dir, err = unix.Openat2(unix.AT_FDCWD, image+"/.", &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
		return err
	}); err != nil {
		return -1, &os.PathError{Op: "open the image", Path: image, Err: err}
	}
	return dir, nil
}
