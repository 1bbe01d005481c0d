package catalog

import (
	"context"
	"errors"
	"hash/fnv"
	"io/fs"
	"maps"
	"reflect"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/node/datadir"
)

// Changed returns a channel that is closed when the content may have changed.
func (cat *Catalog) Changed() <-chan struct{} { return cat.changed.Wait() }

// VolumesSum returns a hash of the volumes, their settings and the patience.
func (cat *Catalog) VolumesSum() uint64 {
	c, h := cat.now.Load(), fnv.New64a()
	h.Write(wire.MustMarshal(Snapshot{Volumes: c.volumes, Sets: c.settings, Patience: c.patience}))
	return h.Sum64()
}

// AwaitVolume is FindVolume for a client node, which is sent new volumes.
func (cat *Catalog) AwaitVolume(ctx context.Context, v ids.Volume) error {
	for {
		changed := cat.Changed()
		if _, ok := cat.Volume(v); ok {
			return nil
		}
		if Deleted(cat.Volumes(), v) {
			return errs.E(errs.NotFound, "use volume", "", "volume %d no longer exists", v)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.E(errs.Timeout, "use volume", "", "no storage node has described volume %d", v)
		}
	}
}

// Restore loads what Persist saved, so that a client node can start without a network.
func (cat *Catalog) Restore(dir datadir.Dir) {
	var l Snapshot
	info := cat.cfg.File.Info()
	if err := dir.LoadRecord(datadir.FileCatalog, &l); err == nil {
		l.Revision = info.Revision // node.json alone decides which lists are too old
		cat.Set(l)
	} else if !errors.Is(err, fs.ErrNotExist) {
		cat.cfg.Log.Warn("the volumes are unknown until a storage node answers", "err", err)
	}
}

// Persist saves the members, volumes and settings whenever they change, until ctx ends.
func (cat *Catalog) Persist(ctx context.Context, dir datadir.Dir) error {
	var saved Snapshot
	for {
		changed, last := cat.Changed(), ctx.Err() != nil
		c := cat.now.Load()
		l := Snapshot{Volumes: c.volumes, Sets: c.settings, Patience: c.patience}
		for _, id := range slices.Sorted(maps.Keys(c.members)) {
			l.Members = append(l.Members, c.members[id])
		}
		if !reflect.DeepEqual(l, saved) {
			if err := dir.SaveRecord(datadir.FileCatalog, l); err != nil {
				cat.cfg.Log.Warn("cannot save the list of volumes", "err", err)
			} else {
				saved = l
			}
		}
		if last {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
