package archive

import (
	"bytes"
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Differ returns the path of something that differs between two snapshots, as far as a backup can have it; or
// that nothing does. Which inode a file has does not count, nor do times of directories: they change with
// what is in them.
func Differ(ctx context.Context, src Source, then, now meta.Snapshot) (path string, differs bool, err error) {
	c := comparer{sender: sender{ctx: ctx, src: src, now: now, since: &then}, twins: map[ids.Inode]ids.Inode{}}
	if err = c.compared(); err == nil {
		err = c.pair(src.Volume.Root(), src.Volume.Root(), "")
	}
	if errors.Is(err, errFound) {
		return c.found, true, nil
	}
	return "", false, err
}

// errFound ends the search for a difference.
var errFound = errors.New("difference found")

// comparer looks for a difference.
type comparer struct {
	sender
	found string
	twins map[ids.Inode]ids.Inode // by the inode then, that of now: of files with several names
}

func (c *comparer) differs(path string) error {
	c.found = path
	return errFound
}

// pair compares what had a path with what has it now, and all below.
func (c *comparer) pair(then, now ids.Inode, path string) error {
	if then != now || c.touched(now) {
		var old, f *File
		var links [2]uint32
		if err := c.look(func(was, is meta.View) error {
			a, err := was.GetAttr(then)
			if err != nil {
				return err
			}
			b, err := is.GetAttr(now)
			if err != nil {
				return err
			}
			links = [2]uint32{a.Nlink, b.Nlink}
			if old, err = describe(was, &a, path); err != nil {
				return err
			}
			f, err = describe(is, &b, path)
			return err
		}); err != nil {
			return err
		}
		if !alike(old, f) {
			return c.differs(path)
		}
		if f.kind() != unix.S_IFDIR {
			if old.Mtime != f.Mtime || links[0] != links[1] {
				return c.differs(path)
			}
			if links[0] > 1 {
				if twin, ok := c.twins[then]; ok && twin != now {
					return c.differs(path)
				} else if ok {
					return nil
				}
				c.twins[then] = now
			}
		}
		if f.kind() == unix.S_IFREG {
			was, is := cursor{s: &c.sender, ino: then, then: true}, cursor{s: &c.sender, ino: now}
			if _, err := c.differ(then, now, f.Size, func(off, end uint64, a, b *meta.Extent) error {
				switch { // a hole equals zeros, which a backup may have in its place
				case b == nil:
					return c.zero(was, off, end, path)
				case a == nil:
					return c.zero(is, off, end, path)
				}
				return was.content(a, off, end, func(old []byte) error { // the same bytes may lie in other blocks
					return is.content(b, off, end, func(data []byte) error { return c.unless(bytes.Equal(old, data), path) })
				})
			}); err != nil {
				return err
			}
		}
		if f.kind() != unix.S_IFDIR {
			return nil
		}
	}
	return c.below(then, now, path)
}

func (c *comparer) unless(same bool, path string) error {
	if same {
		return nil
	}
	return c.differs(path)
}

// zero compares a range of a file with a hole.
func (c *comparer) zero(file cursor, off, end uint64, path string) error {
	for off < end {
		e, err := file.at(off)
		if err != nil || e == nil || e.Off >= end {
			return err
		}
		if err := file.content(e, max(off, e.Off), min(end, e.End()), func(b []byte) error {
			return c.unless(len(bytes.TrimLeft(b, "\x00")) == 0, path)
		}); err != nil {
			return err
		}
		off = e.End()
	}
	return nil
}

// below compares two directories, name by name.
func (c *comparer) below(then, now ids.Inode, path string) error {
	type both struct {
		name      string
		then, now ids.Inode
	}
	whole := then == now && !c.touched(now) // the names are the same
	for after, more := "", true; more; {
		var pairs []both
		from := after
		if err := c.look(func(was, is meta.View) error {
			pairs = pairs[:0]
			ents, err := is.ReadDir(now, from, pageNames)
			if err != nil {
				return err
			}
			if more = len(ents) == pageNames; more {
				after = ents[len(ents)-1].Name
			}
			for _, e := range ents {
				if whole && (e.Mode != unix.S_IFDIR && !c.touched(e.Ino)) {
					continue
				}
				a, there, err := named(was, then, e.Name)
				if err != nil {
					return err
				}
				b, err := is.GetAttr(e.Ino)
				if err != nil {
					return err
				}
				switch {
				case b.Volume != 0: // another one stands there
				case !there || a.Volume != 0:
					return c.differs(join(path, e.Name))
				case a.Ino == e.Ino && e.Mode != unix.S_IFDIR && !c.touched(e.Ino):
				default:
					pairs = append(pairs, both{e.Name, a.Ino, e.Ino})
				}
			}
			return nil
		}); err != nil {
			return err
		}
		for _, p := range pairs {
			if err := c.pair(p.then, p.now, join(path, p.name)); err != nil {
				return err
			}
		}
	}
	for after, more := "", !whole; more; {
		from := after
		if err := c.look(func(was, is meta.View) error {
			ents, err := was.ReadDir(then, from, pageNames)
			if err != nil {
				return err
			}
			if more = len(ents) == pageNames; more {
				after = ents[len(ents)-1].Name
			}
			for _, e := range ents {
				b, there, err := named(is, now, e.Name)
				if err != nil {
					return err
				}
				if there && b.Volume == 0 {
					continue
				}
				if a, err := was.GetAttr(e.Ino); err != nil {
					return err
				} else if a.Volume == 0 {
					return c.differs(join(path, e.Name))
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// named returns the attributes of what a name leads to, if there is such a name.
func named(v meta.View, dir ids.Inode, name string) (a meta.Attr, there bool, err error) {
	a, err = v.Lookup(dir, name)
	if errs.Has(err, errs.NotFound) {
		return a, false, nil
	}
	return a, err == nil, err
}
