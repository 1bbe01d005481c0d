package txfs

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Sum is a SHA-256 hash.
type Sum = [sha256.Size]byte

// Digest describes what a transaction has made of one path.
type Digest struct {
	Path string
	Sum  Sum
}

// Digests describes the net changes between Freeze and Parts, in the order of their paths. Two views of equal bases
// have equal digests if they end with the same names, links, contents, modes, owners and extended attributes. Times,
// new inode numbers, holes and the order of the changes do not count.
//
// It reads new content back from the stored blocks, which are those that the commit will name.
func (v *View) Digests() ([]Digest, error) {
	n, err := v.naming()
	if err != nil {
		return nil, err
	}
	d := digester{view: v, files: map[ids.Inode]*outcome{}}
	for _, at := range n.order {
		was, is := v.volumes[at.dir.Volume()].names[at], n.now[at]
		switch {
		case is != 0:
			err = d.add(v.path(n.after, at), is, was != is)
		case was != 0:
			d.names = append(d.names, digestName{path: v.path(n.before, at)})
		}
		if err != nil {
			return nil, err
		}
	}
	for _, vol := range v.volumes { // roots, and files whose remaining names the command has not seen
		for ino := range vol.edits {
			if d.files[ino] == nil && !vol.draft.Created(ino) {
				if err := d.add(v.path(n.before, place{dir: ino}), ino, false); err != nil {
					return nil, err
				}
			}
		}
	}
	return d.finish(), v.Err()
}

// digester is the state of one call of Digests.
type digester struct {
	view    *View
	files   map[ids.Inode]*outcome
	names   []digestName
	buffers [2][]byte
}

// outcome is what has become of an inode.
type outcome struct {
	sum     Sum
	changed bool
	first   string // of its paths, which tells hard links from copies
}

// digestName is a changed path. A deleted one has no file.
type digestName struct {
	path string
	file *outcome
}

// add lists a path if it has just been bound to the inode, or if that has changed.
func (d *digester) add(path string, ino ids.Inode, bound bool) (err error) {
	vol, file := d.view.volumes[ino.Volume()], d.files[ino]
	if !bound && vol.edits[ino] == 0 {
		return nil
	}
	if file == nil {
		if file, err = d.describe(vol, ino); err != nil {
			return err
		}
		d.files[ino], file.first = file, path
	}
	if file.first = min(file.first, path); bound || file.changed {
		d.names = append(d.names, digestName{path, file})
	}
	return nil
}

// finish merges the names that have one path, as when a directory is replaced.
func (d *digester) finish() (digests []Digest) {
	all := make([]Digest, len(d.names))
	for i, name := range d.names {
		if all[i].Path = name.path; name.file != nil {
			all[i].Sum = sha256.Sum256(append(name.file.sum[:], name.file.first...))
		}
	}
	slices.SortFunc(all, func(a, b Digest) int {
		if c := strings.Compare(a.Path, b.Path); c != 0 {
			return c
		}
		return bytes.Compare(a.Sum[:], b.Sum[:])
	})
	for _, next := range all {
		if last := len(digests) - 1; last >= 0 && digests[last].Path == next.Path {
			digests[last].Sum = sha256.Sum256(append(digests[last].Sum[:], next.Sum[:]...))
		} else {
			digests = append(digests, next)
		}
	}
	return digests
}

// describe hashes an inode. One of the base is described by its number and its differences, so that the cost follows
// the change and not the file's size.
func (d *digester) describe(vol *volume, ino ids.Inode) (*outcome, error) {
	a, attrs, err := attributes(vol.draft.View, ino)
	if err != nil || a.Nlink == 0 {
		return &outcome{}, err
	}
	file, h := &outcome{}, sha256.New()
	if !vol.draft.Created(ino) {
		_, before, err := attributes(vol.base, ino)
		if err != nil {
			return nil, err
		}
		file.changed = before != attrs
		fmt.Fprintf(h, "inode %d\n", ino)
	}
	if io.WriteString(h, attrs); a.Mode&syscall.S_IFMT == syscall.S_IFREG && vol.edits[ino] != 0 {
		if err := d.changedContent(vol, a, func(off uint64, data []byte) {
			file.changed = true
			fmt.Fprintf(h, "%d+%d\n", off, len(data))
			h.Write(data)
		}); err != nil {
			return nil, err
		}
	}
	h.Sum(file.sum[:0])
	return file, nil
}

// attributes returns an inode's attributes, and a text with those that are compared.
func attributes(view meta.View, ino ids.Inode) (a meta.Attr, text string, err error) {
	if a, err = view.GetAttr(ino); err != nil || a.Nlink == 0 {
		return a, "", err
	}
	switch a.Mode & syscall.S_IFMT {
	case syscall.S_IFREG:
		text = fmt.Sprint(a.Size)
	case syscall.S_IFLNK:
		if text, err = view.Readlink(ino); err != nil {
			return a, "", err
		}
	}
	names, err := view.ListXattr(ino)
	if err != nil {
		return a, "", err
	}
	xattrs := map[string][]byte{}
	for _, name := range slices.DeleteFunc(names, meta.Private) {
		if xattrs[name], err = view.GetXattr(ino, name); err != nil {
			return a, "", err
		}
	}
	b := fmt.Appendf(nil, "%o %d:%d %d %q", a.Mode, a.Uid, a.Gid, a.Rdev, text)
	for _, name := range slices.Sorted(maps.Keys(xattrs)) {
		b = fmt.Appendf(b, " %q=%q", name, xattrs[name])
	}
	return a, string(b) + "\n", nil
}

// changedContent calls f with each aligned range of a block's size in which a file differs from the base. The base
// counts as zeros beyond its end.
func (d *digester) changedContent(vol *volume, a meta.Attr, f func(off uint64, data []byte)) error {
	views := []meta.View{vol.draft.View, vol.base}
	if vol.draft.Created(a.Ino) {
		views = views[:1]
	}
	for off := uint64(0); off < a.Size; {
		end, next := min(off+ids.MaxBlock, a.Size), a.Size
		var parts [2][]meta.Extent
		for i, view := range views {
			if err := eachExtent(view, a.Ino, off, 2, func(e meta.Extent) bool {
				if e.Off < end {
					parts[i] = append(parts[i], e.Part(off, end))
				}
				if e.End() > end {
					next = min(next, max(end, e.Off/ids.MaxBlock*ids.MaxBlock))
				}
				return e.End() <= end
			}); err != nil {
				return err
			}
		}
		if !slices.EqualFunc(parts[0], parts[1], sameExtent) {
			for i := range parts {
				d.buffers[i] = slices.Grow(d.buffers[i][:0], int(end-off))[:end-off]
				if err := d.read(a.Ino, parts[i], off, d.buffers[i]); err != nil {
					return err
				}
			}
			if !bytes.Equal(d.buffers[0], d.buffers[1]) {
				f(off, d.buffers[0])
			}
		}
		off = next
	}
	return nil
}

func sameExtent(a, b meta.Extent) bool {
	return a.Off == b.Off && a.Len == b.Len && a.From == b.From && bytes.Equal(a.Data, b.Data) &&
		(a.Block == b.Block || a.Block != nil && b.Block != nil && *a.Block == *b.Block)
}

// read fills buf, which begins at off, from extents.
func (d *digester) read(ino ids.Inode, parts []meta.Extent, off uint64, buf []byte) error {
	clear(buf)
	for _, e := range parts {
		if b := d.view.blockOf(&e); b != nil {
			e.Block = &b.name
		}
		data := e.Data
		if e.Block != nil {
			if err := d.view.call(func(ctx context.Context) (err error) { data, err = d.view.cfg.Source.Read(ctx, ino, e); return err }); err != nil {
				return err
			}
		}
		copy(buf[e.Off-off:][:e.Len], data)
	}
	return nil
}
