// Package certs provides the certificates for the services' host names, decides who may use a name, and serves the
// HTTPS service of the control API.
//
// Invariants:
//   - No ACME server is contacted before an administrator has chosen it.
//   - Only the leader orders, and it records each attempt first, so a new leader keeps the pause between attempts.
//   - Private keys are encrypted like secrets, and only a backup takes them out of the cluster.
//
// Failures: a failed order leaves the old certificate in use. Handshakes and challenges need neither a quorum nor
// the disk.
package certs

import (
	"context"
	"crypto/tls"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/events"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// readPause is the least time between two readings of the cluster state.
	readPause = 250 * time.Millisecond
	// publishLimit bounds the wait for the other nodes to serve a change.
	publishLimit = 3 * time.Second
)

// methodSync returns when the node serves all acknowledged changes: nothing -> nothing.
const methodSync = "https.sync"

// Config holds the dependencies of a Service.
type Config struct {
	Log     *slog.Logger
	Clock   clock.Clock
	Key     pki.Secret
	CA      *pki.ServerCA
	RPC     *rpc.Endpoint
	State   *stateclient.Client
	Callers owned.Callers
	Users   owned.Users
	Events  *events.Recorder

	Running   func() []ids.Node                        // the live nodes that serve
	Resolve   func(name string) (ids.Node, error)      // finds a node by its name
	Now       func(context.Context) (time.Time, error) // the time of the majority
	SyncPorts func(context.Context) error              // brings the cluster state and this node's listeners up to date
}

// Service implements api.HTTPSServer.
type Service struct {
	api.UnimplementedHTTPSServer
	cfg     Config
	own     pki.HostCerts
	current atomic.Pointer[snapshot]
	changed notify.Broadcast // the snapshot was replaced, or an order has ended

	issued, failed atomic.Uint64 // orders

	mu       sync.Mutex // serializes readings
	services servicestate.Reader
}

// New creates the Service, with the certificates of the local replica.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, own: pki.HostCerts{CA: cfg.CA}}
	s.current.Store(&snapshot{})
	s.load() // Run reports a failure
	cfg.RPC.Handle(methodSync, func(ctx context.Context, _ ids.Node, _, _ []byte) (_ any, _ []byte, err error) {
		if err = cfg.SyncPorts(ctx); err == nil {
			_, err = s.load()
		}
		return nil, nil, err
	})
	return s
}

// Run follows the cluster state, and orders certificates while this node leads.
func (s *Service) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "certificates", Begin: s.lead, Changed: s.changed.Wait})
	})
	for ctx.Err() == nil {
		changed := s.cfg.State.Changed()
		if _, err := s.load(); err != nil && !errs.Has(err, errs.NotFound) { // a new node has no state yet
			s.cfg.Log.Error("cannot read the certificates", "err", err)
		}
		clock.Sleep(ctx, readPause)
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// sync returns a snapshot with all acknowledged changes.
func (s *Service) sync(ctx context.Context) (*snapshot, error) {
	if err := s.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	return s.load()
}

func (s *Service) load() (*snapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.cfg.State.Snapshot(s.read)
	return s.current.Load(), err
}

func (s *Service) read(v state.View) error {
	was := s.current.Load()
	info, err := v.Info()
	if err != nil || info.Counters.Objects == was.revision {
		return err
	}
	services, err := s.services.Read(v)
	if err != nil {
		return err
	}
	objects, err := v.Objects(state.CertificateObject)
	if err != nil {
		return err
	}
	next := &snapshot{revision: info.Counters.Objects, hosts: map[string]*servicestate.Service{}, records: map[string]*Record{}}
	if next.grants, err = readGrants(v); err != nil {
		return err
	}
	for _, service := range services {
		for _, version := range service.Active() {
			for _, h := range version.Hosts {
				next.hosts[h.Name] = service
			}
		}
	}
	for _, o := range objects {
		r := was.records[o.Name]
		if r == nil || r.mod != o.Mod {
			if r, err = decode(s.cfg.Key, o); err != nil {
				s.cfg.Log.Error("cannot read a certificate", "name", o.Name, "err", err)
			}
		}
		if next.records[o.Name] = r; o.Name == accountName && r.key != nil {
			next.account = r
		} else if strings.HasPrefix(o.Name, importedPrefix) && r.cert != nil {
			next.imported = append(next.imported, r)
		}
	}
	s.current.Store(next)
	s.changed.Notify()
	return nil
}

// publish waits until the live nodes serve all changes. One that does not answer catches up by itself.
func (s *Service) publish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, publishLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, n := range s.cfg.Running() {
		wg.Go(func() { s.cfg.RPC.Call(ctx, n, methodSync, nil, nil, nil) })
	}
	wg.Wait()
}

// Certificate returns the certificate for a host that the cluster routes.
func (s *Service) Certificate(host string) (*tls.Certificate, error) {
	now := s.cfg.Clock.Wall()
	if c, _ := s.current.Load().choose(host, now); c != nil {
		return c, nil
	}
	return s.own.Get(host, now)
}

// Challenge returns the response to an HTTP-01 challenge, or "".
func (s *Service) Challenge(host, token string) string {
	if snap := s.current.Load(); snap.managed(host, s.cfg.Clock.Wall()) {
		return respond(snap.account, token)
	}
	return ""
}

// Problems says, by host, what is wrong with its certificate. It does not block.
func (s *Service) Problems() map[string]string {
	snap, now, problems := s.current.Load(), s.cfg.Clock.Wall(), map[string]string{}
	for host := range snap.hosts {
		if summary, _ := snap.problem(host, now); summary != "" {
			problems[host] = summary
		}
	}
	return problems
}

// Collectors returns the metrics of certificates.
func (s *Service) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_https_certificates_issued_total", "Certificates that this node has obtained by ACME.", &s.issued),
		metric.Counter("unum_https_orders_failed_total", "ACME orders of this node that have failed.", &s.failed),
		metric.Gauge("unum_https_certificate_expiry_timestamp_seconds", "When the first imported or ACME certificate in use expires; +Inf without any.", func() float64 {
			snap, now, first := s.current.Load(), s.cfg.Clock.Wall(), math.Inf(1)
			for host := range snap.hosts {
				if c, _ := snap.choose(host, now); c != nil {
					first = min(first, float64(c.Leaf.NotAfter.Unix()))
				}
			}
			return first
		}),
	}
}
