package archive

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"io"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Unexplained returns a path at which the snapshot now is not what a backup, given by its outline, has made of the
// snapshot since. Another program has then written during the receive. owners is the receiver's Target.Owners.
//
// For a full backup since is nil, and contents are not read: its files are out of reach until they have their final
// times, which any write changes. As in Differ, the times of directories do not count.
func Unexplained(ctx context.Context, src Source, since *meta.Snapshot, now meta.Snapshot, owners idmap.Way, outline io.Reader) (path string, found bool, err error) {
	c := &checker{comparer: comparer{sender: sender{ctx: ctx, src: src, now: now, since: since}}, owners: owners, seed: maphash.MakeSeed(),
		removed: map[uint64]bool{}, placed: map[uint64]bool{}, taken: map[uint64]ids.Inode{}, described: map[ids.Inode]bool{}, ignored: map[string]bool{}}
	if err = c.check(bufio.NewReader(outline)); errors.Is(err, errFound) {
		return c.found, true, nil
	}
	return "", false, err
}

// checker first confirms each entry of an outline, and then looks for changes that none has made.
type checker struct {
	comparer
	owners idmap.Way
	seed   maphash.Seed

	removed, placed map[uint64]bool      // by key: names of then and of now
	taken           map[uint64]ids.Inode // by the backup's number
	described       map[ids.Inode]bool
	arriving        bool            // paths are those of now
	ignored         map[string]bool // by path
	skipping        bool            // the last file is ignored

	file *contentCheck // the last regular file
}

// dentry is a name in a directory.
type dentry struct {
	dir  ids.Inode
	name string
}

// key takes less memory than the name, of which a full backup may have millions.
func (c *checker) key(d dentry) uint64 { return maphash.Comparable(c.seed, d) }

func (c *checker) check(outline io.Reader) error {
	if c.since != nil {
		if err := c.compared(); err != nil {
			return err
		}
	}
	for {
		frame, err := wire.ReadFrame(outline, wire.MaxFrame)
		if err == io.EOF {
			break
		}
		var e outlineEntry
		if err := cmp.Or(err, wire.Unmarshal(frame.Header, &e)); err != nil {
			return err
		}
		if err := c.confirm(&e); err != nil {
			return err
		}
	}
	if err := c.endFile(); err != nil {
		return err
	}
	return c.explain(meta.Dirent{Ino: c.src.Volume.Root(), Mode: unix.S_IFDIR}, "")
}

// resolve finds a path that must exist.
func (c *checker) resolve(v meta.View, path string) (d dentry, a meta.Attr, err error) {
	names, err := split(path)
	if err == nil {
		a, err = v.GetAttr(c.src.Volume.Root())
	}
	for i := 0; i < len(names) && err == nil; i++ {
		d = dentry{a.Ino, names[i]}
		a, err = v.Lookup(d.dir, d.name)
	}
	if errs.Has(err, errs.NotFound) || errs.Has(err, errs.NotDir) {
		err = c.differs(path)
	}
	return d, a, err
}

func (c *checker) confirm(e *outlineEntry) error {
	s := &e.Step
	if e.Ignore != "" {
		c.ignored[e.Ignore] = true
		return nil
	}
	if s.Act == actData || s.Act == actHole {
		if c.skipping {
			return nil
		}
		return c.file.piece(s)
	}
	if err := c.endFile(); err != nil {
		return err
	}
	if s.File != nil {
		s.Path = s.File.Path
	}
	c.arriving = c.arriving || s.File != nil || s.Act == actPut
	top, _, _ := strings.Cut(s.Path, "/")
	if c.skipping = c.arriving && c.ignored[top]; c.skipping {
		return nil
	}
	return c.look(func(then, now meta.View) error {
		v := then
		if c.arriving {
			v = now
		}
		d, a, err := c.resolve(v, s.Path)
		switch {
		case err != nil:
			return err
		case e.Link != "":
			_, first, err := c.resolve(now, e.Link)
			c.placed[c.key(d)] = true
			return cmp.Or(err, c.unless(a.Ino == first.Ino, s.Path))
		case s.File != nil:
			return c.confirmFile(then, now, d, &a, s)
		case s.Act == actPut:
			c.placed[c.key(d)] = true
			return c.unless(a.Ino == c.taken[s.Number], s.Path)
		case s.Act != actHold:
			c.removed[c.key(d)] = true
		}
		c.taken[s.Number] = a.Ino
		return nil
	})
}

func (c *checker) confirmFile(then, now meta.View, d dentry, a *meta.Attr, s *step) error {
	f, err := describe(now, a, s.Path)
	if err != nil {
		return err
	}
	slices.SortFunc(s.File.Xattrs, func(a, b Xattr) int { return cmp.Compare(a.Name, b.Name) })
	if !sameAttributes(f.local(c.owners), s.File.local(c.owners)) || c.described[a.Ino] && f.kind() != unix.S_IFDIR {
		return c.differs(s.Path)
	}
	_, old, err := c.before(then, a.Ino)
	if err != nil {
		return err
	}
	if c.described[a.Ino] = true; !old {
		c.placed[c.key(d)] = true
	}
	if c.since != nil && f.kind() == unix.S_IFREG {
		c.file = c.checkContent(a.Ino, f, old && s.Act == actChange)
	}
	return nil
}

func sameAttributes(a, b *File) bool {
	return alike(a, b) && (a.kind() == unix.S_IFDIR || a.Mtime == b.Mtime)
}

// before is attr for the earlier snapshot, if there is one.
func (c *checker) before(then meta.View, ino ids.Inode) (meta.Attr, bool, error) {
	if c.since == nil {
		return meta.Attr{}, false, nil
	}
	return attr(then, ino)
}

func (c *checker) endFile() error {
	f := c.file
	if c.file = nil; f == nil {
		return nil
	}
	return f.untouched(f.Size)
}

// explain looks for a change of a file, or below a directory, that the outline does not have.
func (c *checker) explain(e meta.Dirent, path string) error {
	touched, old := c.touched(e.Ino), false
	if touched {
		if err := c.look(func(then, now meta.View) error {
			was, there, err := c.before(then, e.Ino)
			if old = there; err != nil || c.described[e.Ino] {
				return err
			}
			if !old {
				return c.differs(path)
			}
			return c.confirmSame(then, now, &was, path)
		}); err != nil {
			return err
		}
	}
	if err := c.endFile(); err != nil || e.Mode != unix.S_IFDIR {
		return err
	}
	// kept reports whether a name has its file in the other snapshot too, as the outline wants.
	kept := func(other meta.View, x meta.Dirent) (bool, error) {
		if !old || c.removed[c.key(dentry{e.Ino, x.Name})] {
			return false, nil
		}
		return leads(other, e.Ino, x.Name, x.Ino)
	}
	judge := func(excused map[uint64]bool) func(meta.View, meta.Dirent) error {
		return func(other meta.View, x meta.Dirent) error {
			if !touched || excused[c.key(dentry{e.Ino, x.Name})] || c.ignored[join(path, x.Name)] {
				return nil
			}
			ok, err := kept(other, x)
			return cmp.Or(err, c.unless(ok, join(path, x.Name)))
		}
	}
	if old {
		if err := c.list(e.Ino, true, judge(c.removed), func(meta.Dirent) error { return nil }); err != nil {
			return err
		}
	}
	return c.list(e.Ino, false, judge(c.placed), func(x meta.Dirent) error {
		if below := join(path, x.Name); !c.ignored[below] {
			return c.explain(x, below)
		}
		return nil
	})
}

// confirmSame checks a file that the outline does not describe, for example a renamed one.
func (c *checker) confirmSame(then, now meta.View, was *meta.Attr, path string) error {
	is, err := now.GetAttr(was.Ino)
	if err != nil {
		return err
	}
	a, err := describe(then, was, path)
	if err != nil {
		return err
	}
	b, err := describe(now, &is, path)
	if err != nil {
		return err
	}
	c.file = c.checkContent(is.Ino, b, true)
	return c.unless(sameAttributes(a, b), path)
}

// list passes each name in a directory of one snapshot to judge, with the other snapshot, and later to visit.
// It omits mount points.
func (c *checker) list(dir ids.Inode, earlier bool, judge func(other meta.View, e meta.Dirent) error, visit func(meta.Dirent) error) error {
	for after, more := "", true; more; {
		var names []meta.Dirent
		from := after
		if err := c.look(func(other, v meta.View) error {
			if names = nil; earlier {
				other, v = v, other
			}
			page, err := v.ReadDir(dir, from, pageNames)
			more = len(page) == pageNames
			for _, e := range page {
				var a meta.Attr
				if after = e.Name; err == nil && e.Mode == unix.S_IFDIR {
					a, err = v.GetAttr(e.Ino)
				}
				if err == nil && a.Volume == 0 {
					names, err = append(names, e), judge(other, e)
				}
			}
			return err
		}); err != nil {
			return err
		}
		for _, e := range names {
			if err := visit(e); err != nil {
				return err
			}
		}
	}
	return nil
}
