package endpoints

import (
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// readPause is the least time between two readings of the cluster state, which changes with every job.
const readPause = 25 * time.Millisecond

// Watcher keeps a table up to date with the local replica of the cluster state.
type Watcher struct {
	Current
	State *stateclient.Client
	Log   *slog.Logger

	mu      sync.Mutex // serializes readings
	records servicestate.Reader
}

// Run follows the cluster state until ctx ends.
func (w *Watcher) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := w.State.Changed()
		if err := w.Load(); err != nil && !errs.Has(err, errs.NotFound) { // a new node has no state yet
			w.Log.Error("cannot read the services", "err", err)
		}
		clock.Sleep(ctx, readPause)
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// Sync returns when the table has all changes that were acknowledged before the call.
func (w *Watcher) Sync(ctx context.Context) error {
	if err := w.State.Sync(ctx); err != nil {
		return stateclient.NoResponse(err)
	}
	return w.Load()
}

// Load reads the table from the local replica.
func (w *Watcher) Load() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.State.Snapshot(func(v state.View) error {
		records, err := w.records.Read(v)
		if err != nil {
			return err
		}
		sharers := slices.DeleteFunc(slices.Clone(records), func(s *servicestate.Service) bool { return s.Current.App.NetworkOf == "" })
		var services []Service
		for _, record := range records {
			s, err := derive(v, record)
			if err != nil {
				return err
			}
			for i := range s.Replicas {
				s.Replicas[i].Shared = slices.ContainsFunc(sharers, record.Provides)
			}
			services = append(services, s)
		}
		if !reflect.DeepEqual(services, w.Table().Services) {
			w.Set(services...)
		}
		return nil
	})
}

func derive(v state.View, record *servicestate.Service) (Service, error) {
	s := Service{Name: record.Name, Owner: record.Owner, Stopped: record.Wanted == 0 || record.Removing}
	s.Address, _ = netip.ParseAddr(record.Current.Address)
	for _, held := range record.Current.Holds {
		if addr, ok := strings.CutPrefix(held, "address "); ok {
			s.LAN, _ = netip.ParseAddr(addr)
		}
	}
	s.Member, s.Members = memberOf(s.Owner, &record.Current), map[ids.Job]Member{}
	s.addEntrances(&record.Current)
	for _, r := range record.Replicas {
		job, err := v.Job(r.Job)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return s, err
		}
		version := record.VersionOf(&r)
		if version == nil {
			continue
		}
		if s.Members[r.Job] = memberOf(s.Owner, version); version != &record.Current {
			s.addEntrances(version)
		}
		if job.State == jobstate.Running {
			s.Replicas = append(s.Replicas, Replica{Instance: Instance{job.ID, job.Incarnation, job.Node}, Service: s.Name, VM: record.VM,
				Retiring: r.Retiring, Ports: version.Ports, Hosts: version.Hosts, AnyPort: version.App.Name != "", Health: version.Health,
				HideClients: !record.SeesClients})
		}
	}
	return s, nil
}

// addEntrances adds those that the versions before it lack.
func (s *Service) addEntrances(v *servicestate.Version) {
	before := s.Ports
	for _, p := range v.Ports {
		if b := p.Binding(); !slices.ContainsFunc(before, b.Overlaps) {
			s.Ports = append(s.Ports, b)
		}
	}
	for _, h := range v.Hosts {
		if !slices.Contains(s.Hosts, h.Name) {
			s.Hosts = append(s.Hosts, h.Name)
		}
	}
}
