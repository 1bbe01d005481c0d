package state

import (
	"hash/fnv"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// VolumeRules is the rule version that indexes the volumes and moves their settings into their records.
const VolumeRules = 2

// VolumeCounters summarize the volumes' records. They are zero until the volumes are indexed.
type VolumeCounters struct {
	Indexed  bool   `cbor:"1,keyasint,omitempty"`
	Count    uint64 `cbor:"2,keyasint,omitempty"` // without the root volume
	Revision uint64 `cbor:"3,keyasint,omitempty"` // of the last change
	Sum      uint64 `cbor:"4,keyasint,omitempty"` // the XOR of Volume.Sum over all stored records
}

// Sum returns a hash of the record.
func (v *Volume) Sum() uint64 {
	h := fnv.New64a()
	h.Write(wire.MustMarshal(v))
	return h.Sum64()
}

func (s *store) volumeNameKey(name string) []byte { return append(s.Key(tagVolumeName), name...) }

func (s *store) volumeChildKey(v *Volume) []byte {
	return s.Key(tagVolumeChild, uint64(v.Dir.Volume()), uint64(v.ID))
}

// indexVolumes converts the volumes of an earlier rule version, of which there are few.
func (t *txn) indexVolumes() {
	if t.count.Rules < VolumeRules || t.count.Volumes.Indexed {
		return
	}
	all := t.unindexedVolumes()
	t.count.Volumes.Indexed = true
	for i := range all {
		t.saveVolume(&all[i])
	}
	if t.Has(t.keyKey(VolumesKey)) {
		t.touchVolumesKey()
	}
}

// unindexedVolumes returns the records that indexVolumes would store.
func (s *store) unindexedVolumes() []Volume {
	settings, all := s.listedSettings(), s.volumes()
	if settings[0] != nil {
		all = append([]Volume{NewRootVolume()}, all...)
	}
	for i := range all {
		all[i].Settings = settings[all[i].ID]
	}
	return all
}

// saveVolume stores a record. Every change of a volume, also of the root volume, goes through it.
func (t *txn) saveVolume(v *Volume) {
	t.count.Revision++
	if c := &t.count.Volumes; c.Indexed {
		if !t.logVolume(v.ID) && v.ID != 0 {
			c.Count++
			t.save(t.volumeNameKey(v.Name), v.ID)
			t.save(t.volumeChildKey(v), v.Name)
		}
		v.Mod = t.count.Revision
		c.Sum ^= v.Sum()
	}
	t.save(t.Key(tagVolume, uint64(v.ID)), *v)
	t.event(KindVolume, v.Name, false)
}

func (t *txn) deleteVolume(v *Volume) {
	t.count.Revision++
	if c := &t.count.Volumes; c.Indexed {
		t.logVolume(v.ID)
		c.Count--
		t.delete(t.volumeNameKey(v.Name))
		t.delete(t.volumeChildKey(v))
	}
	t.delete(t.Key(tagVolume, uint64(v.ID)))
	t.event(KindVolume, v.Name, true)
	if v.Settings != nil {
		t.touchVolumesKey()
	}
}

// logVolume moves a volume to the end of the list of changes, and takes its stored record out of the sum. It reports
// whether that record was indexed. A deleted volume stays in the list.
func (t *txn) logVolume(id ids.Volume) (indexed bool) {
	var was Volume
	if indexed = t.Load(t.Key(tagVolume, uint64(id)), &was) && was.Mod != 0; indexed {
		t.delete(t.Key(tagVolumeChange, was.Mod))
		t.count.Volumes.Sum ^= was.Sum()
	}
	t.count.Volumes.Revision = t.count.Revision
	t.save(t.Key(tagVolumeChange, t.count.Revision), id)
	return indexed
}

// volumeNamed finds a volume other than the root volume.
func (s *store) volumeNamed(c VolumeCounters, name string) (Volume, bool) {
	if c.Indexed {
		var id ids.Volume
		if !s.Load(s.volumeNameKey(name), &id) {
			return Volume{}, false
		}
		return s.volume(id)
	}
	for _, v := range s.volumes() {
		if v.Name == name {
			return v, true
		}
	}
	return Volume{}, false
}

// volumeInside returns the name of the first volume that is mounted in another, or "".
func (t *txn) volumeInside(parent ids.Volume) (name string) {
	if t.count.Volumes.Indexed {
		lo := t.Key(tagVolumeChild, uint64(parent))
		t.Scan(lo, kv.After(lo), func(k, v []byte) bool { t.Decode(k, v, &name); return false })
		return name
	}
	for _, v := range t.volumes() {
		if v.Dir.Volume() == parent {
			return v.Name
		}
	}
	return ""
}

// VolumeChanges lets a reader bring its copy of the volumes' records up to date.
type VolumeChanges struct {
	After   uint64       `cbor:"1,keyasint,omitempty"` // the copy must be complete up to this revision; 0: it starts empty
	Upto    uint64       `cbor:"2,keyasint,omitempty"` // the next request's revision
	More    bool         `cbor:"3,keyasint,omitempty"` // the copy is not consistent before it has the rest
	Changed []Volume     `cbor:"4,keyasint,omitempty"` // the root volume's record too, once it has been stored
	Gone    []ids.Volume `cbor:"5,keyasint,omitempty"`
	Next    ids.Volume   `cbor:"6,keyasint,omitempty"` // see Volumes
	// Sum is the XOR of Volume.Sum over the complete copy. Another value means that the copy stems from changes that a
	// forced recovery has undone, and must start empty.
	Sum uint64 `cbor:"7,keyasint,omitempty"`
}

// volumeOverhead is a generous estimate of a record's bytes, without its name, entry and settings.
const volumeOverhead = 128

// VolumeChanges returns the volumes that have changed after a revision, until they take about limit bytes. The view
// must be a snapshot. Below VolumeRules it returns all volumes.
func (v View) VolumeChanges(after uint64, limit int) (out VolumeChanges, err error) {
	defer kv.Catch(&err)
	c := v.s.counters()
	if out.Next = max(c.NextVolume, 1); !c.Volumes.Indexed {
		out.Changed = v.s.unindexedVolumes()
		for i := range out.Changed {
			out.Sum ^= out.Changed[i].Sum()
		}
		return out, nil
	}
	out.After, out.Upto, out.Sum = after, c.Volumes.Revision, c.Volumes.Sum
	if after >= out.Upto {
		return out, nil
	}
	size, last := 0, after
	v.s.Scan(v.s.Key(tagVolumeChange, after+1), kv.After(v.s.Key(tagVolumeChange)), func(k, val []byte) bool {
		if size > limit {
			out.More, out.Upto = true, last
			return false
		}
		var id ids.Volume
		v.s.Decode(k, val, &id)
		last = number(k, 0)
		if x, ok := v.s.volumeRecord(id); ok {
			out.Changed = append(out.Changed, x)
			size += volumeOverhead + len(x.Name) + len(x.Entry) + len(x.Settings)
		} else {
			out.Gone = append(out.Gone, id)
			size += 8
		}
		return true
	})
	return out, nil
}
