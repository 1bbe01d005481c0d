package snapshot

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The Tree's inode numbers are valid only on this node. A gateway therefore names a file by its number in the live
// volume and the ID of the snapshot, which are the same on all nodes, and translates with these methods.

// Snapshots lists a volume's snapshots, including those that other nodes have just taken or deleted.
func (t *Tree) Snapshots(ctx context.Context, v ids.Volume) (ss []meta.Snapshot, err error) {
	if err := t.barrier(ctx, v); err != nil {
		return nil, err
	}
	err = t.look(ctx, v, func(now meta.View) (err error) { ss, err = now.Snapshots(); return err })
	return ss, err
}

// Number returns the Tree's number for a live inode in a snapshot. It does not check that either exists.
func (t *Tree) Number(live ids.Inode, snapshot uint64) (ids.Inode, error) {
	at, err := t.numbers.of(place{live.Volume(), snapshot})
	return in(at, live), err
}

// Live is the inverse of Number for an inode of a snapshot of v.
func Live(v ids.Volume, ino ids.Inode) ids.Inode { return in(v, ino) }

// EntriesAfter returns a directory's next entries after a name, in byte order and with live inode numbers, and
// whether more may follow.
func (t *Tree) EntriesAfter(ctx context.Context, dir ids.Inode, after string) (list []meta.Dirent, more bool, err error) {
	err = t.see(ctx, dir, func(v meta.View, own ids.Inode) (err error) {
		list, err = v.ReadDir(own, after, pageNames)
		return err
	})
	return list, len(list) == pageNames, err
}
