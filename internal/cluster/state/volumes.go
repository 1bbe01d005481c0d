package state

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Limits of volumes.
const (
	MaxVolumes    = 1 << 16 // besides the root volume
	MaxVolumeName = 64      // bytes

	maxUnindexedVolumes = 256 // replaces MaxVolumes below VolumeRules
)

// RootVolume is the name of the volume that every cluster has.
const RootVolume = "root"

// NewRootVolume returns the root volume's record until its first change, which stores it.
func NewRootVolume() Volume {
	return Volume{Name: RootVolume, State: VolumeMounted, Mount: ids.RootInode}
}

// VolumeState says where a volume is in its life.
type VolumeState uint8

// The states.
const (
	VolumeMaking   VolumeState = 1 // has its number and its group; its mount entry is not known to be there
	VolumeMounted  VolumeState = 2 // in use
	VolumeDeleting VolumeState = 3 // to be deleted, and usable until it is retired
)

// String returns the state's word.
func (s VolumeState) String() string { return word(int(s), "", "making", "mounted", "deleting") }

// Volume is a tree of files with a metadata group of its own, whose root stands at
// a mount entry in another volume.
type Volume struct {
	ID      ids.Volume          `cbor:"1,keyasint"`
	Name    string              `cbor:"2,keyasint"`
	State   VolumeState         `cbor:"3,keyasint"`
	Dir     ids.Inode           `cbor:"4,keyasint"`           // the directory in which its mount entry was made
	Entry   string              `cbor:"5,keyasint"`           // the entry's name then
	Mount   ids.Inode           `cbor:"6,keyasint,omitempty"` // the entry, wherever it was moved since; 0: not made
	Voters  []ids.Node          `cbor:"7,keyasint"`           // with whom its group began
	Maker   principal.Principal `cbor:"8,keyasint"`
	Created int64               `cbor:"9,keyasint"` // cluster time, ns

	// Settings is a JSON object with the volume's number under "id", or nil. The machine reads nothing else in it, so a
	// new setting needs no rule version.
	Settings []byte `cbor:"10,keyasint,omitempty"`
	Mod      uint64 `cbor:"11,keyasint,omitempty"` // the revision of the last change; 0 below VolumeRules

	Placement Placement `cbor:"20,keyasint,omitzero"`
}

// AddVolume makes a volume, which is then Making. Asked again for the same place
// before it is mounted, it gives the same volume. Of the voters those that are
// leaving are left out.
type AddVolume struct {
	Name   string     `cbor:"1,keyasint"`
	Dir    ids.Inode  `cbor:"2,keyasint"`
	Entry  string     `cbor:"3,keyasint"`
	Voters []ids.Node `cbor:"4,keyasint"`
}

// UpdateVolume says that the volume is mounted, at Mount; that it is to be deleted;
// or, with Keep, that it stays after all.
type UpdateVolume struct {
	ID     ids.Volume `cbor:"1,keyasint"`
	Mount  ids.Inode  `cbor:"2,keyasint,omitempty"`
	Delete bool       `cbor:"3,keyasint,omitempty"`
	Keep   bool       `cbor:"4,keyasint,omitempty"`
}

// volumes returns all volumes but the root volume.
func (s *store) volumes() []Volume {
	var out []Volume
	s.Scan(s.Key(tagVolume, 1), kv.After(s.Key(tagVolume)), func(k, v []byte) bool {
		var x Volume
		s.Decode(k, v, &x)
		out = append(out, x)
		return true
	})
	return out
}

// volume finds a volume other than the root volume.
func (s *store) volume(id ids.Volume) (Volume, bool) {
	if id == 0 {
		return Volume{}, false
	}
	return s.volumeRecord(id)
}

// volumeRecord is volume for any volume.
func (s *store) volumeRecord(id ids.Volume) (Volume, bool) {
	var v Volume
	ok := s.Load(s.Key(tagVolume, uint64(id)), &v)
	if !ok && id == 0 {
		return NewRootVolume(), true
	}
	return v, ok
}

// volumeRecords returns all volumes, beginning with the root volume.
func (s *store) volumeRecords() []Volume {
	root, _ := s.volumeRecord(0)
	return append([]Volume{root}, s.volumes()...)
}

// ValidVolumeName reports whether a volume can have the name.
func ValidVolumeName(name string) bool {
	return name != "" && len(name) <= MaxVolumeName && !strings.ContainsAny(name[:1], ".-") &&
		strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-") == ""
}

func (t *txn) addVolume(c *AddVolume) (*Volume, Refusal) {
	switch {
	case !ValidVolumeName(c.Name):
		return nil, no(errs.Invalid, "a volume's name is letters, digits and _ . -, at most %d, and begins with no . or -", MaxVolumeName)
	case c.Name == RootVolume:
		return nil, no(errs.Exists, "it is the volume that every cluster has")
	case c.Entry == "" || len(c.Entry) > MaxText || c.Dir == 0:
		return nil, no(errs.Invalid, "a mount entry has a directory, and a name of 1 to %d bytes", MaxText)
	}
	if v, ok := t.volumeNamed(t.count.Volumes, c.Name); ok {
		if v.State == VolumeMaking && v.Dir == c.Dir && v.Entry == c.Entry {
			return &v, done
		}
		return nil, no(errs.Exists, "there is such a volume: it is %s", v.State)
	}
	if r := t.checkVolumeLimit(); r.refused() {
		return nil, r
	}
	if in := c.Dir.Volume(); in != 0 {
		if v, ok := t.volume(in); !ok || v.State == VolumeDeleting {
			return nil, no(errs.NotFound, "the volume in which it is to be mounted is being deleted, or gone")
		}
	}
	var voters []ids.Node
	stores := false
	for _, n := range slices.Compact(slices.Sorted(slices.Values(c.Voters))) {
		m := t.member(n)
		switch {
		case m == nil || !m.State.Belongs() || m.Role == RoleClient:
			return nil, no(errs.Invalid, "%s keeps no volumes", n)
		case m.State == Leaving: // it may never hear of the group, which would count on its vote
			continue
		}
		voters = append(voters, n)
		stores = stores || m.Role == RoleStore
	}
	if !stores {
		return nil, no(errs.Invalid, "a volume without a storing node")
	}
	t.count.NextVolume = max(t.count.NextVolume, 1)
	v := &Volume{ID: t.count.NextVolume, Name: c.Name, State: VolumeMaking, Dir: c.Dir, Entry: c.Entry, Voters: voters, Maker: t.rights.who, Created: t.now}
	if t.count.Rules >= PlacementRules {
		v.Placement.Voters = voters
	}
	t.count.NextVolume++
	t.saveVolume(v)
	return v, done
}

func (t *txn) checkVolumeLimit() Refusal {
	switch c := &t.count; {
	case !c.Volumes.Indexed:
		if n := len(t.volumes()); n >= maxUnindexedVolumes || c.NextVolume > ids.MaxVolume {
			return no(errs.NoSpace, "there are %d volumes, limit %d", n, maxUnindexedVolumes)
		}
	case c.Volumes.Count >= MaxVolumes:
		return no(errs.NoSpace, "the cluster has %d volumes, which is the limit; delete one first", c.Volumes.Count)
	case c.NextVolume > ids.MaxVolume:
		return no(errs.NoSpace, "the cluster has used all %d volume numbers, which are never reused", ids.MaxVolume)
	}
	return done
}

func (t *txn) updateVolume(c *UpdateVolume) (*Volume, Refusal) {
	v, ok := t.volume(c.ID)
	if !ok {
		return nil, no(errs.NotFound, "no volume %d", c.ID)
	}
	was := v
	switch {
	case c.Delete && !c.Keep && c.Mount == 0:
		if name := t.volumeInside(v.ID); name != "" {
			return nil, no(errs.NotEmpty, "volume %s stands in it", name)
		}
		for _, s := range t.shares() {
			if s.Root.Volume() == v.ID {
				return nil, no(errs.NotEmpty, "share %s exports a directory in it; run unum share remove %[1]s first", s.Name)
			}
		}
		v.State = VolumeDeleting
	case c.Keep && !c.Delete && c.Mount == 0:
		if v.State = VolumeMounted; v.Mount == 0 {
			v.State = VolumeMaking
		}
	case c.Mount != 0 && !c.Delete && !c.Keep:
		if v.State == VolumeDeleting {
			return nil, no(errs.Stale, "it is being deleted")
		}
		v.Mount, v.State = c.Mount, VolumeMounted
	default:
		return nil, no(errs.Invalid, "one of mount, delete and keep")
	}
	if v.State != was.State || v.Mount != was.Mount {
		t.saveVolume(&v)
	}
	return &v, done
}

// dropVolume forgets a volume that was to be deleted; its nodes then forget what
// they have of it.
func (t *txn) dropVolume(id ids.Volume) (*Volume, Refusal) {
	v, ok := t.volume(id)
	switch {
	case !ok:
		return nil, no(errs.NotFound, "no volume %d", id)
	case v.State != VolumeDeleting:
		return nil, no(errs.Invalid, "it is %s, and not to be deleted", v.State)
	}
	t.deleteVolume(&v)
	return &v, done
}

// Volumes lists the volumes.
type Volumes struct {
	List []Volume   `cbor:"1,keyasint,omitempty"` // by number, without the root volume
	Next ids.Volume `cbor:"2,keyasint,omitempty"` // all from here on are still to come; those before it that are not listed are gone for good
	Root Volume     `cbor:"3,keyasint,omitzero"`
}

// Volumes returns the volumes.
func (v View) Volumes() (out Volumes, err error) {
	defer kv.Catch(&err)
	c := v.s.counters() // first: a volume that is made meanwhile is then one to come
	out.Next = max(c.NextVolume, 1)
	out.Root, _ = v.s.volumeRecord(0)
	if c.Volumes.Indexed {
		out.List = v.s.volumes()
	} else if out.List = v.s.unindexedVolumes(); len(out.List) > 0 && out.List[0].ID == 0 {
		out.Root, out.List = out.List[0], out.List[1:]
	}
	return out, nil
}

// Volume returns one volume, which may be the root volume; class NotFound if there is none.
func (v View) Volume(id ids.Volume) (_ Volume, err error) {
	defer kv.Catch(&err)
	x, ok := v.s.volumeRecord(id)
	if !ok {
		return x, errs.E(errs.NotFound, "", "", "there is no volume %d", id)
	}
	if !v.s.counters().Volumes.Indexed {
		x.Settings = v.s.listedSettings()[id]
	}
	return x, nil
}

// VolumeNamed is Volume for a name.
func (v View) VolumeNamed(name string) (_ Volume, err error) {
	defer kv.Catch(&err)
	x, ok := v.s.volumeNamed(v.s.counters().Volumes, name)
	if !ok && name != RootVolume {
		return x, errs.E(errs.NotFound, "", "", "there is no such volume")
	}
	return v.Volume(x.ID)
}
