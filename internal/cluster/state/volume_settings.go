package state

import (
	"bytes"
	"encoding/json"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// VolumesKey is the key that lists the settings of all volumes, as a JSON array of Volume.Settings. Below VolumeRules
// the settings are stored there. From then on the key is a view of the records for programs that read, write or watch
// it: only its revisions are stored.
const VolumesKey = "settings/volumes"

// SetVolume replaces a volume's settings, unless its record has changed since the revision Mod.
type SetVolume struct {
	ID       ids.Volume `cbor:"1,keyasint"`
	Mod      uint64     `cbor:"2,keyasint,omitempty"`
	Settings []byte     `cbor:"3,keyasint,omitempty"`
}

// SettingsCommand returns the command that replaces a volume's settings, under the cluster's current rules. The
// command fails with class Stale or Exists if the settings have changed since this view, which must be a snapshot.
func (v View) SettingsCommand(x Volume, settings []byte) (c Command, err error) {
	info, err := v.Info()
	if err != nil || info.Volumes.Indexed {
		return Command{Rules: VolumeRules, SetVolume: &SetVolume{ID: x.ID, Mod: x.Mod, Settings: settings}}, err
	}
	k, err := v.Get(VolumesKey)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return c, err
	}
	vs, err := v.Volumes()
	all := append([]Volume{vs.Root}, vs.List...)
	for i := range all {
		if all[i].ID == x.ID {
			all[i].Settings = settings
		}
	}
	return Command{Put: &Put{Key: VolumesKey, Value: joinSettings(all), Expect: &k.Mod}}, err
}

// settingsID returns the volume that a value of Volume.Settings names.
func settingsID(settings []byte) (ids.Volume, bool) {
	var s *struct {
		ID ids.Volume `json:"id"`
	}
	if json.Unmarshal(settings, &s) != nil || s == nil {
		return 0, false
	}
	return s.ID, true
}

// splitSettings parses a value of VolumesKey. A volume's first entry counts.
func splitSettings(value []byte) (map[ids.Volume][]byte, bool) {
	var list []json.RawMessage
	if json.Unmarshal(value, &list) != nil {
		return nil, false
	}
	all := map[ids.Volume][]byte{}
	for _, settings := range list {
		id, ok := settingsID(settings)
		if !ok {
			return nil, false
		}
		if all[id] == nil {
			all[id] = settings
		}
	}
	return all, true
}

// listedSettings returns the settings that VolumesKey stores below VolumeRules. An invalid list counts as empty.
func (s *store) listedSettings() map[ids.Volume][]byte {
	var k Key
	s.Load(s.keyKey(VolumesKey), &k)
	settings, _ := splitSettings(k.Value)
	return settings
}

func joinSettings(all []Volume) []byte {
	b := []byte{'['}
	for i := range all {
		if s := all[i].Settings; s != nil {
			if len(b) > 1 {
				b = append(b, ',')
			}
			b = append(b, s...)
		}
	}
	return append(b, ']')
}

// fill gives VolumesKey its value.
func (s *store) fill(k *Key) {
	if k.Key == VolumesKey && s.counters().Volumes.Indexed {
		k.Value = joinSettings(s.volumeRecords())
	}
}

func (t *txn) setVolume(c *SetVolume) (*Volume, Refusal) {
	v, ok := t.volumeRecord(c.ID)
	switch id, valid := settingsID(c.Settings); {
	case !t.count.Volumes.Indexed:
		return nil, no(errs.NotSupported, "the volumes have not been converted yet")
	case !ok:
		return nil, no(errs.NotFound, "no volume %d", c.ID)
	case len(c.Settings) > MaxValue:
		return nil, no(errs.TooLarge, "the settings take %d bytes; the limit is %d", len(c.Settings), MaxValue)
	case len(c.Settings) > 0 && (!valid || id != c.ID):
		return nil, no(errs.Invalid, "the settings are not a JSON object with the volume's id")
	case c.Mod != v.Mod:
		return nil, no(errs.Stale, "volume %s has changed meanwhile", v.Name)
	}
	if t.replaceSettings(&v, c.Settings) {
		t.touchVolumesKey()
	}
	return &v, done
}

// replaceSettings reports whether the settings have changed.
func (t *txn) replaceSettings(v *Volume, settings []byte) bool {
	if bytes.Equal(v.Settings, settings) {
		return false
	}
	if v.Settings = nil; len(settings) > 0 {
		v.Settings = settings
	}
	t.saveVolume(v)
	return true
}

// putVolumesKey distributes a value of VolumesKey to the records. It ignores the entries of deleted volumes.
func (t *txn) putVolumesKey(value []byte) Refusal {
	settings, ok := splitSettings(value)
	if !ok {
		return no(errs.Invalid, "the value of %s must be a JSON array of objects with a volume's id; use unum volume set", VolumesKey)
	}
	var last ids.Volume
	for id := range settings {
		last = max(last, id)
	}
	if last >= max(t.count.NextVolume, 1) {
		return no(errs.NotFound, "no volume %d", last)
	}
	t.replaceAllSettings(settings)
	return done
}

func (t *txn) replaceAllSettings(settings map[ids.Volume][]byte) {
	for _, v := range t.volumeRecords() {
		t.replaceSettings(&v, settings[v.ID])
	}
}

// touchVolumesKey gives VolumesKey a new revision, which it returns, and tells its watchers.
func (t *txn) touchVolumesKey() uint64 {
	dbKey := t.keyKey(VolumesKey)
	was := t.keyMeta(VolumesKey, dbKey)
	use := t.usage(settingsUse)
	*use = use.with(VolumesKey, was, nil)
	return t.writeKey(dbKey, was, settingsUse, nil)
}
