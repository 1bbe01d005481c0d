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
	"github.com/unum-os/unum/internal/sys/beneath"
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
func (l Layer) open(view, path string, flags int, rules beneath.Rules) (*os.File, error) {
	dir, err := os.OpenFile(string(l)+"/"+view, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	fd, err := beneath.Handle(dir.Fd()).OpenPath(path, flags|unix.O_PATH, rules|beneath.AsRoot|beneath.SameMount)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return fd.OSFile(path), nil
}

// Copies reports whether the file with that canonical path is in the job's bundle.
func (l Layer) Copies(path string) bool {
	if l == "" {
		return Has(path)
	}
	return l.has(path, 0)
}

// CopiesSocket reports whether the directory of a socket is in the job's bundle, with all links that lead to it.
func (l Layer) CopiesSocket(name string) bool {
	if l == "" {
		return Has(name)
	}
	return filepath.IsAbs(name) && l.has(filepath.Dir(name), beneath.FollowLinks)
}

func (l Layer) has(path string, rules beneath.Rules) bool {
	f, err := l.open(jobapi.LayerUpper, path, 0, rules)
	if err != nil {
		return false
	}
	defer f.Close()
	found, err := os.Readlink(pathOf(f))
	found, ok := strings.CutPrefix(found, "/"+jobapi.LayerUpper+"/")
	if rules == beneath.FollowLinks { // other callers know the file's device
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
	p.area, p.root, p.own, p.names = "/", beneath.Handle(upper.Fd()), true, map[uint64]string{}
	for _, path := range []string{"/", "/etc/hosts", "/etc/resolv.conf", jobapi.CRIUCache} { // each node provides these
		p.done[path] = true
	}
	table, err := p.Layer.mounts()
	if err != nil {
		return err
	}
	for _, m := range table { // and these mount points
		if filepath.Dir(m.Mountpoint) == "/" && m.FSType != "overlay" && m.Mountpoint != "/dev" {
			p.done[m.Mountpoint] = true
		}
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
		return errs.Wrap(l.at(h.Name, func(d destination) error { return l.place(table, d, h, data) }), "", h.Name)
	}); err != nil {
		return err
	}
	for _, h := range dirs { // their entries have changed their times
		_ = l.at(h.Name, func(d destination) error { return touch(d, h.ModTime) })
	}
	for _, name := range held {
		if !l.has(name, beneath.FollowLinks) {
			return errs.E(errs.Busy, "", "", "%s has just been replaced", name)
		}
	}
	return nil
}

// at calls f with the place of a path in the overlay. Only the last element of the path may be a link.
func (l Layer) at(name string, f func(destination) error) error {
	if !filepath.IsAbs(name) || name == "/" || filepath.Clean(name) != name {
		return errs.E(errs.Corrupt, "", "", "%q is not a path in the job's root", name)
	}
	dir, err := l.open(jobapi.LayerMerged, filepath.Dir(name), unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return f(destination{beneath.Handle(dir.Fd()).At(filepath.Base(name)), name})
}

// place applies one entry. It changes directories in place, because mounts refer to them.
func (l Layer) place(table mountTable, d destination, h *tar.Header, data io.Reader) error {
	if h.Typeflag == tar.TypeDir {
		// The change of owner moves the name to the upper layer, so its type is then certain.
		pinned := d.Chown(h.Uid, h.Gid) == nil
		if st, err := d.Dir.Lstat(d.Base); pinned && err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
			return updateDir(table, d, h)
		}
	}
	if table.needs(h.Name) {
		if h.Typeflag == tar.TypeReg && h.Size == 0 { // a mount point
			return nil
		}
		return errs.E(errs.Busy, "", "", "the image has changed")
	}
	if err := d.removeAll(); err != nil || h.Typeflag == tar.TypeChar {
		return err
	}
	if h.Typeflag == tar.TypeLink {
		return l.at(h.Linkname, d.linkTo)
	}
	return d.create(h, data)
}

func updateDir(table mountTable, d destination, h *tar.Header) (err error) {
	if h.PAXRecords[recordOpaque] != "" {
		err = table.empty(d, h.Name)
	}
	return errors.Join(err, d.setAttributes(d.Name, h))
}
