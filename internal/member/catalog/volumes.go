package catalog

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Volumes returns all volumes. Like AllVolumes, it visits them all at its first call after a change, so
// code that runs on every change uses VolumesChanged.
func (cat *Catalog) Volumes() *state.Volumes { return &cat.now.Load().volumes.lists().volumes }

// AllVolumes lists the volumes by number, beginning with the root volume.
func (cat *Catalog) AllVolumes() []state.Volume { return cat.now.Load().volumes.lists().all }

// VolumesChanged lists the volumes that were created, changed or deleted after a version, possibly more than once, and
// returns the version for the next call. If all is set, the caller must check every volume; version 0 always sets it.
func (cat *Catalog) VolumesChanged(after uint64) (changed []ids.Volume, version uint64, all bool) {
	x := cat.now.Load().volumes
	n := x.version - after
	if n > uint64(len(x.changed)) {
		return nil, x.version, true
	}
	return slices.Clip(x.changed[uint64(len(x.changed))-n:]), x.version, false
}

// Volume looks up a volume other than the root volume.
func (cat *Catalog) Volume(v ids.Volume) (state.Volume, bool) {
	if r := cat.now.Load().volumes.get(v); r != nil && v != 0 {
		return r.Volume, true
	}
	return state.Volume{}, false
}

// RootVolume returns the root volume's record.
func (cat *Catalog) RootVolume() state.Volume { return cat.now.Load().volumes.root() }

// VolumeNamed looks up any volume by its name.
func (cat *Catalog) VolumeNamed(name string) (state.Volume, bool) {
	if name == state.RootVolume {
		return cat.RootVolume(), true
	}
	if r, ok := cat.now.Load().volumes.byName.Get(keyed[string]{key: name}); ok {
		return r.Volume, true
	}
	return state.Volume{}, false
}

// MountEntry returns the inode at which a volume is mounted, or 0.
func (cat *Catalog) MountEntry(v ids.Volume) ids.Inode {
	x, _ := cat.Volume(v)
	return x.Mount
}

// WithRoot returns one list that begins with the root volume.
func WithRoot(vs state.Volumes) []state.Volume { return append([]state.Volume{vs.Root}, vs.List...) }

// Deleted reports whether a volume was deleted: its ID was assigned, but it is not listed. A list that is merely
// behind does not qualify.
func Deleted(vs *state.Volumes, v ids.Volume) bool {
	_, listed := slices.BinarySearchFunc(vs.List, v, func(x state.Volume, v ids.Volume) int { return cmp.Compare(x.ID, v) })
	return v != 0 && v < vs.Next && !listed
}

// Deleted is the function Deleted for the current volumes, without the cost of listing them.
func (cat *Catalog) Deleted(v ids.Volume) bool {
	x := cat.now.Load().volumes
	return v != 0 && v < x.next && x.get(v) == nil
}

// FindVolume returns nil if a volume exists, and class NotFound otherwise. It calls Sync before it gives up on
// an unknown ID.
func (cat *Catalog) FindVolume(ctx context.Context, v ids.Volume) error {
	for fresh := false; ; fresh = true {
		if _, ok := cat.Volume(v); ok {
			return nil
		}
		if fresh || cat.Deleted(v) {
			return errs.E(errs.NotFound, "use volume", "", "volume %d no longer exists", v)
		}
		if err := cat.Sync(ctx); err != nil {
			return err
		}
	}
}

// Lost reports whether all storage nodes that have or are getting a volume's replicas have been removed, as after a recovery.
func Lost(v *state.Volume, members map[ids.Node]state.Member) bool {
	p := &v.Placement
	return !p.Everywhere() && !slices.ContainsFunc(slices.Concat(p.Voters, p.Target, p.Incoming), func(n ids.Node) bool {
		m, known := members[n]
		return !known || m.Role == state.RoleStore && m.State.Belongs()
	})
}

// BelowLost reports whether the path to a file leads through a lost volume.
func BelowLost(ino ids.Inode, volume func(ids.Volume) (state.Volume, bool), members map[ids.Node]state.Member) bool {
	for ino.Volume() != 0 {
		v, listed := volume(ino.Volume())
		if !listed || Lost(&v, members) {
			return listed
		}
		ino = v.Dir // a mount entry moves only within its volume
	}
	return false
}
