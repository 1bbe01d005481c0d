package archive

import (
	"bytes"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// earlier returns the first name of a file that has several, if this is not it.
func (s *sender) earlier(e *entry, path string) string {
	if e.now.Nlink < 2 || e.Mode == unix.S_IFDIR {
		return ""
	}
	l := s.links[e.Ino]
	if l == nil {
		s.links[e.Ino] = &link{path, e.now.Nlink - 1}
		return ""
	}
	if l.left--; l.left == 0 {
		delete(s.links, e.Ino)
	}
	return l.path
}

// describe returns what is to be said of a file beside its content.
func describe(v meta.View, a *meta.Attr, path string) (*File, error) {
	f := &File{Path: path, Mode: a.Mode, Uid: a.Uid, Gid: a.Gid, Rdev: a.Rdev, Atime: a.Atime, Mtime: a.Mtime}
	var err error
	switch f.kind() {
	case unix.S_IFREG:
		f.Size = a.Size
	case unix.S_IFLNK:
		if f.Target, err = v.Readlink(a.Ino); err != nil {
			return nil, err
		}
	}
	names, err := v.ListXattr(a.Ino)
	if err != nil {
		return nil, err
	}
	for _, n := range slices.DeleteFunc(names, meta.Private) {
		x, err := v.GetXattr(a.Ino, n)
		if err != nil {
			return nil, err
		}
		f.Xattrs = append(f.Xattrs, Xattr{n, x})
	}
	return f, nil
}

// create says all of a file that was not there then.
func (s *sender) create(e *entry, path string) error {
	socket := typeOf(e.Mode) == 0 // tar skips it, so a link entry would lead nowhere
	if first := s.earlier(e, path); first != "" {
		if socket {
			return s.out.step(step{Act: actPut, Path: path, Number: uint64(e.Ino)})
		}
		a := &e.now
		_, err := s.out.file(&File{Path: path, Mode: a.Mode, Uid: a.Uid, Gid: a.Gid, Atime: a.Atime, Mtime: a.Mtime, link: first}, nil)
		return err
	}
	if err := s.readAhead(e); err != nil {
		return err
	}
	f, begin := e.ahead.File, e.ahead.begin
	f.Path, e.ahead = path, nil
	if err := s.whole(f, begin); err != nil || !socket || e.now.Nlink < 2 {
		return err
	}
	return s.out.step(step{Act: actHold, Path: path, Number: uint64(e.Ino)})
}

// whole writes a file with all its content, whose extents begin has, from the first one on.
func (s *sender) whole(f *File, begin cursor) error {
	if f.kind() != unix.S_IFREG || f.Size == 0 {
		_, err := s.out.file(f, nil)
		return err
	}
	parts, err := begin.parts(f.Size, maxParts)
	if err != nil {
		return err
	}
	if len(parts) == 1 && parts[0] == (part{0, f.Size}) {
		parts = nil
	}
	stored, err := s.out.file(f, parts)
	if err != nil {
		return err
	}
	if parts == nil {
		parts = []part{{0, f.Size}}
	}
	for _, p := range parts {
		if err := begin.copyTo(s.out, p.off, p.off+p.len); err != nil {
			return err
		}
	}
	return s.out.fill(stored)
}

// same reports whether two extents have the same from off to end. It may say no though they have.
func same(a, b *meta.Extent, off, end uint64) bool {
	x, y := a.Part(off, end), b.Part(off, end)
	if x.Block != nil && y.Block != nil {
		return *x.Block == *y.Block && x.From == y.From
	}
	return x.Block == nil && y.Block == nil && bytes.Equal(x.Data, y.Data)
}

// differ calls f with the ranges of a file that were something else in the one of then: with the extent that is there
// now, or nil for a hole, which is whole then: a part of one could not be made without zeros. It reports whether some data is as it was.
func (s *sender) differ(then, now ids.Inode, size uint64, f func(off, end uint64, was, is *meta.Extent) error) (kept bool, err error) {
	was, is := cursor{s: s, ino: then, then: true, end: then == 0}, cursor{s: s, ino: now}
	hole := uint64(0) // where the last data of now ends
	for off := uint64(0); off < size; {
		a, err := was.at(off)
		if err != nil {
			return kept, err
		}
		b, err := is.at(off)
		if err != nil {
			return kept, err
		}
		end := size
		covers := func(e *meta.Extent) bool {
			switch {
			case e == nil:
				return false
			case e.Off > off:
				end = min(end, e.Off)
				return false
			}
			end = min(end, e.End())
			return true
		}
		had, has := covers(a), covers(b)
		switch {
		case has && had && same(a, b, off, end):
			kept = true
		case has && had:
			err = f(off, end, a, b)
		case has:
			err = f(off, end, nil, b)
		case had:
			if end = size; b != nil {
				end = min(end, b.Off)
			}
			err = f(hole, end, nil, nil)
		}
		if has {
			hole = end
		}
		if err != nil {
			return kept, err
		}
		off = end
	}
	return kept, nil
}

// alike reports whether two files have the same attributes, but for times.
func alike(a, b *File) bool {
	return a.Mode == b.Mode && a.Uid == b.Uid && a.Gid == b.Gid && a.Rdev == b.Rdev && a.Size == b.Size && a.Target == b.Target &&
		slices.EqualFunc(a.Xattrs, b.Xattrs, func(a, b Xattr) bool { return a.Name == b.Name && bytes.Equal(a.Value, b.Value) })
}

// change says what is different in a file that was there then.
func (s *sender) change(e *entry, path string) error {
	if s.earlier(e, path) != "" {
		return nil
	}
	var f, old *File
	if err := s.look(func(then, now meta.View) (err error) {
		if f, err = describe(now, &e.now, path); err != nil {
			return err
		}
		old, err = describe(then, e.then, path)
		return err
	}); err != nil {
		return err
	}
	kept, differs := false, false
	switch f.kind() {
	case unix.S_IFDIR: // its time has to be set again in any case
		return s.whole(f, cursor{s: s, ino: e.Ino})
	case unix.S_IFREG:
		var err error
		if kept, err = s.differ(e.Ino, e.Ino, f.Size, func(_, _ uint64, _, _ *meta.Extent) error { differs = true; return nil }); err != nil {
			return err
		}
	}
	switch {
	case !differs && f.Mtime == old.Mtime && alike(f, old):
		return nil
	case differs && !kept && s.src.From == nil: // after a compaction, a repeated stream could keep what this one has emptied
		return s.whole(f, cursor{s: s, ino: e.Ino})
	}
	if err := s.out.step(step{Act: actChange, File: f}); err != nil || !differs {
		return err
	}
	return s.changedRanges(e, 0)
}

// changedRanges writes the steps for what differs in a file from an offset on.
func (s *sender) changedRanges(e *entry, from uint64) error {
	then := e.Ino
	if e.then == nil {
		then = 0
	}
	_, err := s.differ(then, e.Ino, e.now.Size, func(off, end uint64, _, x *meta.Extent) error {
		if off = max(off, from); off >= end {
			return nil
		}
		if x == nil {
			return s.out.step(step{Act: actHole, Off: off, Len: end - off})
		}
		return cursor{s: s, ino: e.Ino}.content(x, off, end, func(b []byte) error {
			for p := range slices.Chunk(b, maxPiece) {
				if err := s.out.step(step{Act: actData, Off: off, Data: bytes.Clone(p)}); err != nil {
					return err
				}
				off += uint64(len(p))
			}
			return nil
		})
	})
	return err
}
