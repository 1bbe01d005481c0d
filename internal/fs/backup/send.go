package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// pageNames is how many names of a directory are read at a time: as many as a listing gives.
	pageNames = meta.MaxListing
	// pageExtents is how many extents are read at a time, and pageData of how many bytes of
	// their own about.
	pageExtents = 256
	pageData    = 1 << 20
	// leastHole is the first length, in bytes, below which holes are sent as zeros, when a file has more
	// than maxParts parts. It is doubled until they are few enough.
	leastHole = 4096
)

// Blocks has content. The bytes are the caller's until he calls done; once: he reads them only now.
type Blocks interface {
	Borrow(ctx context.Context, name ids.BlockName, once bool) (data []byte, done func(), err error)
}

// Source is where a volume is read.
type Source struct {
	Volume ids.Volume
	Name   string
	// Look calls f with the volume's metadata as it is at one moment. If that view fails, it may call f again with another.
	Look   func(f func(meta.View) error) error
	Blocks Blocks
	// Settings, if known, go into the backup's head.
	Settings *Settings
	// Shallow lowers the limit on the depth of trees to maxNesting.
	Shallow bool
	// Omit, if set, is told of each file that cannot be read and each tree that is too deep, and
	// the backup, which must be a full one, continues without them. Otherwise they are errors.
	Omit func(path string)
}

// Send writes a backup of a volume as it was in a snapshot: of all, or of what has changed since another one.
func Send(ctx context.Context, w io.Writer, src Source, now meta.Snapshot, since *meta.Snapshot) error {
	if src.Omit != nil && since != nil {
		return errs.E(errs.Invalid, "", "", "only a full backup can leave files out")
	}
	s := &sender{ctx: ctx, src: src, now: now, since: since, out: newWriter(w), links: map[ids.Inode]*link{}}
	head := &Head{Version: wholeVersion, Volume: src.Name, Snapshot: Snapshot{now.Name, now.Time}, Settings: src.Settings}
	if s.out.whole = since == nil; since != nil {
		head.Version, head.Since = version, &Snapshot{since.Name, since.Time}
	}
	err := s.possible()
	if err == nil {
		err = s.out.note(note{Head: head})
	}
	if err == nil {
		err = s.all()
	}
	if err == nil {
		err = s.out.end()
	}
	return err
}

// link is the first name of a file that has several, and how many are still to come.
type link struct {
	path string
	left uint32
}

// sender goes over a volume as it is in two snapshots: then, in since, and now. Without since
// nothing was there then.
type sender struct {
	ctx   context.Context
	src   Source
	now   meta.Snapshot
	since *meta.Snapshot
	out   *writer

	changed []ids.Inode // sorted: only these can differ, and those from next on
	next    ids.Inode
	links   map[ids.Inode]*link

	affected map[ids.Inode]bool // see findAffected; nil: every directory is visited
	removed  func(*meta.Attr)   // if set, leave calls it for each name of a file that is gone
}

// look calls f with the volume as it was then and as it is now. A call that a read has failed in may be repeated, so it
// must not have changed what the next depends on.
func (s *sender) look(f func(then, now meta.View) error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return s.src.Look(func(v meta.View) error {
		then, now := v, v
		if s.now.ID != 0 { // else the present, of a source that does not change
			now = v.At(s.now)
		}
		if s.since != nil {
			then = v.At(*s.since)
		}
		for _, v := range []meta.View{then, now} { // one that was deleted has nothing: it must not be taken for empty
			if _, err := v.Stat(); err != nil {
				return err
			}
		}
		return f(then, now)
	})
}

// possible finds what may differ, and refuses what a receiver would have to give up halfway.
func (s *sender) possible() error {
	root := s.src.Volume.Root()
	err := s.look(func(_, now meta.View) error {
		mark, err := markIn(now, root)
		if err != nil || mark == "" {
			return err
		}
		return errs.E(errs.Invalid, "", "", "the volume is not complete in snapshot %s: it contains %s, so it was being received or restored", s.now.Name, mark).
			WithRemedy("use another snapshot, or repeat the unum volume receive or restore and take a new snapshot")
	})
	if err != nil || s.since == nil {
		return err
	}
	if err := s.compared(); err != nil || s.since.ID < s.now.ID {
		return err
	}
	// The way back is gone in this very volume, in which others may stand. Only the walk finds them, and a
	// receiver acts on each step as it comes: so it is tried first. To hold the steps back would take memory without bound.
	trial := *s
	trial.out = newWriter(io.Discard)
	return trial.leave(root, nil)
}

// inTheWay is an error if another volume stands at a name, on the way back to a snapshot that lacks its
// directory, or has something else by that name.
func (s *sender) inTheWay(now meta.View, dir ids.Inode, name, path string, there bool) error {
	if s.since.ID < s.now.ID {
		return nil
	}
	if there {
		if a, is, err := named(now, dir, name); err != nil || !is || a.Volume != 0 {
			return err
		}
	}
	return errs.E(errs.Busy, "", strconv.Quote(join(path, name)), "another volume is mounted there, and snapshot %s does not contain its mount point", s.now.Name).
		WithRemedy("move or delete that volume: unum volume list")
}

// all goes over the whole volume.
func (s *sender) all() error {
	root := s.src.Volume.Root()
	top := entry{Dirent: meta.Dirent{Ino: root, Mode: unix.S_IFDIR}, placed: true}
	if err := s.look(func(then, now meta.View) (err error) {
		if top.now, err = now.GetAttr(root); err != nil {
			return err
		}
		f, err := describe(now, &top.now, "")
		if err != nil {
			return err
		}
		if s.out.top = headers(f, 0, false); s.since == nil {
			return nil
		}
		return top.was(then)
	}); err != nil {
		return err
	}
	if s.since != nil {
		if err := s.findAffected(); err != nil {
			return err
		}
		if err := s.leave(root, nil); err != nil {
			return err
		}
	}
	return s.arrive(&top, nil)
}

// compared finds what may differ.
func (s *sender) compared() error {
	return s.src.Look(func(v meta.View) (err error) {
		s.changed, s.next, err = v.Changed(*s.since, s.now)
		return err
	})
}

// touched reports whether an inode may differ between then and now.
func (s *sender) touched(ino ids.Inode) bool {
	if s.since == nil || ino >= s.next {
		return true
	}
	_, is := slices.BinarySearch(s.changed, ino)
	return is
}

func join(dir, name string) string {
	if dir == "" {
		return name
	}
	return dir + "/" + name
}

// leads reports whether a name leads to an inode.
func leads(v meta.View, dir ids.Inode, name string, to ids.Inode) (bool, error) {
	a, _, err := named(v, dir, name)
	return a.Ino == to, err
}

// attr returns the attributes of an inode, if it is there.
func attr(v meta.View, ino ids.Inode) (a meta.Attr, there bool, err error) {
	a, err = v.GetAttr(ino)
	if errs.Has(err, errs.NotFound) {
		return a, false, nil
	}
	return a, err == nil, err
}

// leave says which names are no more what they were, below a directory of then. What is deepest comes
// first: so all paths are still as they were then when it is their turn.
func (s *sender) leave(dir ids.Inode, path walkPath) error {
	if err := s.checkNesting(path); err != nil {
		return err
	}
	type name struct {
		meta.Dirent
		act act
	}
	for after, more := "", !s.skips(dir); more; {
		var names []name
		var gone []meta.Attr
		from := after
		err := s.look(func(then, now meta.View) error {
			names, gone = names[:0], gone[:0]
			ents, err := then.ReadDir(dir, from, pageNames)
			if err != nil {
				return err
			}
			if more = len(ents) == pageNames; more {
				after = ents[len(ents)-1].Name
			}
			whole, there := !s.touched(dir), true
			if !whole {
				if _, there, err = attr(now, dir); err != nil {
					return err
				}
			}
			for _, e := range ents {
				n := name{Dirent: e}
				if whole && s.unchanged(e) {
					continue
				}
				was, err := then.GetAttr(e.Ino)
				if err != nil {
					return err
				}
				if was.Volume != 0 { // another one stands there
					if err := s.inTheWay(now, dir, e.Name, string(path), there); err != nil {
						return err
					}
					continue
				}
				is, lives, err := attr(now, e.Ino)
				if err != nil {
					return err
				}
				if !lives && s.removed != nil {
					gone = append(gone, was)
				}
				stays := whole
				if !whole && there && lives {
					if stays, err = leads(now, dir, e.Name, e.Ino); err != nil {
						return err
					}
				}
				switch {
				case stays && e.Mode != unix.S_IFDIR && is.Nlink > was.Nlink:
					n.act = actHold
				case stays:
				case lives:
					n.act = actTake
				case there: // else it goes with the directory
					n.act = actRemove
				}
				if n.act != 0 || e.Mode == unix.S_IFDIR {
					names = append(names, n)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		for i := range gone {
			s.removed(&gone[i])
		}
		for _, n := range names {
			p := path.child(n.Name)
			if n.Mode == unix.S_IFDIR {
				if err := s.leave(n.Ino, p); err != nil {
					return err
				}
			}
			if n.act == 0 {
				continue
			}
			st := step{Act: n.act, Path: string(p)}
			if n.act != actRemove {
				st.Number = uint64(n.Ino)
			}
			if err := s.out.step(st); err != nil {
				return err
			}
		}
	}
	return nil
}

// entry is a name of now.
type entry struct {
	meta.Dirent
	now    meta.Attr
	then   *meta.Attr // nil: the file is new
	placed bool       // the name led to it then too
}

// was fills in what the file was then.
func (e *entry) was(then meta.View) error {
	a, there, err := attr(then, e.Ino)
	if there {
		e.then = &a
	}
	return err
}

// emit writes what is new or different about one name.
func (s *sender) emit(e *entry, path string) error {
	if e.then != nil && !e.placed {
		if err := s.out.step(step{Act: actPut, Path: path, Number: uint64(e.Ino)}); err != nil {
			return err
		}
	}
	var err error
	switch {
	case e.then == nil:
		err = s.create(e, path)
	case e.then.Version != e.now.Version || path == "": // receiving changes the root's time
		err = s.change(e, path)
	}
	if errors.As(err, new(unread)) {
		failed := &errs.Error{Op: "read", Subject: strconv.Quote(path), Class: errs.ClassOf(err), Err: err}
		if failed.Class == errs.IO || failed.Class == errs.Corrupt {
			failed.Remedy = "sudo unum fsck, which lists all files whose content is lost; remove or replace them, and send a new snapshot"
		}
		return failed
	}
	return err
}

// arrive says what a name leads to, and all below it. What is above comes first: so all paths
// are as they are now.
func (s *sender) arrive(e *entry, path walkPath) error {
	if omit, err := s.omits(e, path); omit || err != nil {
		return err
	}
	if err := s.emit(e, string(path)); err != nil || e.Mode != unix.S_IFDIR || s.skips(e.Ino) {
		return err
	}
	for after, more := "", true; more; {
		var names []entry
		from := after
		err := s.look(func(then, now meta.View) error {
			names = names[:0]
			ents, err := now.ReadDir(e.Ino, from, pageNames)
			if err != nil {
				return err
			}
			if more = len(ents) == pageNames; more {
				after = ents[len(ents)-1].Name
			}
			whole := e.then != nil && e.then.Version == e.now.Version
			for _, d := range ents {
				n := entry{Dirent: d, placed: whole}
				if whole && s.unchanged(d) {
					continue
				}
				if n.now, err = now.GetAttr(d.Ino); err != nil {
					return err
				}
				if n.now.Volume != 0 { // another one stands there
					continue
				}
				if s.since != nil {
					if err := n.was(then); err != nil {
						return err
					}
				}
				if e.then != nil && n.then != nil && !whole {
					if n.placed, err = leads(then, e.Ino, d.Name, d.Ino); err != nil {
						return err
					}
				}
				names = append(names, n)
			}
			return nil
		})
		if err != nil {
			return err
		}
		for i := range names {
			if err := s.arrive(&names[i], path.child(names[i].Name)); err != nil {
				return err
			}
		}
	}
	return nil
}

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
	var f *File
	begin := cursor{s: s, ino: e.Ino} // what most files need, in the same look
	if err := s.look(func(_, now meta.View) (err error) {
		if f, err = describe(now, &e.now, path); err == nil && f.Size > 0 {
			err = begin.read(now, 0)
		}
		return err
	}); err != nil {
		return err
	}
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

// cursor goes over the extents of a file.
type cursor struct {
	s    *sender
	then bool
	ino  ids.Inode
	page []meta.Extent
	end  bool // there are no more pages
}

// at returns the first extent that reaches beyond off, which is never less than before; nil: there
// is none.
func (c *cursor) at(off uint64) (*meta.Extent, error) {
	for {
		for len(c.page) > 0 && c.page[0].End() <= off {
			c.page = c.page[1:]
		}
		if len(c.page) > 0 {
			return &c.page[0], nil
		}
		if c.end {
			return nil, nil
		}
		if err := c.s.look(func(then, now meta.View) error {
			if c.then {
				return c.read(then, off)
			}
			return c.read(now, off)
		}); err != nil {
			return nil, err
		}
	}
}

// read reads the next page.
func (c *cursor) read(v meta.View, off uint64) error {
	page, more, err := v.Extents(c.ino, off, pageExtents, pageData)
	c.page, c.end = page, !more
	return err
}

// parts returns where the file has data from here on, up to most ranges. The last one ends where the file does, and
// may be empty. The others are rounded outwards to whole units, because GNU tar reads each from a new one.
func (c cursor) parts(size uint64, most int) ([]part, error) {
	for hole := uint64(0); ; hole = max(leastHole, 2*hole) {
		var ps []part
		c := c // from the first extent each time
		for off := uint64(0); len(ps) < most; {
			e, err := c.at(off)
			if err != nil {
				return nil, err
			}
			if e == nil || off >= size || e.Off >= size {
				if len(ps) == 0 || off < size {
					ps = append(ps, part{size, 0})
				}
				return ps, nil
			}
			from := max(off, e.Off&^(unit-1))
			off = min(e.End()+-e.End()%unit, size)
			if n := len(ps); n > 0 && from-(ps[n-1].off+ps[n-1].len) <= hole {
				ps[n-1].len = off - ps[n-1].off
			} else {
				ps = append(ps, part{from, off - from})
			}
		}
	}
}

// zeros is what is written for holes that are too small.
var zeros [64 << 10]byte

// copyTo writes a range of a file as it is.
func (c *cursor) copyTo(w io.Writer, off, end uint64) error {
	for off < end {
		e, err := c.at(off)
		if err != nil {
			return err
		}
		if e == nil || e.Off > off {
			to := end
			if e != nil {
				to = min(to, e.Off)
			}
			for off < to {
				n, err := w.Write(zeros[:min(uint64(len(zeros)), to-off)])
				if err != nil {
					return err
				}
				off += uint64(n)
			}
			continue
		}
		to := min(end, e.End())
		if err := c.content(e, off, to, func(b []byte) error { _, err := w.Write(b); return err }); err != nil {
			return err
		}
		off = to
	}
	return nil
}

// unread is the error of a file's content that is not to be had, until the file's name is added to it.
type unread struct{ error }

func (u unread) Unwrap() error { return u.error }

// content calls f with the bytes of a range within an extent of the cursor's file.
func (c cursor) content(e *meta.Extent, off, end uint64, f func(b []byte) error) error {
	s, p := c.s, e.Part(off, end)
	if p.Block == nil {
		return f(p.Data)
	}
	b, done, err := s.src.Blocks.Borrow(s.ctx, *p.Block, true)
	if err != nil { // the reader of a backup may pause for long, while compaction moves the bytes
		c.page, c.end = nil, false
		now, lerr := c.at(off)
		if lerr != nil {
			return lerr
		}
		if now == nil || now.Block == nil || *now.Block == *p.Block || now.Off > off || now.End() < end {
			return unread{err}
		}
		return c.content(now, off, end, f)
	}
	defer done()
	if uint64(p.From)+uint64(p.Len) > uint64(len(b)) {
		return unread{errs.E(errs.Corrupt, "", "", "block %x has %d bytes, but the metadata refers to %d", p.Block[:4], len(b), uint64(p.From)+uint64(p.Len))}
	}
	return f(b[p.From:][:p.Len])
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
	was, is := cursor{s: s, ino: then, then: true}, cursor{s: s, ino: now}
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
	case differs && !kept:
		return s.whole(f, cursor{s: s, ino: e.Ino})
	}
	if err := s.out.step(step{Act: actChange, File: f}); err != nil || !differs {
		return err
	}
	_, err := s.differ(e.Ino, e.Ino, f.Size, func(off, end uint64, _, x *meta.Extent) error {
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
