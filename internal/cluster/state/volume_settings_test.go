package state

import (
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

func (r *replica) indexVolumes() {
	r.t.Helper()
	r.must(supports(1, VolumeRules))
	r.must(supports(3, VolumeRules))
}

func addVolume(name string, dir ids.Inode) Command {
	return Command{AddVolume: &AddVolume{Name: name, Dir: dir, Entry: name, Voters: []ids.Node{1}}}
}

func (r *replica) settingsCommand(name, settings string) Command {
	r.t.Helper()
	v, err := r.view().VolumeNamed(name)
	if err != nil {
		r.t.Fatalf("%v", err)
	}
	var value []byte
	if settings != "" {
		value = []byte(settings)
	}
	c, err := r.view().SettingsCommand(v, value)
	if err != nil {
		r.t.Fatalf("%v", err)
	}
	return c
}

// wantSettings checks that the key, the list of keys, the records and their changes all have these settings.
func (r *replica) wantSettings(want string) Key {
	r.t.Helper()
	k, _ := r.view().Get(VolumesKey)
	listed, _, _ := r.view().List(VolumesKey, "", 1)
	vs, _ := r.view().Volumes()
	changes, _ := r.view().VolumeChanges(0, 1<<20)
	slices.SortFunc(changes.Changed, func(a, b Volume) int { return int(a.ID) - int(b.ID) })
	for _, got := range [][]byte{k.Value, listed[0].Value, joinSettings(append([]Volume{vs.Root}, vs.List...)), joinSettings(changes.Changed)} {
		if string(got) != want {
			r.t.Fatalf("the settings are %s, want %s", got, want)
		}
	}
	return k
}

func TestVolumeSettingsAreConverted(t *testing.T) {
	r := people(t)
	defer r.close()
	f := &follower{r: r, rev: r.info().Revision, seen: watched(t, r.db)}
	must := func(c Command) { t.Helper(); r.must(c); f.check() }
	must(addVolume("a", 1))
	must(addVolume("b", ids.Volume(1).Root()))
	must(r.settingsCommand("b", `{"id":2,"quota":7}`))
	must(r.settingsCommand(RootVolume, `{"id":0,"copies":2}`))
	const both = `[{"id":0,"copies":2},{"id":2,"quota":7}]`
	r.wantSettings(both)
	late := r.settingsCommand("a", `{"id":1,"quota":1}`)

	must(supports(1, VolumeRules))
	must(supports(3, VolumeRules))
	k := r.wantSettings(both)
	r.refuse(late, errs.Stale, "")
	r.refuse(addVolume("b", 1), errs.Exists, "")
	r.refuse(Command{UpdateVolume: &UpdateVolume{ID: 1, Delete: true}}, errs.NotEmpty, "volume b")
	r.refuse(Command{UpdateVolume: &UpdateVolume{ID: 0, Delete: true}}, errs.NotFound, "")

	set := r.settingsCommand("a", `{"id":1,"quota":1}`)
	other := r.settingsCommand("b", "")
	must(set)
	must(other) // another volume's change is no conflict
	r.refuse(set, errs.Stale, "")
	r.refuse(r.settingsCommand("a", `{"id":2}`), errs.Invalid, "")
	set = r.settingsCommand("a", `{"id":1}`)
	set.Who = everybody["ana of store"]
	if res := r.do(set); !res.Denied() {
		t.Fatalf("a user has set a volume: %+v", res)
	}
	r.refuse(Command{Put: &Put{Key: VolumesKey, Value: []byte(both), Expect: &k.Mod}}, errs.Stale, "")

	// Programs that use the key.
	k = r.wantSettings(`[{"id":0,"copies":2},{"id":1,"quota":1}]`)
	for _, bad := range []string{"", "{}", "[1]", "[null]", `[{"id":-1}]`} {
		r.refuse(Command{Put: &Put{Key: VolumesKey, Value: []byte(bad)}}, errs.Invalid, "unum volume set")
	}
	r.refuse(Command{Put: &Put{Key: VolumesKey, Value: []byte(`[{"id":3}]`)}}, errs.NotFound, "")
	must(Command{Put: &Put{Key: VolumesKey, Value: []byte(both), Expect: &k.Mod}})
	r.wantSettings(both)
	must(Command{UpdateVolume: &UpdateVolume{ID: 2, Delete: true}})
	must(Command{DropVolume: 2})
	must(Command{Put: &Put{Key: VolumesKey, Value: []byte(both)}})
	r.wantSettings(`[{"id":0,"copies":2}]`)
	must(Command{UpdateVolume: &UpdateVolume{ID: 1, Delete: true}})
	must(Command{Delete: &Delete{Key: VolumesKey}})
	if v, err := r.view().Volume(0); err != nil || v.Settings != nil {
		t.Fatalf("the key is deleted, but the root volume is %+v, %v", v, err)
	}
	r.replay()
}

// countingReader counts the keys that are read, and the scans of volumes.
type countingReader struct {
	pebble.Reader
	gets, scans int
}

func (c *countingReader) Get(key []byte) ([]byte, io.Closer, error) {
	c.gets++
	return c.Reader.Get(key)
}

func (c *countingReader) NewIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	if o.LowerBound[len(space.Key())] == tagVolume {
		c.scans++
	}
	return c.Reader.NewIter(o)
}

func TestVolumeCommandsReadNoOtherVolumes(t *testing.T) {
	r := people(t)
	defer r.close()
	r.indexVolumes()
	for i := range 20 {
		r.must(addVolume(fmt.Sprint("v", i), 1))
	}
	for _, c := range []Command{addVolume("new", 1), r.settingsCommand("v3", `{"id":4}`), {UpdateVolume: &UpdateVolume{ID: 4, Delete: true}}, {DropVolume: 4}} {
		b := r.db.NewIndexedBatch()
		reader := &countingReader{Reader: b}
		x := &txn{store: newStore(reader, b, space), index: r.index + 1, count: r.info().Counters, cache: new(Machine).cacheOf(0)}
		c.Who, c.Client, c.Seq, c.Acked = everybody["root of store"], 1, r.seq+1, r.seq+1
		if res := x.command(wire.MustMarshal(c)); res.Refusal.refused() || reader.scans > 0 || reader.gets > 15 {
			t.Errorf("%+v: %+v after %d scans and %d reads", c, res.Refusal, reader.scans, reader.gets)
		}
		b.Close()
		r.must(c)
	}
}

func FuzzSplitSettings(f *testing.F) {
	f.Add([]byte(`[{"id":1,"quota":7}, {"id":1}, {}]`))
	f.Fuzz(func(t *testing.T, b []byte) {
		all, _ := splitSettings(b)
		for id, settings := range all {
			again, _ := splitSettings(joinSettings([]Volume{{Settings: settings}}))
			if string(again[id]) != string(settings) {
				t.Errorf("%s became %s", settings, again[id])
			}
		}
	})
}
