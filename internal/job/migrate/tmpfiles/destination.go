package tmpfiles

import (
	"archive/tar"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// destination is the name at which an entry of a bundle is unpacked. The job has no process yet that could change it.
type destination struct {
	beneath.Name
	path string // for messages
}

// checkNoLink fails if the name is missing or is a symbolic link.
func (d destination) checkNoLink() error {
	st, err := d.Dir.Lstat(d.Base)
	if err == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		return unix.ELOOP
	}
	return err
}

// linkTo makes d another name of the file at first.
func (d destination) linkTo(first destination) error {
	if err := first.Dir.Link(first.Base, d.Dir, d.Base); err != nil {
		return &os.LinkError{Op: "link", Old: first.path, New: d.path, Err: err}
	}
	return nil
}

// create makes an entry other than a hard link. The name must be free.
func (d destination) create(h *tar.Header, data io.Reader) (err error) {
	switch h.Typeflag {
	case tar.TypeDir:
		err = beneath.PathError("mkdir", d.path, d.Dir.Mkdir(d.Base, 0o700))
	case tar.TypeFifo:
		err = d.Dir.Mknod(d.Base, unix.S_IFIFO|0o600, 0)
	case tar.TypeSymlink:
		if err = d.Dir.Symlink(h.Linkname, d.Base); err != nil {
			err = &os.LinkError{Op: "symlink", Old: h.Linkname, New: d.path, Err: err}
		}
	case tar.TypeReg, typeSparse:
		file, err := d.Dir.Create(d.Base)
		if err != nil {
			return beneath.PathError("open", d.path, err)
		}
		return d.fill(file, h, data)
	default:
		err = errs.E(errs.Corrupt, "", "", "%q has an unknown file type", h.Name)
	}
	if err != nil {
		return err
	}
	return d.setAttributes(d.Name, h)
}

// fill gives an empty file its content and attributes, and closes it.
func (d destination) fill(file beneath.Handle, h *tar.Header, data io.Reader) (err error) {
	f := file.OSFile(d.path)
	if h.Typeflag == typeSparse {
		err = unpackExtents(f, h, data)
	} else {
		_, err = io.Copy(f, data)
	}
	if err == nil {
		err = d.setAttributes(file, h)
	}
	return errors.Join(err, f.Close())
}

func (d destination) setAttributes(file beneath.Inode, h *tar.Header) error {
	err := writeXattrs(file, h)
	if err == nil {
		err = beneath.PathError("lchown", d.path, file.Chown(h.Uid, h.Gid))
	}
	if err == nil && h.Typeflag != tar.TypeSymlink {
		err = file.Chmod(uint32(h.Mode))
	}
	if err == nil {
		_ = touch(file, h.ModTime) // a wrong time is no reason to keep the job from moving
	}
	return err
}

func touch(file beneath.Inode, at time.Time) error {
	t := unix.NsecToTimespec(at.UnixNano())
	return file.SetTimes(t, t)
}

// removeAll frees the name.
func (d destination) removeAll() error {
	return beneath.PathError("unlinkat", d.path, d.Dir.RemoveAll(d.Base, beneath.Removal{BestEffort: true}))
}
