package catalog

import (
	"context"
	"log/slog"
	"math"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/sched/power"
	"github.com/unum-os/unum/internal/store/placement"
)

// Config holds the dependencies of a Catalog.
type Config struct {
	Self    ids.Node
	Role    state.Role
	Log     *slog.Logger
	File    *datadir.NodeFile
	State   *stateclient.Client
	Changed func() // wakes the reconciler; must not block
}

// Catalog is a node's copy of the members, volumes and settings. Callers must not modify what it returns.
type Catalog struct {
	cfg Config

	now       atomic.Pointer[contents]
	lastTable atomic.Pointer[storedTable]
	changed   notify.Broadcast
	decoded   atomic.Pointer[memberList]
	index     atomic.Pointer[memberIndex]

	mu       sync.Mutex // serializes changes of now
	revision uint64     // of the cluster state, as of now
	volumes  volumeFollower
}

// New creates the Catalog.
func New(cfg Config) *Catalog {
	cat := &Catalog{cfg: cfg, revision: cfg.File.Info().Revision}
	cat.volumes.index = newVolumeIndex(1)
	cat.now.Store(&contents{volumes: cat.volumes.index.publish()})
	return cat
}

// contents is an immutable, indexed Snapshot.
type contents struct {
	members   map[ids.Node]state.Member
	volumes   *volumeIndex
	policy    policy.Policy
	patience  patience.Choice
	drained   []ids.Node
	power     map[ids.Node]power.Summary
	placement *Placement // nil: the cluster state has no placement table

	maintenance       map[ids.Node]int64
	version, intended clusterversion.Version
}

// Sync is Refresh after a read barrier.
func (cat *Catalog) Sync(ctx context.Context) error {
	if err := cat.cfg.State.Sync(ctx); err != nil {
		return err
	}
	return cat.Refresh()
}

// Preload sets the members alone, before the replica of the cluster state is open.
func (cat *Catalog) Preload(members []state.Member) {
	c := &contents{members: map[ids.Node]state.Member{}, volumes: cat.now.Load().volumes}
	for _, m := range members {
		c.members[m.ID] = m
	}
	cat.now.Store(c)
}

// ResetRevision makes Set accept any revision again, because a recovery may have lost the latest ones.
func (cat *Catalog) ResetRevision() {
	cat.mu.Lock()
	defer cat.mu.Unlock()
	cat.revision = 0
}

// Policy returns the scheduling policy.
func (cat *Catalog) Policy() policy.Policy { return cat.now.Load().policy }

// Patience returns how long the cluster waits for an outage to pass.
func (cat *Catalog) Patience() time.Duration { return cat.now.Load().patience.Or(patience.Default) }

// DrainedNodes lists the nodes that have a drain mark.
func (cat *Catalog) DrainedNodes() []ids.Node { return cat.now.Load().drained }

// Drained reports whether a node takes no jobs, because it has a drain mark or is resting.
func (cat *Catalog) Drained(p ids.Node) bool {
	return slices.Contains(cat.DrainedNodes(), p) || cat.Resting(p)
}

// Power returns a node's power state.
func (cat *Catalog) Power(p ids.Node) power.Summary { return cat.now.Load().power[p] }

// Resting reports whether a node is going to sleep, asleep or waking.
func (cat *Catalog) Resting(p ids.Node) bool { return cat.Power(p).Phase != "" }

// Refresh reloads the catalog from the local replica of the cluster state, if there is one.
func (cat *Catalog) Refresh() error {
	if cat.cfg.Role != state.RoleStore {
		return nil
	}
	for {
		l, err := cat.read(cat.VolumeCursor(), math.MaxInt)
		if err != nil {
			cat.cfg.Log.Error("cannot read the members", "err", err)
			return err
		}
		if !cat.Set(l) || !cat.Incomplete() {
			return nil
		}
	}
}

// volumePage is how many bytes of volumes ReadAfter returns, of the 4 MiB that a message may have.
const volumePage = 1 << 20

// Read returns a Snapshot of the local replica, with all volumes.
func (cat *Catalog) Read() (Snapshot, error) { return cat.read(0, math.MaxInt) }

// ReadAfter is Read with one page of the volumes that have changed after another catalog's VolumeCursor.
func (cat *Catalog) ReadAfter(cursor uint64) (Snapshot, error) { return cat.read(cursor, volumePage) }

// VolumeCursor returns the revision after which Set needs the changes of volumes.
func (cat *Catalog) VolumeCursor() uint64 {
	cat.mu.Lock()
	defer cat.mu.Unlock()
	return cat.volumes.cursor
}

// Incomplete reports whether Set needs more changes of volumes before it can show those that it has got.
func (cat *Catalog) Incomplete() bool {
	cat.mu.Lock()
	defer cat.mu.Unlock()
	return cat.volumes.incomplete
}

func (cat *Catalog) read(cursor uint64, limit int) (l Snapshot, err error) {
	err = cat.cfg.State.Snapshot(func(v state.View) error {
		l, err = cat.readSnapshot(v, cursor, limit)
		return err
	})
	return l, err
}

func (cat *Catalog) readSnapshot(v state.View, cursor uint64, limit int) (l Snapshot, err error) {
	if l.Revision, err = v.Revision(); err == nil {
		if l.Volumes, err = v.VolumeChanges(cursor, limit); err == nil {
			l.Members, err = cat.readMembers(v)
		}
	}
	if err == nil {
		l.Blocks, err = cat.readTable(v.Get)
	}
	if err == nil {
		l.Drained, err = readDrainedNodes(v)
	}
	if err == nil {
		l.Maintenance, err = readMaintenance(v)
	}
	if err == nil {
		l.Power, err = readPowerSummaries(v)
	}
	if err == nil {
		l.Version, l.Intended, err = readVersions(v)
	}
	if err != nil {
		return l, err
	}
	if k, err := v.Get(patience.Key); err == nil {
		l.Patience, _ = patience.Parse(string(k.Value)) // an invalid value selects the default
	} else if !errs.Has(err, errs.NotFound) {
		return l, err
	}
	k, err := v.Get(policy.Setting)
	if errs.Has(err, errs.NotFound) {
		return l, nil
	}
	l.Policy = policy.Policy(k.Value).Known()
	return l, err
}

// Set replaces the content unless l is older, and reports whether it did.
func (cat *Catalog) Set(l Snapshot) bool {
	m := cat.byID(l.Members)
	cat.mu.Lock()
	defer cat.mu.Unlock()
	if l.Revision < cat.revision {
		return false
	}
	cat.revision = l.Revision
	placed := cat.Placement()
	if len(l.Blocks.Nodes) == 0 {
		placed = nil
	} else if placed == nil || !reflect.DeepEqual(placed.Table, l.Blocks) {
		placed = NewPlacement(l.Blocks)
	}
	volumes := cat.volumes.apply(&l.Volumes, cat.now.Load().volumes)
	cat.now.Store(&contents{members: m, volumes: volumes, policy: l.Policy, patience: l.Patience, drained: l.Drained, power: l.Power, placement: placed, maintenance: l.Maintenance,
		version: l.Version, intended: l.Intended})
	cat.cfg.Changed()
	cat.changed.Notify()
	return true
}

// Snapshot is the catalog's content at one revision, as nodes exchange it.
type Snapshot struct {
	Members  []state.Member      `cbor:"1,keyasint"`
	Alive    []ids.Node          `cbor:"2,keyasint"` // as the node that answers believes
	Revision uint64              `cbor:"3,keyasint"` // of the cluster state
	Volumes  state.VolumeChanges `cbor:"11,keyasint"`
	Policy   policy.Policy       `cbor:"5,keyasint,omitempty"` // by which jobs are placed, as it was set
	Blocks   placement.Table     `cbor:"6,keyasint,omitzero"`  // who keeps which
	Drained  []ids.Node          `cbor:"8,keyasint,omitempty"`
	Wall     int64               `cbor:"9,keyasint,omitempty"` // the sender's time of day, in Unix nanoseconds
	Patience patience.Choice     `cbor:"10,keyasint,omitempty"`

	Power       map[ids.Node]power.Summary `cbor:"120,keyasint,omitempty"`
	Maintenance map[ids.Node]int64         `cbor:"121,keyasint,omitempty"` // when it ends, in Unix seconds

	Version  clusterversion.Version `cbor:"122,keyasint,omitempty"`
	Intended clusterversion.Version `cbor:"123,keyasint,omitempty"` // see Intent
}
