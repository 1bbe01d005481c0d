package catalog

import (
	"context"
	"errors"
	"hash/fnv"
	"io/fs"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
)

// Changed returns a channel that is closed when the content may have changed.
func (cat *Catalog) Changed() <-chan struct{} { return cat.changed.Wait() }

// VolumesSum returns a hash of the volumes, their settings and the patience.
func (cat *Catalog) VolumesSum() uint64 {
	c, h := cat.now.Load(), fnv.New64a()
	h.Write(wire.MustMarshal(Snapshot{Volumes: state.VolumeChanges{Sum: c.volumes.sum, Next: c.volumes.next}, Patience: c.patience}))
	return h.Sum64()
}

// AwaitVolume is FindVolume for a client node, which is sent new volumes.
func (cat *Catalog) AwaitVolume(ctx context.Context, v ids.Volume) error {
	for {
		changed := cat.Changed()
		if _, ok := cat.Volume(v); ok {
			return nil
		}
		if cat.Deleted(v) {
			return errs.E(errs.NotFound, "use volume", "", "volume %d no longer exists", v)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.E(errs.Timeout, "use volume", "", "no server node has described volume %d", v)
		}
	}
}

// savedCatalog is the content of datadir.FileCatalog.
type savedCatalog struct {
	Members  []state.Member   `cbor:"1,keyasint"`
	Volumes  state.Volumes    `cbor:"4,keyasint"`
	Sets     []VolumeSettings `cbor:"7,keyasint,omitempty"` // written up to release 0.3
	Patience patience.Choice  `cbor:"10,keyasint,omitempty"`
}

// changes returns the saved volumes as changes to an empty catalog.
func (s *savedCatalog) changes() state.VolumeChanges {
	settings := map[ids.Volume][]byte{}
	for _, set := range s.Sets {
		settings[set.ID] = set.Encode()
	}
	if s.Volumes.Root.Name == "" {
		s.Volumes.Root = state.NewRootVolume()
	}
	c := state.VolumeChanges{Next: s.Volumes.Next}
	for _, v := range WithRoot(s.Volumes) {
		if v.Settings == nil {
			v.Settings = settings[v.ID]
		}
		if v.ID != 0 || v.Mod != 0 || v.Settings != nil {
			c.Changed, c.Upto, c.Sum = append(c.Changed, v), max(c.Upto, v.Mod), c.Sum^v.Sum()
		}
	}
	return c
}

// Restore loads what Persist saved, so that a client node can start without a network.
func (cat *Catalog) Restore(dir datadir.Dir) {
	var s savedCatalog
	if err := dir.LoadRecord(datadir.FileCatalog, &s); err == nil {
		revision := cat.cfg.File.Info().Revision // node.json alone decides which lists are too old
		cat.Set(Snapshot{Members: s.Members, Volumes: s.changes(), Patience: s.Patience, Revision: revision})
	} else if !errors.Is(err, fs.ErrNotExist) {
		cat.cfg.Log.Warn("the volumes are unknown until a server node answers", "err", err)
	}
}

// persistPause is the pause after a save, for each volume that it wrote. It keeps the rate of writes near 100 kB/s.
const persistPause = time.Millisecond

// Persist saves the members, volumes and settings whenever they change, until ctx ends.
func (cat *Catalog) Persist(ctx context.Context, dir datadir.Dir) error {
	saved := &contents{}
	for {
		changed, last := cat.Changed(), ctx.Err() != nil
		if c := cat.now.Load(); len(c.members) > 0 && (c.volumes != saved.volumes || c.patience != saved.patience || !reflect.DeepEqual(c.members, saved.members)) {
			s := savedCatalog{Volumes: c.volumes.lists().volumes, Patience: c.patience}
			for _, id := range slices.Sorted(maps.Keys(c.members)) {
				s.Members = append(s.Members, c.members[id])
			}
			if err := dir.SaveRecord(datadir.FileCatalog, s); err != nil {
				cat.cfg.Log.Warn("cannot save the list of volumes", "err", err)
			} else {
				saved = c
			}
			clock.Sleep(ctx, time.Duration(len(s.Volumes.List))*persistPause)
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
