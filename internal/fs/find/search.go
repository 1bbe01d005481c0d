package find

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
	// maxNesting bounds the depth of a search, because it recurses. Deeper directories are reported as unreadable.
	maxNesting = 4096
	// attrBatch is how many files' attributes are read together, in the order of their inode numbers.
	attrBatch = 4096
)

// Start is where a search enters a volume.
type Start struct {
	Volume ids.Volume `cbor:"1,keyasint"`
	Way    []string   `cbor:"2,keyasint,omitempty"` // the names from the volume's root to the first file to test
	Name   string     `cbor:"3,keyasint,omitempty"` // the name by which that file is tested
	Path   string     `cbor:"4,keyasint,omitempty"` // its path below the starting point of the whole search
	Depth  uint32     `cbor:"5,keyasint,omitempty"`
}

// Match is a selected file. Only a query for details fills more than its path.
type Match struct {
	Path  string `cbor:"1,keyasint,omitempty"`
	Mode  uint32 `cbor:"2,keyasint,omitempty"`
	UID   uint32 `cbor:"3,keyasint,omitempty"`
	GID   uint32 `cbor:"4,keyasint,omitempty"`
	Size  uint64 `cbor:"5,keyasint,omitempty"`
	Mtime int64  `cbor:"6,keyasint,omitempty"`
}

// Sink receives what a search finds. An error ends the search.
type Sink interface {
	Match(Match) error
	// Volume reports another volume in which the search continues.
	Volume(Start) error
	// Unreadable reports a directory whose entries were not searched.
	Unreadable(path string, why error) error
}

// Run searches a local replica of from.Volume for a user. It fails with NotFound, NotDir or Permission if the user
// cannot reach the first file.
func Run(ctx context.Context, view meta.View, user meta.User, q Query, from Start, sink Sink) (err error) {
	s := &search{Query: q, view: view, user: user, sink: sink}
	for _, p := range q.Names {
		m, err := p.compile()
		if err != nil {
			return err
		}
		s.names = append(s.names, m)
	}
	if s.attrs, err = view.Attrs(); err != nil {
		return err
	}
	defer s.attrs.Close() // reads have returned its errors
	if s.entries, err = view.Entries(); err != nil {
		return err
	}
	defer s.entries.Close()
	a, err := view.GetAttr(from.Volume.Root())
	for i := 0; i < len(from.Way) && err == nil; i++ {
		if err = s.permits(&a, false, meta.MayExec); err == nil {
			a, err = view.Lookup(a.Ino, from.Way[i])
		}
		if err == nil && a.Volume != 0 {
			from.Volume, from.Way = a.Volume, from.Way[i+1:]
			return sink.Volume(from)
		}
	}
	if err != nil {
		return err
	}
	if q.OneVolume && from.Depth > 0 {
		s.MaxDepth = from.Depth
	}
	return s.visit(ctx, &a, false, from.Name, from.Path, from.Depth)
}

// search is a query at work in one volume.
type search struct {
	Query
	view    meta.View
	user    meta.User
	sink    Sink
	names   []*matcher
	attrs   *meta.Attrs
	entries *meta.Entries
}

// entry is a name whose attributes are still to be read.
type entry struct {
	name string
	ino  ids.Inode
}

func byInode(a, b entry) int { return cmp.Compare(a.ino, b.ino) }

func isDir(mode uint32) bool { return mode&syscall.S_IFMT == syscall.S_IFDIR }

func join(dir, name string) string {
	if dir == "" {
		return name
	}
	return dir + "/" + name
}

// permits checks the user's access to a directory. bare says that it certainly has no ACL.
func (s *search) permits(a *meta.Attr, bare bool, want uint32) (err error) {
	if !isDir(a.Mode) {
		return errs.NotDir.Err()
	}
	var acl []byte
	if !bare && !s.user.Owns(a) {
		if acl, err = s.view.GetXattr(a.Ino, meta.AccessList); err != nil && !errs.Has(err, errs.NoData) {
			return err
		}
	}
	if !s.user.Permits(a, acl, want) {
		return errs.Permission.Err()
	}
	return nil
}

// allowsEntry applies the tests that need only a directory entry.
func (s *search) allowsEntry(name []byte, mode, depth uint32) bool {
	if depth < s.MinDepth || s.Types != 0 && s.Types&TypeBit(mode) == 0 {
		return false
	}
	for _, m := range s.names {
		if !m.match(name) {
			return false
		}
	}
	return true
}

// report passes a file to the sink. The caller has applied all tests.
func (s *search) report(path string, a *meta.Attr) error {
	if !s.Details {
		return s.sink.Match(Match{Path: path})
	}
	return s.sink.Match(Match{path, a.Mode, a.Uid, a.Gid, a.Size, a.Mtime})
}

// visit tests a file, and searches it if it is a directory.
func (s *search) visit(ctx context.Context, a *meta.Attr, bare bool, name, path string, depth uint32) error {
	if s.allowsEntry([]byte(name), a.Mode, depth) && s.allowsAttrs(a) {
		if err := s.report(path, a); err != nil {
			return err
		}
	}
	switch {
	case !isDir(a.Mode) || depth >= s.MaxDepth:
		return nil
	case depth >= maxNesting:
		return s.sink.Unreadable(path, errs.E(errs.Loop, "", "", "directories are nested more than %d deep", maxNesting))
	}
	if err := s.permits(a, bare, meta.MayRead|meta.MayExec); err != nil {
		return s.sink.Unreadable(path, err)
	}
	dirs, err := s.list(ctx, a.Ino, path, depth+1)
	if err != nil {
		return err
	}
	for _, d := range dirs {
		sub, bare, err := s.attrs.Get(d.ino)
		switch {
		case err != nil:
		case sub.Volume != 0:
			err = s.sink.Volume(Start{Volume: sub.Volume, Name: d.name, Path: join(path, d.name), Depth: depth + 1})
		default:
			err = s.visit(ctx, &sub, bare, d.name, join(path, d.name), depth+1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// list tests the files in a directory, and returns its subdirectories in the order of their inode numbers.
func (s *search) list(ctx context.Context, dir ids.Inode, path string, depth uint32) (dirs []entry, err error) {
	var files []entry
	seen, needsAttrs := 0, s.needsAttrs()
	err = s.entries.Each(dir, func(name []byte, ino ids.Inode, mode uint32) error {
		if seen++; seen%attrBatch == 1 && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		switch {
		case isDir(mode):
			dirs = append(dirs, entry{string(name), ino})
		case !s.allowsEntry(name, mode, depth):
		case !needsAttrs:
			return s.report(join(path, string(name)), nil)
		default:
			if files = append(files, entry{string(name), ino}); len(files) == attrBatch {
				batch := files
				files = files[:0]
				return s.testAttrs(path, batch)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(dirs, byInode)
	return dirs, s.testAttrs(path, files)
}

func (s *search) testAttrs(dir string, files []entry) error {
	slices.SortFunc(files, byInode)
	for _, f := range files {
		a, _, err := s.attrs.Get(f.ino)
		if err == nil && s.allowsAttrs(&a) {
			err = s.report(join(dir, f.name), &a)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
