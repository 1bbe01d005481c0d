package archive

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// findAffected collects the directories that lead to a change in either snapshot, so that the walks skip
// all others. A directory records its parent. A file does not, so the names of changed files are searched.
func (s *sender) findAffected() error {
	if len(s.changed) > maxSearched {
		return nil
	}
	s.affected = map[ids.Inode]bool{}
	search := affectedSearch{s: s, climbed: [2]map[ids.Inode]bool{{}, {}}}
	for _, ino := range s.changed {
		if err := s.look(func(then, now meta.View) error { return search.add(then, now, ino) }); err != nil {
			return err
		}
	}
	return search.below(s.src.Volume.Root(), nil)
}

// maxSearched is the number of changed inodes above which skipping directories is not worth the search.
const maxSearched = 20000

// skips reports whether nothing below a directory differs between the snapshots.
func (s *sender) skips(dir ids.Inode) bool {
	return s.affected != nil && !s.affected[dir] && !s.touched(dir)
}

// unchanged reports whether a file, or a directory with everything below it, is the same in both snapshots.
// A directory that only one of them has is always touched.
func (s *sender) unchanged(e meta.Dirent) bool {
	if e.Mode == unix.S_IFDIR {
		return s.skips(e.Ino)
	}
	return !s.touched(e.Ino)
}

type affectedSearch struct {
	s       *sender
	climbed [2]map[ids.Inode]bool // directories whose ancestors are known, then and now
	names   int64                 // of changed files, still to be found
}

// add handles a changed inode. A name that only one snapshot has is in a changed directory.
func (f *affectedSearch) add(then, now meta.View, ino ids.Inode) error {
	a, there, err := attr(now, ino)
	if err != nil || ino >= f.s.next {
		return err
	}
	if there && a.Mode&unix.S_IFMT != unix.S_IFDIR {
		f.names += int64(a.Nlink)
		return nil
	}
	return f.climb(then, now, ino)
}

// climb marks a directory and its ancestors in both snapshots.
func (f *affectedSearch) climb(then, now meta.View, dir ids.Inode) error {
	for i, v := range []meta.View{then, now} {
		var chain []ids.Inode // marked only when it is complete, because a marked directory ends the next climb
		for d := dir; d != 0 && !f.climbed[i][d] && !slices.Contains(chain, d); {
			a, _, err := attr(v, d)
			if err != nil {
				return err
			}
			chain, d = append(chain, d), a.Parent
		}
		for _, d := range chain {
			f.climbed[i][d], f.s.affected[d] = true, true
		}
	}
	return nil
}

// below searches a tree until all names of changed files are found.
func (f *affectedSearch) below(dir ids.Inode, path walkPath) error {
	if err := f.s.checkNesting(path); err != nil {
		return err
	}
	for after, more := "", true; more && f.names > 0; {
		var page []meta.Dirent
		if err := f.s.look(func(_, now meta.View) (err error) {
			page, err = now.ReadDir(dir, after, pageNames)
			return err
		}); err != nil {
			return err
		}
		more = len(page) == pageNames
		for _, e := range page {
			var err error
			if after = e.Name; e.Mode == unix.S_IFDIR {
				err = f.below(e.Ino, path.child(e.Name))
			} else if e.Ino < f.s.next && f.s.touched(e.Ino) {
				f.names--
				err = f.s.look(func(then, now meta.View) error { return f.climb(then, now, dir) })
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}
