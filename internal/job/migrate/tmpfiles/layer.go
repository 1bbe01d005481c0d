package tmpfiles

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Layer is the path, in /proc, of the root of a job with an image; "": the job has none. Such a job has no areas.
// Its bundle holds its whole writable layer, with a character device for each deleted name.
type Layer string

// recordOpaque marks a directory that hides the image's directory of the same name.
const recordOpaque = "UNUM.opaque"

// LayerOf returns the layer of a shim's job. One of the shim's threads has the job's mounts.
func LayerOf(shim int) (Layer, error) {
	roots, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/root", shim))
	for _, root := range roots {
		if unix.Access(root+"/"+jobapi.LayerUpper, unix.F_OK) == nil {
			return Layer(root), nil
		}
	}
	return "", errs.E(errs.NotFound, "", "", "the job is exiting")
}

// open returns an O_PATH descriptor of a path in one of the layer's views.
func (l Layer) open(view, path string, flags, resolve uint64) (*os.File, error) {
	dir, err := os.OpenFile(string(l)+"/"+view, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	fd, err := unix.Openat2(int(dir.Fd()), path, &unix.OpenHow{Flags: flags | unix.O_PATH | unix.O_CLOEXEC, Resolve: resolve | unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_XDEV})
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// Copies reports whether the file with that canonical path is in the job's bundle.
func (l Layer) Copies(path string) bool {
	if l == "" {
		return Has(path)
	}
	return l.has(path, unix.RESOLVE_NO_SYMLINKS)
}

// CopiesSocket reports whether the directory of a socket is in the job's bundle, with all links that lead to it.
func (l Layer) CopiesSocket(name string) bool {
	if l == "" {
		return Has(name)
	}
	return filepath.IsAbs(name) && l.has(filepath.Dir(name), 0)
}

func (l Layer) has(path string, resolve uint64) bool {
	f, err := l.open(jobapi.LayerUpper, path, 0, resolve)
	if err != nil {
		return false
	}
	defer f.Close()
	found, err := os.Readlink(pathOf(f))
	found, ok := strings.CutPrefix(found, "/"+jobapi.LayerUpper+"/")
	if resolve == 0 { // other callers know the file's device
		table, err := l.mounts()
		ok = ok && err == nil && table.shared("/"+found) == ""
	}
	return err == nil && ok && found != "dev" // the job sees the node's /dev
}

func pathOf(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }

// layer adds the job's whole layer.
func (p *packer) layer() error {
	upper, err := p.Layer.open(jobapi.LayerUpper, ".", 0, 0)
	if err != nil {
		return err
	}
	defer upper.Close()
	p.area, p.root, p.own, p.names = "/", int(upper.Fd()), true, map[uint64]string{}
	for _, path := range []string{"/", "/etc/hosts", "/etc/resolv.conf", jobapi.CRIUCache} { // each node provides these
		p.done[path] = true
	}
	return p.add(".", true)
}

func isOpaque(dir *os.File) bool {
	var value [1]byte
	_, err := unix.Getxattr(pathOf(dir), "trusted.overlay.opaque", value[:])
	return err == nil && value[0] == 'y'
}

// Unpack repeats the changes of a bundle in a new layer, like Own.Unpack. The job has no process yet.
func (l Layer) Unpack(r io.Reader, held []string, group func(uint32) uint32) error {
	table, err := l.mounts()
	if err != nil {
		return err
	}
	var dirs []*tar.Header
	if err := readBundle(r, group, func(h *tar.Header, data io.Reader) error {
		if at := table.shared(h.Name); at != "" && at != h.Name && h.Typeflag != tar.TypeDir {
			return errs.E(errs.Busy, "", "", "the mount at %s would hide the job's files", at)
		}
		if h.Typeflag == tar.TypeDir {
			dirs = append(dirs, h)
		}
		return errs.Wrap(l.at(h.Name, func(path string) error { return l.place(table, path, h, data) }), "", h.Name)
	}); err != nil {
		return err
	}
	for _, h := range dirs { // their entries have changed their times
		l.at(h.Name, func(path string) error { touch(path, h.ModTime); return nil })
	}
	for _, name := range held {
		if !l.has(name, 0) {
			return errs.E(errs.Busy, "", "", "%s has just been replaced", name)
		}
	}
	return nil
}

// at calls f with a path to a name in the overlay, of which only the last element can be a link.
func (l Layer) at(name string, f func(path string) error) error {
	if !filepath.IsAbs(name) || name == "/" || filepath.Clean(name) != name {
		return errs.E(errs.Corrupt, "", "", "%q is not a path in the job's root", name)
	}
	dir, err := l.open(jobapi.LayerMerged, filepath.Dir(name), unix.O_DIRECTORY, unix.RESOLVE_NO_SYMLINKS)
	if err != nil {
		return err
	}
	defer dir.Close()
	return f(pathOf(dir) + "/" + filepath.Base(name))
}

// place applies one entry. It changes directories and top-level files in place, because mounts refer to them.
func (l Layer) place(table mountTable, path string, h *tar.Header, data io.Reader) error {
	top := filepath.Dir(h.Name) == "/"
	if h.Typeflag == tar.TypeDir && (!top || h.Name == "/dev" || l.Copies(h.Name)) {
		// The change of owner moves the name to the upper layer, so its type is then certain.
		pinned := os.Lchown(path, h.Uid, h.Gid) == nil
		if st, err := os.Lstat(path); pinned && err == nil && st.IsDir() {
			return updateDir(table, path, h)
		}
	}
	switch {
	case top && h.Typeflag == tar.TypeSymlink: // the job cannot change it
		return nil
	case top && (h.Typeflag == tar.TypeReg || h.Typeflag == typeSparse):
		if err := writeFile(path, os.O_TRUNC|unix.O_NOFOLLOW|unix.O_NONBLOCK, h, data); err != nil {
			return err
		}
		return setAttributes(path, h)
	case !top && table.needs(h.Name) && h.Typeflag == tar.TypeReg && h.Size == 0: // a mount point
		return nil
	case top, table.needs(h.Name):
		return errs.E(errs.Busy, "", "", "the image has changed")
	}
	if err := os.RemoveAll(path); err != nil || h.Typeflag == tar.TypeChar {
		return err
	}
	if h.Typeflag == tar.TypeLink {
		return l.at(h.Linkname, func(first string) error { return os.Link(first, path) })
	}
	return create(path, h, data)
}

func updateDir(table mountTable, path string, h *tar.Header) (err error) {
	if h.PAXRecords[recordOpaque] != "" {
		err = table.empty(path, h.Name)
	}
	return errors.Join(err, setAttributes(path, h))
}
