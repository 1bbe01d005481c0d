package snapshot

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// These methods are as current as Snapshots, but their cost does not grow with the number of snapshots.

// Named returns a volume's snapshot of a name, if it has one.
func (t *Tree) Named(ctx context.Context, v ids.Volume, name string) (s meta.Snapshot, ok bool, err error) {
	if err = t.barrier(ctx, v); err == nil {
		err = t.look(ctx, v, func(now meta.View) (err error) { s, ok, err = now.SnapshotNamed(name); return err })
	}
	return s, ok, err
}

// Newest returns a volume's last snapshot, and the number of its snapshots.
func (t *Tree) Newest(ctx context.Context, v ids.Volume) (s meta.Snapshot, count int, err error) {
	if err = t.barrier(ctx, v); err == nil {
		err = t.look(ctx, v, func(now meta.View) (err error) { s, count, err = now.NewestSnapshot(); return err })
	}
	return s, count, err
}
