// Package engine serves a read-only part of the Docker Engine API to the containers that mount Docker's socket.
//
// A container of the API is a replica of an application's service. A tenant is a user who has a container with the socket
// on this node. docs/internals/engine-api.md has the design.
//
// Invariants:
//   - The socket on which a connection arrives decides its tenant. Nothing in a request does.
//   - A handler finds containers only in its tenant's snapshot, which has no other user's. That holds for root too.
//   - No handler changes anything.
//
// Failures: a container's monitor keeps the socket open, so clients wait for the next daemon, although their open
// connections end. A node that does not answer leaves its containers with their last known health.
package engine

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// refreshEvery is how often the snapshots are renewed while no replica starts or ends. It delays a change of health.
	refreshEvery = 2 * time.Second
	// refreshPause is the least time between two refreshes, and the time between them while a container is starting.
	refreshPause = 200 * time.Millisecond
	// sampleLimit bounds the question to a node about its containers.
	sampleLimit = time.Second
)

// Cluster is the source of all that the API shows. It checks no rights.
type Cluster interface {
	// Changed returns a channel that is closed when a replica starts or ends.
	Changed() <-chan struct{}
	// Services returns all records, which the caller must not modify.
	Services() ([]*servicestate.Service, error)
	// Job returns a job's record, which is zero if the cluster has forgotten the job.
	Job(ids.Job) (jobstate.Job, error)
	// Sample asks a node about its containers. The result lacks those that have not started.
	Sample(context.Context, ids.Node, SampleRequest) (map[ids.Job]Sample, error)
	// Output begins to read a job's output. With tail, it may skip all but that many lines of each stream.
	Output(job ids.Job, tail *uint32) Output
	// Listen returns the socket of a container on this node.
	Listen(context.Context, ids.Job) (net.Listener, error)
}

// Output is the output of a job, as home.TimedLog reads it.
type Output interface {
	Read(ctx context.Context, follow bool, out func(fd int, time int64, data []byte) error) error
}

// Server serves the sockets of this node's containers.
type Server struct {
	Self      ids.Node
	ClusterID string
	Cluster   Cluster
	Log       *slog.Logger

	// Only Run uses these.
	tenants map[uint32]*tenant
	serving map[run]context.CancelFunc
	samples map[run]Sample // the latest of each running container
}

// Run serves until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	var sockets sync.WaitGroup
	defer sockets.Wait()
	s.serving = map[run]context.CancelFunc{}
	for clock.Sleep(ctx, refreshPause) {
		changed := s.Cluster.Changed()
		all, err := s.refresh(ctx)
		if err != nil {
			s.Log.Warn("cannot read the containers for Docker's socket", "err", err)
		} else {
			s.followSockets(ctx, &sockets, all)
		}
		if slices.ContainsFunc(all, func(c *replica) bool { return c.job.State == jobstate.Running && !c.running() }) {
			continue
		}
		var due <-chan time.Time
		if err != nil || len(all) > 0 {
			due = time.After(refreshEvery)
		}
		select {
		case <-changed:
		case <-due:
		case <-ctx.Done():
		}
	}
	return nil
}

// refresh gives each tenant a new snapshot, and returns the containers of all tenants.
func (s *Server) refresh(ctx context.Context) ([]*replica, error) {
	services, err := s.Cluster.Services()
	if err != nil {
		return nil, err
	}
	tenants, err := s.findTenants(services)
	if err != nil {
		return nil, err
	}
	var all []*replica
	for _, service := range services {
		if tenants[service.Owner] != nil {
			replicas, err := replicasOf(service, s.Cluster.Job)
			if err != nil {
				return nil, err
			}
			all = append(all, replicas...)
		}
	}
	setProviders(all)
	s.addSamples(ctx, all)
	for owner, t := range tenants {
		t.publish(slices.DeleteFunc(slices.Clone(all), func(c *replica) bool { return c.service.Owner != owner }))
	}
	s.tenants = tenants
	return all, nil
}

// findTenants returns the owners of this node's containers with the socket. Those that are known keep their events.
func (s *Server) findTenants(services []*servicestate.Service) (map[uint32]*tenant, error) {
	tenants := map[uint32]*tenant{}
	for _, service := range services {
		if tenants[service.Owner] != nil || !slices.ContainsFunc(service.Versions(), hasSocket) {
			continue
		}
		replicas, err := replicasOf(service, s.Cluster.Job)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(replicas, s.servedHere) {
			continue
		}
		if tenants[service.Owner] = s.tenants[service.Owner]; tenants[service.Owner] == nil {
			tenants[service.Owner] = newTenant(service.Owner)
		}
	}
	return tenants, nil
}

func hasSocket(v *servicestate.Version) bool { return len(v.Spec.Container.EngineSockets) > 0 }

func (s *Server) servedHere(c *replica) bool {
	return c.job.Node == s.Self && c.job.State == jobstate.Running && hasSocket(c.version)
}

// addSamples asks the containers' nodes whether they have started, and for their health.
func (s *Server) addSamples(ctx context.Context, all []*replica) {
	ctx, cancel := context.WithTimeout(ctx, sampleLimit)
	defer cancel()
	running := slices.DeleteFunc(slices.Clone(all), func(c *replica) bool { return c.job.State != jobstate.Running })
	jobs := map[ids.Node][]ids.Job{}
	for _, c := range running {
		jobs[c.job.Node] = append(jobs[c.job.Node], c.job.ID)
	}
	answers := map[ids.Node]func() (map[ids.Job]Sample, error){}
	for node := range jobs {
		answers[node] = sync.OnceValues(func() (map[ids.Job]Sample, error) {
			return s.Cluster.Sample(ctx, node, SampleRequest{Jobs: jobs[node]})
		})
		go answers[node]()
	}
	samples := map[run]Sample{}
	for _, c := range running {
		answer, err := answers[c.job.Node]()
		sample, started := answer[c.job.ID]
		if !started {
			sample, started = s.samples[c.run()]
		}
		if started {
			samples[c.run()] = sample
		}
		// Without an answer the job's record counts, so that a proxy keeps its routes while that node's daemon restarts.
		c.started, c.health = started || err != nil, sample.Health
	}
	s.samples = samples
}

// followSockets starts and stops serving the sockets of containers that have come and gone.
func (s *Server) followSockets(ctx context.Context, sockets *sync.WaitGroup, all []*replica) {
	wanted := map[run]bool{}
	for _, c := range all {
		if wanted[c.run()] = s.servedHere(c); wanted[c.run()] && c.running() && s.serving[c.run()] == nil {
			ctx, stop := context.WithCancel(ctx)
			s.serving[c.run()] = stop
			socket := &socket{tenant: s.tenants[c.service.Owner], cluster: s.Cluster, clusterID: s.ClusterID, job: c.job.ID}
			sockets.Go(func() { socket.serve(ctx, s.Log) })
		}
	}
	for r, stop := range s.serving {
		if !wanted[r] {
			stop()
			delete(s.serving, r)
		}
	}
}
