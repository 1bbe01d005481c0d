package archive

import (
	"context"
	"errors"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Gaps lists regular files that a stream treats as absent from its snapshots, under all their names. A file that is only
// in Then is sent like a new one, and a file that is only in Now is removed from the receiver. Both lists are sorted.
type Gaps struct {
	Then []ids.Inode // the receiver's copy of the base lacks these
	Now  []ids.Inode // the stream leaves these out
}

func (g Gaps) any() bool { return len(g.Then)+len(g.Now) > 0 }

func (g Gaps) absentThen(ino ids.Inode) bool {
	_, found := slices.BinarySearch(g.Then, ino)
	return found
}

func (g Gaps) absentNow(ino ids.Inode) bool {
	_, found := slices.BinarySearch(g.Now, ino)
	return found
}

// IsDamage reports whether an error means that data is lost or invalid, so that another attempt would fail too.
func IsDamage(err error) bool { return errs.Has(err, errs.IO) || errs.Has(err, errs.Corrupt) }

// FindLost reads the content that Send would, and calls lost with each name of a file whose content is damaged.
// Content whose nodes are only unreachable is an error.
func FindLost(ctx context.Context, src Source, now meta.Snapshot, since *meta.Snapshot, lost func(ino ids.Inode, path string) error) error {
	s := &sender{ctx: ctx, src: src, now: now, since: since, out: newWriter(io.Discard)}
	s.inspect = func(e *entry, path string) error {
		err := s.readChanged(e)
		if errors.As(err, new(unread)) && IsDamage(err) {
			return lost(e.Ino, path)
		}
		return wrapUnread(err, path)
	}
	if err := s.possible(); err != nil {
		return err
	}
	return s.all()
}

// readChanged reads the ranges of a file that differ from the base.
func (s *sender) readChanged(e *entry) error {
	if e.Mode != unix.S_IFREG || e.then != nil && e.then.Version == e.now.Version {
		return nil
	}
	then := e.Ino
	if e.then == nil {
		then = 0
	}
	_, err := s.differ(then, e.Ino, e.now.Size, func(off, end uint64, _, x *meta.Extent) error {
		if x == nil {
			return nil
		}
		return cursor{s: s, ino: e.Ino}.content(x, off, end, func([]byte) error { return nil })
	})
	return err
}
