package meta

import (
	"context"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// tidyExtents is how many extents Tidy goes over at once: if 4 KiB lay in each, to write the rest
	// anew is a second's work.
	tidyExtents = 16 << 10
	// tidySlack is how much more than twice what is there may lie on the disk.
	tidySlack = 1 << 20
)

// ExtentSpace estimates the disk space of the extents of the inodes in [from, end), without reading them.
func ExtentSpace(db *pebble.DB, space Space, from, end ids.Inode) (uint64, error) {
	s := newStore(db, nil, space)
	n, err := db.EstimateDiskUsage(s.Key(tagExtent, uint64(from)), s.Key(tagExtent, uint64(end)))
	return n, errs.Wrap(err, "measure", "volume state")
}

// Tidy gives room back that the extents of files took before a fold, for the inodes in [from, end), and returns where
// to go on: end if that was all. The database does so by itself where as much is written again as was
// there. A fold writes a few bytes in the place of many, and these would stay below for ever.
func Tidy(ctx context.Context, db *pebble.DB, space Space, from, end ids.Inode) (next ids.Inode, err error) {
	defer kv.Catch(&err)
	s := newStore(db, nil, space)
	next = end
	last, extents, live := from, 0, uint64(0)
	s.Scan(s.Key(tagExtent, uint64(from)), s.Key(tagExtent, uint64(end)), func(k, v []byte) bool {
		if ino := inoOf(k); ino != last {
			if extents >= tidyExtents {
				next = ino
				return false
			}
			last = ino
		}
		extents++
		live += uint64(len(k) + len(v))
		return ctx.Err() == nil
	})
	lo, hi := s.Key(tagExtent, uint64(from)), s.Key(tagExtent, uint64(next))
	disk, err := db.EstimateDiskUsage(lo, hi)
	if err == nil && disk > 2*live+tidySlack && ctx.Err() == nil {
		err = db.Compact(ctx, lo, hi, false)
	}
	if err != nil {
		return from, &errs.Error{Op: "compact", Subject: "volume state", Class: kv.ReadClass(err), Err: err}
	}
	return next, nil
}
