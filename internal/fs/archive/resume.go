package archive

import (
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/fs/meta"
)

// Position says how far an Update has come. Unless Path is empty, all removals are done, all names that precede Path in
// the walk, and the content of Path up to Off.
type Position struct {
	Path string `cbor:"1,keyasint,omitempty"`
	Off  uint64 `cbor:"2,keyasint,omitempty"`
}

// walkOrder compares paths name by name, as the sender visits them.
func walkOrder(a, b string) int {
	return strings.Compare(strings.ReplaceAll(a, "/", "\x00"), strings.ReplaceAll(b, "/", "\x00"))
}

// resumes takes the place of emit for a name that the receiver has, in whole or in part.
func (s *sender) resumes(e *entry, path string) (done bool, err error) {
	at := s.resume
	if at == nil || path == "" || strings.HasPrefix(at.Path, path+"/") { // the receiver has yet to finish these directories
		return false, nil
	}
	order := walkOrder(path, at.Path)
	if order > 0 || order == 0 && (at.Off == 0 || e.Mode != unix.S_IFREG) {
		s.resume = nil
		return false, nil
	}
	if e.then == nil || e.then.Version != e.now.Version {
		s.earlier(e, path) // its later names are still links
	}
	if order < 0 {
		return true, nil
	}
	var f *File
	if err = s.look(func(_, now meta.View) (err error) { f, err = describe(now, &e.now, path); return err }); err == nil {
		err = s.out.step(step{Act: actChange, File: f})
	}
	if err == nil {
		err = s.changedRanges(e, at.Off)
	}
	return true, err
}
