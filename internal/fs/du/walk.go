package du

import (
	"cmp"
	"context"
	"maps"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/walk"
)

// Whole is the Depth at which every directory is told.
const Whole = math.MaxInt

// Sum is what some files take.
type Sum struct {
	Files uint64 // directories and all else included
	Bytes uint64 // that were written: holes take nothing
	Disk  uint64 // what the content takes on all disks together, with its copies
	// Compressed says that some of it is in a volume that is compressed: it takes Disk at most.
	Compressed bool
}

func (s *Sum) add(o Sum) {
	s.Files, s.Bytes, s.Disk = s.Files+o.Files, s.Bytes+o.Bytes, s.Disk+o.Disk
	s.Compressed = s.Compressed || o.Compressed
}

// Entry is a file or a directory with all below it.
type Entry struct {
	Path string // below what was asked for; empty: that itself
	Sum
	Problem error // why it could not be counted; class Permission for most
}

// Walk counts for one who asks. Its fields are set before, and it is used by one goroutine.
type Walk struct {
	// Look calls f with a volume's metadata as it is at one moment. If that view fails, it may call f again with another.
	Look func(v ids.Volume, f func(meta.View) error) error
	// Overhead returns the bytes on all disks for each byte of a volume.
	Overhead func(ids.Volume) float64
	// Compressed says whether a volume is; nil: none is.
	Compressed func(ids.Volume) bool

	User meta.User

	Depth int  // directories are told so deep below what is asked for; 0: only that
	All   bool // files are told, too
	One   bool // other volumes that stand below are not counted

	Tell func(Entry) error // its error ends the walk

	seen map[ids.Inode]int // those with several names, and how many such came before
}

// Run counts what is at a path below the root of all, and tells it after all that is below.
// Errors: NotFound, NotDir, Permission for the way there.
func (w *Walk) Run(ctx context.Context, where string) error {
	if w.seen == nil {
		w.seen = map[ids.Inode]int{}
	}
	names := strings.FieldsFunc(path.Clean("/"+where), func(r rune) bool { return r == '/' })
	c := &count{Walk: w}
	if err := c.volume(ctx, walk.Start{Way: names}); err != nil {
		return err
	}
	return c.leave(0)
}

// count is one call of Run.
type count struct {
	*Walk
	open []Entry // the directories that are being counted, by depth
	told int
}

func (c *count) tell(e Entry) error {
	c.told++
	return c.Tell(e)
}

// checkpoint returns a function that undoes all counting since this call. It reports false if an entry was told.
func (c *count) checkpoint() (undo func() bool) {
	open, seen, told := slices.Clone(c.open), len(c.seen), c.told
	return func() bool {
		if c.told != told {
			return false
		}
		c.open = slices.Clone(open)
		maps.DeleteFunc(c.seen, func(_ ids.Inode, before int) bool { return before >= seen })
		return true
	}
}

// volume counts the files of one volume, and the volumes that are mounted in it.
func (c *count) volume(ctx context.Context, from walk.Start) error {
	overhead, compressed := c.Overhead(from.Volume), c.Compressed != nil && c.Compressed(from.Volume)
	var stopped error // not by the view, so Look must not try another
	w := &walk.Walk{User: c.User, From: from, MaxDepth: math.MaxUint32, Attrs: true, ByName: true}
	w.Visit = func(f walk.File) error {
		var own Sum
		if a := f.Attr; c.isNew(&f) {
			own = Sum{1, a.Alloc, uint64(float64(a.Alloc) * overhead), compressed && a.Alloc > 0}
		}
		stopped = c.visit(&f, own)
		return stopped
	}
	w.Mount = func(next walk.Start) error {
		if stopped = c.leave(next.Depth); stopped == nil && (!c.One || next.Depth == 0) {
			stopped = c.volume(ctx, next)
		}
		return stopped
	}
	undo, exact := c.checkpoint(), true
	err := c.Look(from.Volume, func(view meta.View) error {
		switch unchanged, err := w.Unchanged(ctx, view); {
		case err != nil:
			return err
		case unchanged:
		case undo():
			w.At = walk.Position{}
		default:
			exact = false
		}
		if err := w.Run(ctx, view); stopped == nil {
			return err
		}
		return nil
	})
	if err != nil && from.Depth > 0 && len(w.At.Dirs) == 0 && ctx.Err() == nil { // it was just deleted, or is down
		return c.tell(Entry{Path: from.Path, Problem: err})
	}
	if err == nil && stopped == nil && !exact {
		return c.tell(Entry{Path: from.Path, Problem: walk.ErrChanged})
	}
	return cmp.Or(stopped, err)
}

// isNew reports whether a file has not been counted under another name.
func (c *count) isNew(f *walk.File) bool {
	if f.Attr.Nlink < 2 || f.IsDir() {
		return true
	}
	_, seen := c.seen[f.Attr.Ino]
	if !seen {
		c.seen[f.Attr.Ino] = len(c.seen)
	}
	return !seen
}

// visit adds a file, or begins a directory.
func (c *count) visit(f *walk.File, own Sum) error {
	switch err := c.leave(f.Depth); {
	case err != nil:
		return err
	case f.IsDir():
		c.open = append(c.open, Entry{f.Path(), own, f.Problem})
		return nil
	case f.Depth == 0:
		return c.tell(Entry{Sum: own})
	}
	if c.open[f.Depth-1].add(own); c.All && int(f.Depth) <= c.Depth && own.Files > 0 {
		return c.tell(Entry{Path: f.Path(), Sum: own})
	}
	return nil
}

// leave finishes the open directories from a depth on.
func (c *count) leave(depth uint32) error {
	for d := len(c.open) - 1; d >= int(depth); d-- {
		e := c.open[d]
		if c.open = c.open[:d]; d > 0 {
			c.open[d-1].add(e.Sum)
		}
		if e.Problem == nil && d > c.Depth {
			continue
		}
		if err := c.tell(e); err != nil {
			return err
		}
	}
	return nil
}
