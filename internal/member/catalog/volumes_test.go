package catalog

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
)

// source is a cluster state without Raft.
type source struct {
	t     *testing.T
	db    *pebble.DB
	index uint64
}

var space = multiraft.NewSpace(ids.RecordGroup)

func newSource(t *testing.T) *source {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	s := &source{t: t, db: db}
	s.do(state.Command{Init: &state.Init{ClusterID: [16]byte{1}, Name: "c", CACert: []byte("pem"), Hostname: "h", Addr: "h:1", Key: state.KeyHash{1}, Now: 1}})
	return s
}

func (s *source) view() state.View { return state.NewView(s.db, space) }

func (s *source) do(c state.Command) {
	s.t.Helper()
	if s.index++; c.Who == (principal.Principal{}) {
		c.Who = principal.Principal{Node: 1, User: "root"}
	}
	c.Client, c.Seq, c.Acked = 1, s.index, s.index
	b := s.db.NewIndexedBatch()
	res := new(state.Machine).ApplyTo(b, space, s.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil || res.Refusal.Err != 0 {
		s.t.Fatalf("%+v: %+v, %v", c, res.Refusal, err)
	}
}

func (s *source) upgrade() {
	s.do(state.Command{Who: principal.Of(1), UpdateMember: &state.UpdateMember{Node: 1, Rules: state.Rules}})
}

// change creates, changes or deletes a volume. Names are reused.
func (s *source) change(rnd *rand.Rand) {
	name := fmt.Sprint("v", rnd.IntN(30))
	if rnd.IntN(20) == 0 {
		name = state.RootVolume
	}
	switch v, err := s.view().VolumeNamed(name); {
	case err != nil:
		s.do(state.Command{AddVolume: &state.AddVolume{Name: name, Dir: 1, Entry: name, Voters: []ids.Node{1}}})
	case v.ID != 0 && rnd.IntN(3) == 0:
		s.do(state.Command{UpdateVolume: &state.UpdateVolume{ID: v.ID, Delete: true}})
		s.do(state.Command{DropVolume: v.ID})
	default:
		c, _ := s.view().SettingsCommand(v, VolumeSettings{ID: v.ID, Quota: rnd.Uint64N(4), Copies: rnd.IntN(2)}.Encode())
		s.do(c)
	}
}

func (s *source) read(cat *Catalog, limit int) Snapshot {
	l, err := cat.readSnapshot(s.view(), cat.VolumeCursor(), limit)
	if err != nil {
		s.t.Fatal(err)
	}
	return l
}

// check compares the catalog with the cluster state.
func (s *source) check(cat *Catalog) {
	s.t.Helper()
	want, _ := s.view().Volumes()
	if got := cat.Volumes(); got.Next != want.Next || !reflect.DeepEqual(cat.AllVolumes(), WithRoot(want)) {
		s.t.Fatalf("the catalog has\n%+v, want\n%+v", got, want)
	}
	var layouts []VolumeSettings
	for _, v := range WithRoot(want) {
		if set := SettingsOf(v); set.Copies != 0 {
			layouts = append(layouts, set)
		}
		if x, _ := cat.VolumeNamed(v.Name); x.ID != v.ID || x.Name != v.Name || cat.Settings(v.ID).Quota != SettingsOf(v).Quota {
			s.t.Fatalf("%+v is found as %+v, with %+v", v, x, cat.Settings(v.ID))
		}
	}
	if !reflect.DeepEqual(cat.Layouts(), layouts) {
		s.t.Fatalf("the layouts are %+v, want %+v", cat.Layouts(), layouts)
	}
}

func newCatalog() *Catalog {
	return New(Config{Self: 2, File: datadir.NewNodeFile(datadir.Dir{}, datadir.Info{}), Changed: func() {}})
}

// A catalog gets small pages, some of them late, while the volumes change and the cluster is upgraded.
func TestCatalogFollowsVolumes(t *testing.T) {
	for seed := range uint64(10) {
		rnd, s, cat := rand.New(rand.NewPCG(seed, 1)), newSource(t), newCatalog()
		var late Snapshot
		var version uint64
		seen := map[ids.Volume]uint64{} // by a reader of VolumesChanged
		for step := range 150 {
			if step == 30 {
				s.upgrade()
			}
			for range rnd.IntN(4) {
				s.change(rnd)
			}
			l := s.read(cat, rnd.IntN(400))
			if cat.Set(l); !cat.Incomplete() {
				s.check(cat)
			}
			if cat.Set(late); rnd.IntN(3) == 0 {
				late = l
			}
			now, _ := s.view().Volumes()
			for _, v := range now.List {
				if cat.Deleted(v.ID) || Deleted(cat.Volumes(), v.ID) {
					t.Fatalf("seed %d: volume %d counts as deleted", seed, v.ID)
				}
			}
			want := map[ids.Volume]uint64{}
			for _, v := range cat.Volumes().List {
				want[v.ID] = v.Sum()
			}
			changed, next, all := cat.VolumesChanged(version)
			if version = next; all {
				seen = maps.Clone(want)
			}
			for _, id := range changed {
				if delete(seen, id); want[id] != 0 {
					seen[id] = want[id]
				}
			}
			if !maps.Equal(seen, want) {
				t.Fatalf("seed %d: a reader of the changes has %v, want %v", seed, seen, want)
			}
		}
	}
}

func TestOneChangeSendsOneVolume(t *testing.T) {
	rnd, s, cat := rand.New(rand.NewPCG(1, 1)), newSource(t), newCatalog()
	s.upgrade()
	for range 60 {
		s.change(rnd)
	}
	cat.Set(s.read(cat, math.MaxInt))
	_, version, _ := cat.VolumesChanged(0)

	dir := datadir.Dir{Path: "/", FS: disk.NewMem()}
	if err := dir.SaveRecord(datadir.FileCatalog, savedCatalog{Volumes: *cat.Volumes()}); err != nil {
		t.Fatal(err)
	}
	restarted := newCatalog()
	restarted.Restore(dir)
	s.check(restarted)

	s.do(state.Command{AddVolume: &state.AddVolume{Name: "new", Dir: 1, Entry: "new", Voters: []ids.Node{1}}})
	for _, c := range []*Catalog{cat, restarted} {
		l := s.read(c, math.MaxInt)
		if c.Set(l); len(l.Volumes.Changed) != 1 {
			t.Errorf("%d volumes were sent", len(l.Volumes.Changed))
		}
		s.check(c)
	}
	if changed, _, all := cat.VolumesChanged(version); all || !slices.Equal(changed, []ids.Volume{cat.Volumes().Next - 1}) {
		t.Errorf("changed: %v, all: %v", changed, all)
	}
}

// A forced recovery can undo changes that a catalog has seen, and reuse their revisions.
func TestCatalogNoticesAnotherHistory(t *testing.T) {
	cat := newCatalog()
	for seed, changes := range []int{20, 40, 10} {
		rnd, s := rand.New(rand.NewPCG(uint64(seed), 2)), newSource(t)
		s.upgrade()
		for range changes {
			s.change(rnd)
		}
		cat.ResetRevision()
		if cat.Set(s.read(cat, math.MaxInt)); cat.Incomplete() {
			cat.Set(s.read(cat, math.MaxInt))
		}
		s.check(cat)
	}
}

func TestSavedSettingsOfEarlierReleases(t *testing.T) {
	s := savedCatalog{Volumes: state.Volumes{List: []state.Volume{{ID: 1, Name: "v"}}, Next: 2}, Sets: []VolumeSettings{{ID: 1, Offline: true}, {Copies: 2}}}
	cat := newCatalog()
	if cat.Set(Snapshot{Volumes: s.changes()}); !cat.Settings(1).Offline || len(cat.Layouts()) != 1 || cat.Layouts()[0].Copies != 2 {
		t.Errorf("the settings are %+v", cat.Layouts())
	}
}

func TestVolumeOnItsWayToASurvivorIsNotLost(t *testing.T) {
	members := map[ids.Node]state.Member{1: {Role: state.RoleStore, State: state.Removed}, 2: {Role: state.RoleStore, State: state.Active}}
	removed, survivor := []ids.Node{1}, []ids.Node{2}
	for i, p := range []state.Placement{{Voters: removed}, {Voters: removed, Target: survivor}, {Voters: removed, Incoming: survivor}, {Voters: survivor}, {}} {
		if lost := Lost(&state.Volume{Placement: p}, members); lost != (i == 0) {
			t.Errorf("%+v: lost is %v", p, lost)
		}
	}
}
