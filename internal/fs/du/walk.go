package du

import (
	"cmp"
	"context"
	"math"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// deepest is how many directories are gone into, one in the other. More are told as one that cannot be
// read: the stack has an end.
const deepest = 4096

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
	// Look calls f with a volume's metadata as it is at one moment.
	Look func(v ids.Volume, f func(meta.View) error) error
	// Overhead returns the bytes on all disks for each byte of a volume.
	Overhead func(ids.Volume) float64
	// Compressed says whether a volume is; nil: none is.
	Compressed func(ids.Volume) bool

	UID    uint32
	Also   []uint32 // the user's other numbers
	Groups []uint32

	Depth int  // directories are told so deep below what is asked for; 0: only that
	All   bool // files are told, too
	One   bool // other volumes that stand below are not counted

	Tell func(Entry) error // its error ends the walk

	seen map[ids.Inode]bool // those with several names
}

// Run counts what is at a path below the root of all, and tells it after all that is below.
// Errors: NotFound, NotDir, Permission for the way there.
func (w *Walk) Run(ctx context.Context, where string) error {
	if w.seen == nil {
		w.seen = map[ids.Inode]bool{}
	}
	names := strings.FieldsFunc(path.Clean("/"+where), func(r rune) bool { return r == '/' })
	return w.reach(ctx, 0, names)
}

// reach goes on with the way from the root of a volume.
func (w *Walk) reach(ctx context.Context, v ids.Volume, names []string) error {
	return w.in(v, func(d *reader) error {
		a, err := d.view.GetAttr(v.Root())
		for i, name := range names {
			if err == nil {
				err = d.permits(&a, 1)
			}
			if err == nil {
				a, err = d.view.Lookup(a.Ino, name)
			}
			if err != nil {
				return err
			}
			if a.Volume != 0 {
				return w.reach(ctx, a.Volume, names[i+1:])
			}
		}
		if err != nil {
			return err
		}
		if a.Mode&syscall.S_IFMT != syscall.S_IFDIR {
			return w.Tell(Entry{Sum: d.sum(&a)})
		}
		_, err = d.dir(ctx, &a, "", 0)
		return err
	})
}

// reader is a volume while it is counted.
type reader struct {
	*Walk
	view     meta.View
	attrs    *meta.Attrs
	overhead float64
	packed   bool
}

func (w *Walk) in(v ids.Volume, f func(*reader) error) error {
	return w.Look(v, func(view meta.View) error {
		attrs, err := view.Attrs()
		if err != nil {
			return err
		}
		defer attrs.Close() // its errors were seen when it was read
		return f(&reader{w, view, attrs, w.Overhead(v), w.Compressed != nil && w.Compressed(v)})
	})
}

// permits is nil if who asks may do all of want with a directory: 4 read its names, 1 go on.
func (d *reader) permits(a *meta.Attr, want uint32) error {
	if a.Mode&syscall.S_IFMT != syscall.S_IFDIR {
		return nil // that it is none is said by who looks into it
	}
	var list []byte
	if d.UID != 0 && d.UID != a.Uid { // else it does not matter
		var err error
		if list, err = d.view.GetXattr(a.Ino, meta.AccessList); err != nil && !errs.Has(err, errs.NoData) {
			return err
		}
	}
	if !a.PermitsAny(list, d.UID, d.Also, d.Groups, want) {
		return errs.Permission.Err()
	}
	return nil
}

// sum returns what an inode takes by itself, nothing if it was counted under another name.
func (d *reader) sum(a *meta.Attr) Sum {
	if a.Nlink > 1 && a.Mode&syscall.S_IFMT != syscall.S_IFDIR {
		if d.seen[a.Ino] {
			return Sum{}
		}
		d.seen[a.Ino] = true
	}
	return Sum{1, a.Alloc, uint64(float64(a.Alloc) * d.overhead), d.packed && a.Alloc > 0}
}

// dir counts a directory, and tells what of it is to be told.
func (d *reader) dir(ctx context.Context, a *meta.Attr, at string, depth int) (Sum, error) {
	sum := d.sum(a)
	problem := d.permits(a, 4|1)
	if depth > deepest {
		problem = errs.E(errs.Loop, "", "", "directories are nested more than %d deep", deepest)
	}
	if problem == nil {
		dirs, err := d.files(ctx, a.Ino, at, depth, &sum)
		if err != nil {
			return sum, err
		}
		for _, sub := range dirs {
			s, err := d.below(ctx, &sub.attr, path.Join(at, sub.name), depth+1)
			if err != nil {
				return sum, err
			}
			sum.add(s)
		}
	}
	if problem != nil || depth <= d.Depth {
		return sum, d.Tell(Entry{at, sum, problem})
	}
	return sum, nil
}

// below is dir for what is in another one, where another volume may stand.
func (d *reader) below(ctx context.Context, a *meta.Attr, at string, depth int) (sum Sum, err error) {
	if a.Volume == 0 {
		return d.dir(ctx, a, at, depth)
	}
	if d.One {
		return Sum{}, nil
	}
	told := false
	err = d.in(a.Volume, func(o *reader) error {
		root, err := o.view.GetAttr(a.Volume.Root())
		if err == nil {
			told = true
			sum, err = o.dir(ctx, &root, at, depth)
		}
		return err
	})
	if err != nil && !told && ctx.Err() == nil { // it was just deleted, or is not here yet
		return Sum{}, d.Tell(Entry{Path: at, Problem: err})
	}
	return sum, err
}

// subdir is a directory that is still to be counted.
type subdir struct {
	name string
	attr meta.Attr
}

// files adds what a directory has to sum, and returns the directories in it.
func (d *reader) files(ctx context.Context, dir ids.Inode, at string, depth int, sum *Sum) (dirs []subdir, err error) {
	for after := ""; ; {
		list, err := d.view.ReadDir(dir, after, meta.MaxListing)
		if err != nil {
			return nil, err
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		attrs, order := make([]meta.Attr, len(list)), make([]int, len(list))
		for i := range order {
			order[i] = i
		}
		slices.SortFunc(order, func(a, b int) int { return cmp.Compare(list[a].Ino, list[b].Ino) })
		for _, i := range order {
			if attrs[i], _, err = d.attrs.Get(list[i].Ino); err != nil {
				return nil, err
			}
		}
		for i, e := range list {
			after = e.Name
			if e.Mode&syscall.S_IFMT == syscall.S_IFDIR {
				dirs = append(dirs, subdir{e.Name, attrs[i]})
				continue
			}
			s := d.sum(&attrs[i])
			sum.add(s)
			if d.All && depth < d.Depth && s.Files > 0 {
				if err := d.Tell(Entry{path.Join(at, e.Name), s, nil}); err != nil {
					return nil, err
				}
			}
		}
		if len(list) < meta.MaxListing {
			return dirs, nil
		}
	}
}
