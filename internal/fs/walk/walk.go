package walk

import (
	"cmp"
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// MaxNesting bounds the depth of a walk, because it recurses. Deeper directories are reported as unreadable.
	MaxNesting = 4096
	// attrBatch is how many files' attributes are read together, in the order of their inode numbers.
	attrBatch = 4096
)

// Start is where a walk enters a volume.
type Start struct {
	Volume ids.Volume `cbor:"1,keyasint"`
	Way    []string   `cbor:"2,keyasint,omitempty"` // the names from the volume's root to the first file
	Name   string     `cbor:"3,keyasint,omitempty"` // the name of that file
	Path   string     `cbor:"4,keyasint,omitempty"` // its path below the starting point of the whole walk
	Depth  uint32     `cbor:"5,keyasint,omitempty"`
}

// Position says how far a walk has come. The zero value is its beginning.
type Position struct {
	Dirs  []Entry `cbor:"1,keyasint,omitempty"` // from the first file down to the directory that was visited last
	After string  `cbor:"2,keyasint,omitempty"` // the last file that was visited in that directory
	Leaf  bool    `cbor:"3,keyasint,omitempty"` // the walk does not enter the last of Dirs

	Visits uint64 `cbor:"4,keyasint,omitempty"` // calls of Visit and Mount so far
	Digest uint64 `cbor:"5,keyasint,omitempty"` // of their files, in order
}

// Entry is a name in a directory.
type Entry struct {
	Name string    `cbor:"1,keyasint,omitempty"`
	Ino  ids.Inode `cbor:"2,keyasint"`
}

// File is a visited file or directory.
type File struct {
	Name    string
	Depth   uint32
	Attr    *meta.Attr // valid during the visit; nil without Walk.Attrs, except for directories and the first file
	Problem error      // why a directory is not entered: class Permission or Loop

	dir, last string // of its path
}

// Path returns the path below the starting point of the whole walk.
func (f *File) Path() string {
	if f.dir == "" {
		return f.last
	}
	return f.dir + "/" + f.last
}

// IsDir reports whether the file is a directory.
func (f *File) IsDir() bool { return f.Attr != nil && isDir(f.Attr.Mode) }

func isDir(mode uint32) bool { return mode&syscall.S_IFMT == syscall.S_IFDIR }

// Walk is a walk in one volume.
type Walk struct {
	User     meta.User
	From     Start
	MaxDepth uint32 // directories at this depth are not entered
	Attrs    bool   // read the attributes of all visited files
	ByName   bool   // visit subdirectories by name instead of by inode number, which is faster

	// Wants, if set, selects among the entries that are not directories. The mode has only the file type.
	Wants func(name []byte, mode, depth uint32) bool
	// Visit and Mount end the walk with their errors. Mount is told where the walk would continue in another volume.
	Visit func(File) error
	Mount func(Start) error

	// At already includes a visit during the call of Visit or Mount.
	At Position
}

// Run continues from w.At to the end. It fails with NotFound, NotDir or Permission if the user cannot reach the first
// file, or no longer reaches w.At.
func (w *Walk) Run(ctx context.Context, view meta.View) (err error) {
	resumes := len(w.At.Dirs) > 0
	if w.isLeaf(0) {
		return nil
	}
	r := &reader{Walk: w, view: view}
	a, rest, err := r.first()
	switch {
	case err != nil:
		return err
	case resumes && w.At.Dirs[0].Ino != a.Ino:
		return errs.E(errs.NotFound, "", "", "the directory was replaced meanwhile")
	case a.Volume != 0:
		next := w.From
		next.Volume, next.Way = a.Volume, rest
		w.reach(0, Entry{Ino: a.Ino}, true)
		return w.Mount(next)
	}
	if r.attrs, err = view.Attrs(); err != nil {
		return err
	}
	defer r.attrs.Close() // reads have returned its errors
	if r.entries, err = view.Entries(); err != nil {
		return err
	}
	defer r.entries.Close()
	return r.visit(ctx, File{Name: w.From.Name, Depth: w.From.Depth, Attr: &a, last: w.From.Path}, false, resumes)
}

// isLeaf reports whether w.At ends at a level below the first file, with something that the walk does not enter.
func (w *Walk) isLeaf(level int) bool { return w.At.Leaf && level == len(w.At.Dirs)-1 }

func (w *Walk) reach(level int, e Entry, leaf bool) {
	w.At.Dirs, w.At.After, w.At.Leaf = append(w.At.Dirs[:level], e), "", leaf
	w.At.count(w.From.Depth+uint32(level), e)
}

func (w *Walk) order(a, b Entry) int {
	if w.ByName {
		return cmp.Compare(a.Name, b.Name)
	}
	return cmp.Compare(a.Ino, b.Ino)
}

// reader is a walk on one view.
type reader struct {
	*Walk
	view    meta.View
	attrs   *meta.Attrs
	entries *meta.Entries

	// The files of all directories share these buffers.
	batch      []Entry
	batchAttrs []meta.Attr
	batchOrder []int
}

// first follows From.Way to its end, or to a mount point.
func (r *reader) first() (a meta.Attr, rest []string, err error) {
	a, err = r.view.GetAttr(r.From.Volume.Root())
	for rest = r.From.Way; len(rest) > 0 && err == nil && a.Volume == 0; rest = rest[1:] {
		if err = r.permits(&a, false, meta.MayExec); err == nil {
			a, err = r.view.Lookup(a.Ino, rest[0])
		}
	}
	return a, rest, err
}

// permits checks the user's access to a directory. bare says that it certainly has no ACL.
func (r *reader) permits(a *meta.Attr, bare bool, want uint32) (err error) {
	if !isDir(a.Mode) {
		return errs.NotDir.Err()
	}
	var acl []byte
	if !bare && !r.User.Owns(a) {
		if acl, err = r.view.GetXattr(a.Ino, meta.AccessList); err != nil && !errs.Has(err, errs.NoData) {
			return err
		}
	}
	if !r.User.Permits(a, acl, want) {
		return errs.Permission.Err()
	}
	return nil
}

// visit visits the first file or a directory, unless it resumes at or below it, and then what is below it.
func (r *reader) visit(ctx context.Context, f File, bare, resumes bool) error {
	enters := f.IsDir() && f.Depth < r.MaxDepth
	switch {
	case !enters:
	case f.Depth > MaxNesting:
		f.Problem = errs.E(errs.Loop, "", "", "directories are nested more than %d deep", MaxNesting)
	default:
		if f.Problem = r.permits(f.Attr, bare, meta.MayRead|meta.MayExec); f.Problem != nil && (resumes || !errs.Has(f.Problem, errs.Permission)) {
			return f.Problem
		}
	}
	level := int(f.Depth - r.From.Depth)
	if !resumes {
		r.reach(level, Entry{f.Name, f.Attr.Ino}, !enters || f.Problem != nil)
		if err := r.Visit(f); err != nil || r.At.Leaf {
			return err
		}
	}
	deeper := level+1 < len(r.At.Dirs) // it resumes in a subdirectory, so the files are done
	child := File{Depth: f.Depth + 1, dir: f.Path()}
	dirs, err := r.list(ctx, f.Attr.Ino, child, !deeper)
	if err != nil {
		return err
	}
	if deeper {
		last := r.At.Dirs[level+1]
		i, found := slices.BinarySearchFunc(dirs, last, r.order)
		if found && dirs[i].Ino == last.Ino && !r.isLeaf(level+1) {
			if err := r.subdir(ctx, dirs[i], child, true); err != nil {
				return err
			}
		}
		if dirs = dirs[i:]; found {
			dirs = dirs[1:]
		}
	}
	for _, d := range dirs {
		if err := r.subdir(ctx, d, child, false); err != nil {
			return err
		}
	}
	return nil
}

// subdir visits a subdirectory. f has its depth and its parent's path.
func (r *reader) subdir(ctx context.Context, d Entry, f File, resumes bool) error {
	a, bare, err := r.attrs.Get(d.Ino)
	if err != nil {
		return err
	}
	if f.Name, f.last, f.Attr = d.Name, d.Name, &a; a.Volume == 0 {
		return r.visit(ctx, f, bare, resumes)
	}
	r.reach(int(f.Depth-r.From.Depth), d, true)
	return r.Mount(Start{Volume: a.Volume, Name: d.Name, Path: f.Path(), Depth: f.Depth})
}

// list returns the subdirectories of a directory in order. With files, it visits the others that come after At.After.
// child has their depth and the directory's path.
func (r *reader) list(ctx context.Context, dir ids.Inode, child File, files bool) (dirs []Entry, _ error) {
	batch := r.batch[:0]
	seen, after := 0, r.At.After
	err := r.entries.Each(dir, func(name []byte, ino ids.Inode, mode uint32) (err error) {
		if seen++; seen%attrBatch == 1 && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		switch {
		case isDir(mode):
			dirs = append(dirs, Entry{string(name), ino})
		case !files || string(name) <= after || r.Wants != nil && !r.Wants(name, mode, child.Depth):
		default:
			if batch = append(batch, Entry{string(name), ino}); len(batch) == attrBatch {
				batch, err = batch[:0], r.visitFiles(batch, child)
			}
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(dirs, r.order)
	r.batch = batch
	return dirs, r.visitFiles(batch, child)
}

func (r *reader) visitFiles(files []Entry, f File) (err error) {
	if r.Attrs && len(r.batchAttrs) < len(files) {
		r.batchAttrs, r.batchOrder = make([]meta.Attr, cap(files)), make([]int, cap(files))
	}
	attrs := r.batchAttrs
	if r.Attrs {
		order := r.batchOrder[:len(files)]
		for i := range order {
			order[i] = i
		}
		slices.SortFunc(order, func(a, b int) int { return cmp.Compare(files[a].Ino, files[b].Ino) })
		for _, i := range order {
			if attrs[i], _, err = r.attrs.Get(files[i].Ino); err != nil {
				return err
			}
		}
	}
	for i, e := range files {
		r.At.count(f.Depth, e)
		if f.Name, f.last, r.At.After = e.Name, e.Name, e.Name; r.Attrs {
			f.Attr = &attrs[i]
		}
		if err := r.Visit(f); err != nil {
			return err
		}
	}
	return nil
}
