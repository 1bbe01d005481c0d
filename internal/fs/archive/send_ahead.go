package archive

import (
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/fs/meta"
)

// aheadFiles bounds the new files whose metadata a backup reads from one view.
const aheadFiles = 64

// newFile is all the metadata that most new files have.
type newFile struct {
	*File
	begin cursor // at the first extent
}

// size returns the bytes of its inline content and extended attributes.
func (f *newFile) size() (n int) {
	for _, x := range f.Xattrs {
		n += len(x.Name) + len(x.Value)
	}
	for _, x := range f.begin.page {
		n += len(x.Data)
	}
	return n
}

// readAhead sets entry.ahead of a new file and of the new ones that follow it, because opening a view costs more than
// reading a small file. It stops at a directory, so that memory does not grow with the tree's depth.
func (s *sender) readAhead(first *entry) error {
	if first.ahead != nil {
		return nil
	}
	var files []*newFile
	if err := s.look(func(_, now meta.View) (err error) {
		files = nil
		for e, size := first, 0; e != nil && e.then == nil && len(files) < aheadFiles && size < pageData; e = e.next {
			f := &newFile{begin: cursor{s: s, ino: e.Ino}}
			if f.File, err = describe(now, &e.now, ""); err == nil && f.Size > 0 {
				err = f.begin.read(now, 0)
			}
			if files = append(files, f); err != nil || e.Mode == unix.S_IFDIR {
				return err
			}
			size += f.size()
		}
		return nil
	}); err != nil {
		return err
	}
	for _, f := range files {
		first.ahead, first = f, first.next
	}
	return nil
}
