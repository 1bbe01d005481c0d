// Package mirrors keeps read-only copies of other sites' volumes, and serves this cluster's volumes to theirs.
//
// The volume's settings say what is wanted. Its own log has the progress (meta.Mirror), and accepts changes only from
// the node that has last claimed it. The leader of the cluster state runs one updater for each mirror.
//
// Invariants: readers see a complete snapshot. A source decides what the next snapshot contains, but neither its time
// nor which snapshots are deleted. A state that the source cannot supply again never expires (keep.go), and a state
// without all files never has the name of the source's snapshot (gaps.go). Only a local administrator promotes or demotes a volume.
package mirrors

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/site/sites"
	"github.com/unum-os/unum/internal/volume/volumes"
)

const (
	// roundEvery is how often the leader compares its updaters with the settings if those do not change.
	roundEvery = 5 * time.Second
	// roundRest is the least time between two such rounds.
	roundRest = 100 * time.Millisecond
	// stepLimit bounds a change of a volume's state.
	stepLimit = time.Minute
	// lagGrace is how far a mirror may be behind beyond two intervals.
	lagGrace = 20 * time.Second
	// transfersAtOnce bounds the concurrent requests to one site. First copies take half of them at most.
	transfersAtOnce = 8
)

// Config holds the dependencies of a Service.
type Config struct {
	Self     ids.Node
	Log      *slog.Logger
	Clock    clock.Clock
	RPC      *rpc.Endpoint
	State    *stateclient.Client
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Callers  *access.Callers
	Sites    *sites.Service
	Volumes  *volumes.Service
	Blocks   archive.Blocks
	Tree     *client.Tree
	Files    *inproc.Tree
	People   func() idmap.Map
}

// Service runs on every storage node, and implements the Mirrors service of the control API.
type Service struct {
	api.UnimplementedMirrorsServer
	cfg   Config
	wake  notify.Signal
	slots sync.Map // semaphores; see acquire

	mu       sync.Mutex
	updaters map[ids.Volume]*updater
	diverged map[string]string // sites, by volume
}

// New creates the Service and registers its handlers.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, wake: notify.NewSignal(), updaters: map[ids.Volume]*updater{}}
	cfg.Sites.Handle(methodPull, s.servePull)
	cfg.Sites.Handle(methodOwners, s.serveOwners)
	cfg.RPC.Handle(methodStatus, s.serveStatus)
	cfg.RPC.Handle(methodCheck, s.serveCheck)
	return s
}

// asDaemon returns a context for calls of the control API as root, and for the live files of mirrors.
func asDaemon(ctx context.Context) context.Context {
	return client.AsUpdater(api.WithPeer(ctx, socket.Cred{}))
}

// acquire waits for one of n slots of a name.
func (s *Service) acquire(ctx context.Context, name string, n int) (release func(), _ error) {
	stored, _ := s.slots.LoadOrStore(name, make(chan struct{}, n))
	slots := stored.(chan struct{})
	select {
	case slots <- struct{}{}:
		return func() { <-slots }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// Run runs the updaters whenever this node leads.
func (s *Service) Run(ctx context.Context) error {
	s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "mirrors", Wake: s.wake, Begin: func(workers *sync.WaitGroup) leader.Round {
		promoted := map[ids.Volume]time.Time{}
		return func(ctx context.Context) (leader.Pace, error) {
			s.reconcile(asDaemon(ctx), workers)
			return leader.Pace{Rest: roundRest, Wait: roundEvery}, s.findDiverged(asDaemon(ctx), promoted)
		}
	}})
	return nil
}

// wanted lists the mirrors.
func (s *Service) wanted() (all []state.Volume) {
	for _, v := range s.cfg.Catalog.AllVolumes() {
		if v.ID != 0 && v.Settings != nil && v.State == state.VolumeMounted && s.cfg.Catalog.IsMirror(v.ID) {
			all = append(all, v)
		}
	}
	return all
}

// reconcile gives each mirror an updater with its current settings, after the previous one has returned.
func (s *Service) reconcile(ctx context.Context, workers *sync.WaitGroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, u := range s.updaters {
		if v, _ := s.cfg.Catalog.Volume(id); v.State != state.VolumeMounted || s.cfg.Catalog.Settings(id).Mirror != u.settings {
			u.stop()
		}
	}
	for _, v := range s.wanted() {
		if s.updaters[v.ID] != nil {
			continue
		}
		ctx, stop := context.WithCancel(ctx)
		u := &updater{Service: s, volume: v, settings: s.cfg.Catalog.Settings(v.ID).Mirror, stop: stop, hurry: notify.NewSignal(), began: time.Now()}
		s.updaters[v.ID] = u
		workers.Go(func() {
			u.run(ctx)
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.updaters, v.ID)
			s.wake.Notify()
		})
	}
}

// findDiverged finds the volumes that are writable here and at another site since a promotion. seen has the time from
// which each promotion is known, because an earlier offer says nothing about it.
func (s *Service) findDiverged(ctx context.Context, seen map[ids.Volume]time.Time) error {
	offers, _ := s.cfg.Sites.Known()
	links, err := s.cfg.Sites.Links()
	diverged := map[string]string{}
	for _, l := range links {
		for _, name := range offers[l.Name].Promoted {
			if v, ok := s.cfg.Catalog.VolumeNamed(name); ok && slices.Contains(l.Mirrorable, v.ID) && !s.cfg.Catalog.IsMirror(v.ID) {
				diverged[name] = l.Name
			}
		}
	}
	for _, v := range s.cfg.Catalog.AllVolumes() {
		if len(offers) == 0 || v.Settings == nil {
			continue
		}
		site := s.cfg.Catalog.Settings(v.ID).PromotedFrom
		switch offer, heard := offers[site]; {
		case !heard:
			delete(seen, v.ID)
		case slices.Contains(offer.Rights.Mirror, v.Name):
			diverged[v.Name] = site
		case seen[v.ID].IsZero():
			seen[v.ID] = time.Now()
		case offer.Asked.After(seen[v.ID]):
			delete(seen, v.ID)
			err = cmp.Or(err, s.cfg.Volumes.Update(ctx, v.ID, func(set *catalog.VolumeSettings) { set.PromotedFrom = "" }))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.diverged = diverged
	return err
}

// read calls f with a volume, after a read barrier.
func (s *Service) read(ctx context.Context, v ids.Volume, f func(meta.View) error) error {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	if err := s.cfg.Replicas.Sync(ctx, v); err != nil {
		return err
	}
	return s.cfg.Replicas.Read(ctx, v, f)
}

// source returns a local volume for archive.Send.
func (s *Service) source(ctx context.Context, v state.Volume, from archive.Position) archive.Source {
	return archive.Source{Volume: v.ID, Name: v.Name, Blocks: s.cfg.Blocks, From: &from,
		Look: func(f func(meta.View) error) error { return s.cfg.Replicas.Read(ctx, v.ID, f) }}
}

func (s *Service) dropSnapshot(ctx context.Context, v state.Volume, name string) error {
	_, err := s.cfg.Volumes.DeleteSnapshot(ctx, &api.DeleteSnapshotRequest{Volume: v.Name, Name: name})
	if errs.Has(err, errs.NotFound) {
		return nil
	}
	return err
}
