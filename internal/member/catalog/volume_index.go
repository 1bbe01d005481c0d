package catalog

import (
	"sync"

	"github.com/google/btree"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// indexDegree is the B-trees' degree. A change copies one node on each level.
	indexDegree = 16
	// changesKept is how many changes of volumes VolumesChanged can list at least.
	changesKept = 4096
)

// volumeRecord is an immutable record with its decoded settings.
type volumeRecord struct {
	state.Volume
	settings VolumeSettings
}

type keyed[K any] struct {
	key K
	*volumeRecord
}

// volumeIndex is a copy of the volumes' records. It does not change once it is published.
type volumeIndex struct {
	byID   *btree.BTreeG[keyed[ids.Volume]]
	byName *btree.BTreeG[keyed[string]]
	// layouts has the volumes with settings that concern the placement of blocks.
	layouts *btree.BTreeG[keyed[ids.Volume]]
	sum     uint64 // see state.VolumeChanges
	next    ids.Volume

	version uint64       // counts the changes
	changed []ids.Volume // the latest of them, in order

	lists func() *volumeLists // computed at the first call
}

type volumeLists struct {
	all     []state.Volume // beginning with the root volume
	volumes state.Volumes
}

func newVolumeIndex(version uint64) *volumeIndex {
	byID := func(a, b keyed[ids.Volume]) bool { return a.key < b.key }
	return &volumeIndex{
		version: version,
		byID:    btree.NewG(indexDegree, byID),
		layouts: btree.NewG(indexDegree, byID),
		byName:  btree.NewG(indexDegree, func(a, b keyed[string]) bool { return a.key < b.key }),
	}
}

// get returns a stored record, or nil.
func (x *volumeIndex) get(v ids.Volume) *volumeRecord {
	r, _ := x.byID.Get(keyed[ids.Volume]{key: v})
	return r.volumeRecord
}

func (x *volumeIndex) root() state.Volume {
	if r := x.get(0); r != nil {
		return r.Volume
	}
	return state.NewRootVolume()
}

// put replaces a volume's record; nil deletes it.
func (x *volumeIndex) put(id ids.Volume, v *state.Volume) {
	if was := x.get(id); was != nil {
		x.sum ^= was.Sum()
		x.byID.Delete(keyed[ids.Volume]{key: id})
		x.layouts.Delete(keyed[ids.Volume]{key: id})
		if named, _ := x.byName.Get(keyed[string]{key: was.Name}); named.volumeRecord == was { // else a later volume has the name
			x.byName.Delete(named)
		}
	} else if v == nil {
		return
	}
	if v != nil {
		r := &volumeRecord{*v, SettingsOf(*v)}
		x.sum ^= r.Sum()
		x.byID.ReplaceOrInsert(keyed[ids.Volume]{id, r})
		x.byName.ReplaceOrInsert(keyed[string]{r.Name, r})
		if r.settings.HasLayout() {
			x.layouts.ReplaceOrInsert(keyed[ids.Volume]{id, r})
		}
	}
	if len(x.changed) == 2*changesKept {
		x.changed = x.changed[changesKept:]
	}
	x.version++
	x.changed = append(x.changed, id) // published copies never read beyond their length
}

// publish returns an immutable copy in constant time.
func (x *volumeIndex) publish() *volumeIndex {
	c := *x
	c.byID, c.byName, c.layouts = x.byID.Clone(), x.byName.Clone(), x.layouts.Clone()
	c.lists = sync.OnceValue(func() *volumeLists {
		l := &volumeLists{all: append(make([]state.Volume, 0, c.byID.Len()+1), c.root())}
		c.byID.Ascend(func(r keyed[ids.Volume]) bool {
			if r.ID != 0 {
				l.all = append(l.all, r.Volume)
			}
			return true
		})
		l.volumes = state.Volumes{List: l.all[1:], Next: c.next, Root: l.all[0]}
		return l
	})
	return &c
}

// volumeFollower applies pages of changes to an index, and publishes only consistent states of it.
type volumeFollower struct {
	index      *volumeIndex
	cursor     uint64 // the revision up to which index is complete
	incomplete bool   // index is between two pages, or was found wrong
}

// restart empties the index. The gap in the versions tells readers that anything may have changed.
func (f *volumeFollower) restart() {
	f.index, f.cursor = newVolumeIndex(f.index.version+1), 0
}

// apply returns the index that follows published, which may be the same.
func (f *volumeFollower) apply(c *state.VolumeChanges, published *volumeIndex) *volumeIndex {
	switch {
	case !c.More && c.Sum == published.sum && c.Next == published.next && !f.incomplete:
		f.cursor = c.Upto
		return published
	case c.After > f.cursor, c.More && c.Upto <= f.cursor: // the request was made for another state of the index
		return published
	case c.After == 0 && f.index.byID.Len() > 0:
		f.restart()
	}
	for i := range c.Changed {
		f.index.put(c.Changed[i].ID, &c.Changed[i])
	}
	for _, id := range c.Gone {
		f.index.put(id, nil)
	}
	f.cursor, f.index.next = c.Upto, c.Next
	wrong := !c.More && f.index.sum != c.Sum && c.After != 0
	if wrong {
		f.restart()
	}
	if f.incomplete = c.More || wrong; f.incomplete {
		return published
	}
	return f.index.publish()
}
