package sites

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/site/sitelink"
)

const (
	// roundRest is the least time between two readings of the links.
	roundRest = 200 * time.Millisecond
	// connectWait is how long a request waits for a link that has just been lost or made.
	connectWait = 8 * time.Second
	// downAfter is how long a site must be unreachable to become a health condition.
	downAfter = time.Minute
)

// Config holds the dependencies of a Service.
type Config struct {
	Self    ids.Node
	Key     pki.Secret
	Log     *slog.Logger
	Clock   clock.Clock
	RPC     *rpc.Endpoint
	State   *stateclient.Client
	Catalog *catalog.Catalog
	Callers *access.Callers
	Gate    *access.Gate
}

// Handler is a sitelink.Handler for one method. Its errors of class Unauthorized are audited.
type Handler func(ctx context.Context, from *Link, request []byte) (reply any, body func(io.Writer) error, err error)

// Service runs on every storage node, and implements the Sites service of the control API.
type Service struct {
	api.UnimplementedSitesServer
	cfg      Config
	handlers map[string]Handler
	dialling sync.WaitGroup
	cache    atomic.Pointer[linkCache]

	mu    sync.Mutex      // precedes peer.mu
	term  context.Context // nil before this node has led
	peers []*peer
}

// New creates the Service and registers its handlers.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	s.handlers = map[string]Handler{methodOffer: s.serveOffer}
	cfg.RPC.HandleSites(s)
	cfg.RPC.HandleTunnel(rpc.SiteTunnel, s.serveTunnel)
	cfg.RPC.Handle(methodStatus, s.serveStatus)
	return s
}

// Handle adds a method for other sites, before Run. Call can then use it too.
func (s *Service) Handle(method string, h Handler) {
	s.handlers[method] = h
	s.relay(method)
}

// Run keeps the sessions whenever this node leads.
func (s *Service) Run(ctx context.Context) error {
	s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "sites", Changed: s.cfg.State.Changed, Begin: func(*sync.WaitGroup) leader.Round {
		return func(ctx context.Context) (leader.Pace, error) {
			s.mu.Lock()
			s.term = ctx
			s.mu.Unlock()
			_, err := s.reconcile()
			return leader.Pace{Rest: roundRest, Wait: time.Minute}, err
		}
	}})
	s.mu.Lock() // a reconcile that has begun in the last term may still add a peer
	s.term = nil
	s.mu.Unlock()
	s.dialling.Wait()
	return nil
}

// reconcile gives each link a peer, ends the others, and returns the peers.
func (s *Service) reconcile() ([]*peer, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term == nil || s.term.Err() != nil {
		return nil, errs.NotLeader.Err()
	}
	links, err := s.Links()
	former := slices.Clone(s.peers)
	s.peers = nil
	for _, l := range links {
		if i := slices.IndexFunc(former, func(p *peer) bool { return l.continues(p.link) && p.ctx.Err() == nil }); i >= 0 {
			s.peers = append(s.peers, former[i])
			former = slices.Delete(former, i, i+1)
		} else if l.linked() {
			s.peers = append(s.peers, s.newPeer(l))
		}
	}
	for _, p := range former {
		p.stop()
	}
	return s.peers, err
}

// Session returns the connection to a site. Only the leader has one.
func (s *Service) Session(ctx context.Context, site string) (*sitelink.Session, error) {
	peers, err := s.reconcile()
	for _, p := range peers {
		if p.link.Name == site {
			session, err := p.await(ctx)
			return session, errs.Wrap(err, "reach site", site)
		}
	}
	return nil, cmp.Or(err, error(errs.E(errs.NotFound, "", "", "no site %s is linked", site).WithRemedy("unum site list")))
}

// Known returns what the leader has last heard from each connected site, and why others have long been unreachable.
func (s *Service) Known() (offers map[string]Offer, down map[string]string) {
	offers, down = map[string]Offer{}, map[string]string{}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.peers {
		switch st := p.status(); {
		case p.ctx.Err() != nil:
		case st.offer != nil:
			offers[p.link.Name] = *st.offer
		case !st.usable && time.Since(st.lost) >= downAfter:
			down[p.link.Name] = errs.Line(st.failure)
		}
	}
	return offers, down
}

// AskLeader calls a method on the node that holds the sessions, and waits for an election.
func (s *Service) AskLeader(ctx context.Context, method string, req, reply any) error {
	for {
		if err := s.cfg.State.Sync(ctx); err != nil {
			return stateclient.NoResponse(err)
		}
		to, _ := s.cfg.State.Group().Leader()
		_, err := s.cfg.RPC.Call(ctx, cmp.Or(to, s.cfg.Self), method, req, nil, reply)
		if lost := errs.Has(err, errs.Unavailable) && !s.cfg.RPC.Connected(to); !lost && !errs.Has(err, errs.NotLeader) || !clock.Sleep(ctx, roundRest) {
			return err
		}
	}
}
