package node

import (
	"context"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/gateway/procfs"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/node/observer"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// serverParts are what only a server node has: its core, in the order of the layers, and the features on top. On other
// nodes the parts are nil.
type serverParts struct {
	*memberParts
	store  storeParts
	fs     fileParts
	mount  mountParts
	job    jobParts
	events eventParts

	features []feature
	provided provided
	above    serverHooks
}

// serverHooks are the calls from the serverParts up to the parts that Node builds last.
type serverHooks struct {
	describeMember func(context.Context, state.Member) *api.Member
	loads          func(context.Context) (*api.LoadsResponse, error)
	leaving        func() bool
}

// eventParts record what has happened, for people.
type eventParts struct {
	interruptions observer.Interruptions
	history       *events.Log
	recorder      *events.Recorder
}

func newServerParts(m *memberParts, above serverHooks) *serverParts {
	s := &serverParts{memberParts: m, above: above}
	s.store.memberParts = m
	s.fs.memberParts, s.fs.store = m, &s.store
	s.mount.memberParts, s.mount.store, s.mount.fs = m, &s.store, &s.fs
	s.job.memberParts, s.job.fs, s.job.mount = m, &s.fs, &s.mount
	return s
}

// openServer builds the layers from the bottom up. The hooks of each are all the calls that it makes upwards. They look
// the later part up when they are called.
func (s *serverParts) openServer(undo *cleanup) error {
	err := s.store.open(undo, storeHooks{flush: s.flush, bases: func(yield func(ids.BlockName) bool) error { return s.fs.tree.Bases(yield) }})
	if err != nil {
		return err
	}
	err = s.fs.open(undo, fileHooks{
		mounted:    s.mount.mounted.Load,
		evictJobs:  func(why string) { s.job.manager.Evict(why) },
		disownJobs: func(m idmap.Map) { s.job.manager.Disown(m) },
	})
	if err != nil {
		return err
	}
	if err := s.recovery.FenceWithout(func(b ids.BlockName) bool { return s.store.segments.Has(b) }); err != nil {
		return err
	}
	s.openEvents()
	s.mount.openForJobs()
	err = s.job.open(jobHooks{
		events: s.events.recorder, notify: s.provided.notifyOfJob, leaving: s.above.leaving,
		secrets: func(owner uint32, names []string) (map[string][]byte, error) {
			return s.provided.secrets.Open(owner, names)
		},
		crowding: func(service string, job ids.Job) map[ids.Node]int {
			return s.provided.controller.Crowding(service, job)
		},
		heirs: func(ctx context.Context, current bool) (container.Heirs, error) {
			return s.provided.controller.Heirs(ctx, s.id, current)
		},
		held: func(service string, job ids.Job) bool { return s.provided.controller.Held(service, job) },
	})
	if err != nil {
		return err
	}
	err = s.mount.open(undo, procfs.Config{
		Sites: s.fs.remote, Visitors: s.job.abroad, Jobs: s.job.home, Members: s.catalog.Members, Node: s.above.describeMember, Load: s.tracker.Load,
		Volumes: s.catalog.AllVolumes, VolumeNamed: s.catalog.VolumeNamed, Volume: s.fs.volumes.Describe,
	})
	if err != nil {
		return err
	}
	s.job.files.Sessions, s.job.files.Watch = s.mount.sessions, s.mount.watch
	for _, open := range features {
		f, err := open(s)
		if err != nil {
			return err
		}
		s.features = append(s.features, f)
	}
	return nil
}

func (s *serverParts) openEvents() {
	e := &s.events
	e.history = events.NewLog(s.state)
	e.recorder = events.NewRecorder(events.RecorderConfig{
		Self: s.id, Log: s.log("events"), Clock: s.cfg.Clock, History: e.history, FS: s.cfg.FS, Path: s.cfg.dir().Join(datadir.FileEvents),
	})
	if s.state.Group().Status().Term > 0 && !s.file.Info().Founding { // a node that has just joined knows no term
		name := s.id.String()
		if s.cfg.Hostname != name {
			name += " (" + s.cfg.Hostname + ")"
		}
		e.recorder.Record(events.Event{Kind: events.NodeRestarted, Text: "the daemon of " + name + " has started again"})
	}
}

// serverCollectors returns the metrics of the core and of all features.
func (s *serverParts) serverCollectors() []prometheus.Collector {
	st := &s.store
	cs := slices.Concat(st.segments.Collectors(), st.blocks.Collectors(), st.servers.Collectors(), st.tx.Collectors(), s.fs.tree.Collectors(),
		s.mount.fuse.Collectors(), s.job.manager.Collectors())
	// These two show whether the cost of work follows what has changed.
	cs = append(cs,
		metric.CounterFunc("unum_group_keys_read_total", "Keys read of the volumes' metadata and the cluster state.", func() float64 { return float64(kv.KeysRead()) }),
		metric.CounterFunc("unum_block_claims_read_total", "Keys read of the records of which volumes need this node's blocks.", func() float64 { return float64(st.claims.Reads()) }),
	)
	for _, f := range s.features {
		cs = append(cs, f.collectors...)
	}
	return cs
}

// The remaining methods implement memberHooks.

// volumeMachine returns a volume's state machine. A witness has none.
func (s *serverParts) volumeMachine(v ids.Volume) multiraft.Machine {
	if s.file.Role == state.RoleWitness {
		return nil
	}
	return s.store.newMachine(v)
}

func (s *serverParts) replicaAdded(g *multiraft.Group) { s.store.serveReplica(g) }

// replicaDropping stops the server of a replica that is about to be erased.
func (s *serverParts) replicaDropping(v ids.Volume) {
	if s.file.Role == state.RoleStore {
		s.store.servers.Drop(v.Group())
	}
}

// volumeDeleted releases a deleted volume's client and blocks.
func (s *serverParts) volumeDeleted(v ids.Volume) {
	if s.file.Role != state.RoleStore {
		return
	}
	s.fs.tree.Drop(v)
	s.store.blocks.Journals.VolumeDeleted(v)
}

// dropCaches discards what the file system client and the job registry know of a group that a recovery resets.
func (s *serverParts) dropCaches(g ids.Group) {
	if s.file.Role != state.RoleStore {
		return
	}
	s.store.blocks.Collector.Recovering()
	const why = "the cluster was recovered after the loss of its majority"
	if v, is := g.Volume(); is {
		s.fs.tree.Abandon(v, why)
		s.store.tx.Interrupt(why)
		return
	}
	s.job.registry.SetRange(0, 0) // the recovered state may lack the grant
	// It may also lack the record of a missed fence, of which a node knows only if its session with the root volume is valid.
	if s.fs.tree.Until() == 0 {
		for _, v := range s.catalog.Volumes().List {
			s.fs.tree.Abandon(v.ID, why)
		}
	}
}

func (s *serverParts) claims() *claimdb.DB { return s.store.claims }

func (s *serverParts) flush(ctx context.Context) error { return s.fs.tree.Settle(ctx) }
