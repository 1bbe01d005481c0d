package catalog

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/store/erasure"
)

// Volumes returns the volumes other than the root volume.
func (cat *Catalog) Volumes() *state.Volumes { return &cat.now.Load().volumes }

// AllVolumes lists the volumes, beginning with the root volume.
func (cat *Catalog) AllVolumes() []state.Volume { return WithRoot(*cat.Volumes()) }

// AllSettings lists the settings of the volumes that have any.
func (cat *Catalog) AllSettings() []VolumeSettings { return cat.now.Load().settings }

// MountEntry returns the inode at which a volume is mounted, or 0.
func (cat *Catalog) MountEntry(v ids.Volume) ids.Inode {
	x, _ := cat.Volume(v)
	return x.Mount
}

// WithRoot prepends the root volume, which the cluster state does not list.
func WithRoot(vs state.Volumes) []state.Volume {
	return append([]state.Volume{{Name: state.RootVolume, State: state.VolumeMounted, Mount: ids.RootInode}}, vs.List...)
}

// Deleted reports whether a volume was deleted: its ID was assigned, but it is not listed. A list that is merely
// behind does not qualify.
func Deleted(vs *state.Volumes, v ids.Volume) bool {
	return v != 0 && v < vs.Next && !slices.ContainsFunc(vs.List, func(x state.Volume) bool { return x.ID == v })
}

// FindVolume returns nil if a volume exists, and class NotFound otherwise. It calls Sync before it gives up on
// an unknown ID.
func (cat *Catalog) FindVolume(ctx context.Context, v ids.Volume) error {
	for fresh := false; ; fresh = true {
		vs := cat.Volumes()
		switch {
		case slices.ContainsFunc(vs.List, func(x state.Volume) bool { return x.ID == v }):
			return nil
		case Deleted(vs, v) || fresh:
			return errs.E(errs.NotFound, "use volume", "", "volume %d no longer exists", v)
		}
		if err := cat.Sync(ctx); err != nil {
			return err
		}
	}
}

// Volume looks up a volume other than the root volume.
func (cat *Catalog) Volume(v ids.Volume) (state.Volume, bool) {
	vs := cat.Volumes()
	i := slices.IndexFunc(vs.List, func(x state.Volume) bool { return x.ID == v })
	if i < 0 {
		return state.Volume{}, false
	}
	return vs.List[i], true
}

// VolumesKey is the key in the cluster state that holds a JSON list of VolumeSettings.
const VolumesKey = "settings/volumes"

// VolumeSettings are the settings of one volume. A zero field means the cluster's default.
type VolumeSettings struct {
	ID         ids.Volume `cbor:"1,keyasint" json:"id"`
	Copies     int        `cbor:"2,keyasint,omitempty" json:"copies,omitempty"`
	Quota      uint64     `cbor:"3,keyasint,omitempty" json:"quota,omitempty"` // bytes that its files may take
	Compressed bool       `cbor:"4,keyasint,omitempty" json:"compressed,omitempty"`
	// Offline lets clients work in the volume while they are disconnected.
	Offline bool `cbor:"5,keyasint,omitempty" json:"offline,omitempty"`
	// Session selects session semantics: files are fetched at open and published at close. It excludes Offline.
	Session bool `cbor:"6,keyasint,omitempty" json:"session,omitempty"`
	// EC is the layout of the stripes that replace the copies of cold blocks.
	EC erasure.Layout `cbor:"7,keyasint,omitzero" json:"ec,omitzero"`
}

// ReadSettings reads VolumesKey and returns its modification revision. Invalid values are ignored.
func ReadSettings(get func(key string) (state.Key, error)) (list []VolumeSettings, mod uint64, err error) {
	k, err := get(VolumesKey)
	if errs.Has(err, errs.NotFound) {
		return nil, 0, nil
	}
	if json.Unmarshal(k.Value, &list) != nil {
		list = nil
	}
	for i := range list {
		if list[i].Copies < 1 || list[i].Copies > MaxCopies {
			list[i].Copies = 0
		}
		if !list[i].EC.Valid() {
			list[i].EC = erasure.Layout{}
		}
		if list[i].Offline && list[i].Session {
			list[i].Offline, list[i].Session = false, false
		}
	}
	return list, k.Mod, err
}

// Settings returns a volume's settings.
func (cat *Catalog) Settings(v ids.Volume) VolumeSettings {
	l := cat.AllSettings()
	if i := slices.IndexFunc(l, func(s VolumeSettings) bool { return s.ID == v }); i >= 0 {
		return l[i]
	}
	return VolumeSettings{ID: v}
}
