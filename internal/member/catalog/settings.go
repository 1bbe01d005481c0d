package catalog

import (
	"cmp"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/store/erasure"
)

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

	FileQuota uint64 `cbor:"20,keyasint,omitempty" json:"file_quota,omitempty"`
	// UserQuota and UserFileQuota apply to each owner, and Users lists the exceptions, sorted by UID.
	UserQuota     uint64            `cbor:"21,keyasint,omitempty" json:"user_quota,omitempty"`
	UserFileQuota uint64            `cbor:"22,keyasint,omitempty" json:"user_file_quota,omitempty"`
	Users         []quota.Exception `cbor:"23,keyasint,omitempty" json:"users,omitempty"`

	Mirror MirrorSettings `cbor:"24,keyasint,omitzero" json:"mirror,omitzero"`
	// PromotedFrom names the former source of a promoted mirror, until that no longer offers a writable volume.
	PromotedFrom string `cbor:"25,keyasint,omitempty" json:"promoted_from,omitempty"`
	// Require lists the labels of those who may have its files (package datapolicy).
	Require string `cbor:"26,keyasint,omitempty" json:"require,omitempty"`
}

// MirrorSettings make a volume follow that of the same name at a linked site.
type MirrorSettings struct {
	Site    string        `cbor:"1,keyasint" json:"site"`
	Every   time.Duration `cbor:"2,keyasint" json:"every"`
	Keep    time.Duration `cbor:"3,keyasint" json:"keep"`
	Limit   uint64        `cbor:"4,keyasint,omitempty" json:"limit,omitempty"`   // bytes per second
	Promote bool          `cbor:"5,keyasint,omitempty" json:"promote,omitempty"` // it is becoming an ordinary volume
}

// IsMirror reports whether a volume is a mirror.
func (cat *Catalog) IsMirror(v ids.Volume) bool {
	r := cat.now.Load().volumes.get(v)
	return r != nil && r.settings.Mirror.Site != ""
}

// Limits returns the volume's quotas.
func (s VolumeSettings) Limits() quota.Limits {
	return quota.Limits{Volume: quota.Amount{Bytes: s.Quota, Files: s.FileQuota}, User: quota.Amount{Bytes: s.UserQuota, Files: s.UserFileQuota}, Users: s.Users}
}

// HasLayout reports whether the volume has its own number of copies, or erasure coding.
func (s VolumeSettings) HasLayout() bool { return s.Copies != 0 || s.EC.Valid() }

// SettingsOf decodes a record's settings. It ignores invalid values, which unum record put may have stored.
func SettingsOf(v state.Volume) (s VolumeSettings) {
	if v.Settings == nil || json.Unmarshal(v.Settings, &s) != nil {
		return VolumeSettings{ID: v.ID}
	}
	if s.Copies < 1 || s.Copies > MaxCopies {
		s.Copies = 0
	}
	slices.SortFunc(s.Users, func(a, b quota.Exception) int { return cmp.Compare(a.UID, b.UID) })
	if !s.EC.Valid() {
		s.EC = erasure.Layout{}
	}
	if s.Offline && s.Session {
		s.Offline, s.Session = false, false
	}
	return s
}

// Encode returns the value for state.Volume.Settings, which is nil if all settings have their defaults.
func (s VolumeSettings) Encode() []byte {
	if reflect.DeepEqual(s, VolumeSettings{ID: s.ID}) {
		return nil
	}
	b, err := json.Marshal(s)
	if err != nil {
		panic(err) // numbers and booleans
	}
	return b
}

// Settings returns a volume's settings.
func (cat *Catalog) Settings(v ids.Volume) VolumeSettings {
	if r := cat.now.Load().volumes.get(v); r != nil {
		return r.settings
	}
	return VolumeSettings{ID: v}
}

// LayoutCount returns the length of Layouts without copying them.
func (cat *Catalog) LayoutCount() int { return cat.now.Load().volumes.layouts.Len() }

// Layouts lists the settings for which HasLayout is true, by the volume's number.
func (cat *Catalog) Layouts() (all []VolumeSettings) {
	layouts := cat.now.Load().volumes.layouts
	all = slices.Grow(all, layouts.Len())
	layouts.Ascend(func(r keyed[ids.Volume]) bool {
		all = append(all, r.settings)
		return true
	})
	return all
}
