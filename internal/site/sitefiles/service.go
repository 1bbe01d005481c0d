// Package sitefiles carries the coherence protocol over links.
//
// Each client at another site is an untrusted client with a node ID of its own (ids.Link.VisitingClient). The node that holds the link checks
// the grant, and passes each request to the volume's leader, which checks it like a laptop's.
package sitefiles

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sitefs"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/site/sites"
)

// deliverPrefix begins the methods by which the holder of a link passes a call to the node that answers it: delivery -> sitefs.Reply.
const deliverPrefix = "sitefiles."

type delivery struct {
	From ids.Link    `cbor:"1,keyasint"`
	Call sitefs.Call `cbor:"2,keyasint"`
}

const (
	// maxClients bounds the clients of one site that were active within clientsFor. Each can have a session.
	maxClients = 2048
	clientsFor = time.Hour
)

// Config holds the dependencies of a Service.
type Config struct {
	RPC      *rpc.Endpoint
	State    *stateclient.Client
	Replicas *replicas.Set
	Sites    *sites.Service
	Gate     *access.Gate
}

// Service implements server.Peers, for members and for the clients of sites.
type Service struct {
	cfg Config

	mu      sync.Mutex
	clients map[ids.Link]map[uint64]time.Time // when each was last active
}

// New creates the Service.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, clients: map[ids.Link]map[uint64]time.Time{}}
	sites.Serve(cfg.Sites, sitefs.MethodVolumes, s.offer)
	for _, prefix := range []string{sites.RelayPrefix, deliverPrefix} {
		cfg.RPC.Bulk(prefix+server.MethodGet, prefix+server.MethodPut)
	}
	return s
}

func (s *Service) offer(_ context.Context, from *sites.Link, name *string) (sitefs.Offer, error) {
	u, err := s.cfg.Sites.User(from, *name)
	if errs.Has(err, errs.Unauthorized) { // any ls asks, so it is not worth an audit entry
		return sitefs.Offer{}, nil
	}
	o := sitefs.Offer{UID: u.UID, GID: u.GID, Volumes: map[string]ids.Volume{}}
	for id := range from.Writable {
		if _, err := s.cfg.Sites.Usable(from, id); err == nil {
			v, _ := s.cfg.State.View().Volume(id)
			o.Volumes[v.Name] = id
		}
	}
	return o, err
}

// Handle registers a method of the file servers, and offers it to sites if it is one of sitefs.Methods.
func (s *Service) Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)) {
	s.cfg.RPC.Handle(method, h)
	if method, ok := strings.CutPrefix(method, server.UntrustedPrefix); ok && slices.Contains(sitefs.Methods, method) {
		admit := func(ctx context.Context, from *sites.Link, c *sitefs.Call) (sitefs.Reply, error) {
			return s.admit(ctx, from, method, c)
		}
		if sites.Serve(s.cfg.Sites, method, admit); method == server.MethodApply {
			sites.Serve(s.cfg.Sites, sitefs.MethodFlush, admit)
		}
		s.receive(method, func(ctx context.Context, d *delivery) sitefs.Reply {
			return sitefs.NewReply(h(context.WithValue(ctx, userKey{}, d.Call.UID), d.From.VisitingClient(d.Call.Client), d.Call.Body, d.Call.Envelope))
		})
	}
}

// admit judges a site's call by the current cluster state.
func (s *Service) admit(ctx context.Context, from *sites.Link, method string, c *sitefs.Call) (sitefs.Reply, error) {
	u, err := s.cfg.Sites.User(from, c.User)
	if err == nil {
		_, err = s.cfg.Sites.Usable(from, c.Volume)
	}
	if err == nil && u.UID != c.UID {
		err = errs.E(errs.Unauthorized, "", "", "user %.64q does not act as UID %d", c.User, c.UID)
	}
	if errs.Has(err, errs.Unauthorized) {
		_ = s.cfg.Gate.RefuseOutsider(ctx, "site "+from.Name, "use files", err)
		return sitefs.Reply{Revoked: true}, nil
	}
	if err = cmp.Or(err, s.count(from.ID(), c.Client)); err != nil {
		return sitefs.Reply{}, err
	}
	leader := s.cfg.Replicas.Leader(ctx, c.Volume)
	r := s.deliver(ctx, leader, method, from, c)
	if r.Class == errs.NotLeader || r.Class == errs.Unavailable {
		s.cfg.Replicas.ForgetLeader(c.Volume, leader)
	}
	return r, nil
}

func (s *Service) count(link ids.Link, client uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clients[link] == nil {
		s.clients[link] = map[uint64]time.Time{}
	}
	active := s.clients[link]
	if _, known := active[client]; !known {
		if maps.DeleteFunc(active, func(_ uint64, last time.Time) bool { return time.Since(last) > clientsFor }); len(active) >= maxClients {
			return errs.E(errs.Busy, "", "", "the site has %d mounts, which is the limit", maxClients)
		}
	}
	active[client] = time.Now()
	return nil
}

func (s *Service) deliver(ctx context.Context, to ids.Node, method string, from *sites.Link, c *sitefs.Call) (r sitefs.Reply) {
	if to == 0 {
		return sitefs.NewReply(nil, nil, errs.E(errs.Unavailable, "", "", "the volume has no leader"))
	}
	ctx, cancel := c.Bound(ctx)
	defer cancel()
	if _, err := s.cfg.RPC.Call(ctx, to, deliverPrefix+method, delivery{from.ID(), *c}, nil, &r); errs.Has(err, errs.NotSupported) && method == server.MethodRunning {
		return sitefs.NewReply(nil, nil, err) // that node runs release 0.5
	} else if err != nil {
		return sitefs.NewReply(nil, nil, outage(err))
	}
	return r
}

// outage keeps a failure on the way from passing for the answer to a request.
func outage(err error) error {
	if errs.Has(err, errs.Timeout) {
		return err
	}
	return errs.E(errs.Unavailable, "", "", "%s", errs.Line(err))
}

func (s *Service) receive(method string, f func(context.Context, *delivery) sitefs.Reply) {
	s.cfg.RPC.Handle(deliverPrefix+method, func(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
		var d delivery
		if err := wire.Unmarshal(req, &d); err != nil {
			return nil, nil, err
		}
		return f(ctx, &d), nil, ctx.Err()
	})
}

// Call makes a callback.
func (s *Service) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	link, client := to.VisitingClient()
	if link == 0 {
		return s.cfg.RPC.Call(ctx, to, method, req, data, resp)
	}
	var r sitefs.Reply
	if err := s.cfg.Sites.Call(ctx, link, method, sitefs.Call{Client: client, Limit: sitefs.Remaining(ctx), Body: wire.MustMarshal(req)}, &r); err != nil {
		return nil, outage(err)
	}
	return nil, r.Decode(resp)
}

// ServeCallbacks passes the callbacks of other sites to the nodes that mount their volumes.
func (s *Service) ServeCallbacks(mounts *sitefs.Service) {
	for method := range sitefs.Callbacks {
		sites.Serve(s.cfg.Sites, method, func(ctx context.Context, from *sites.Link, c *sitefs.Call) (sitefs.Reply, error) {
			if m, err := s.cfg.State.View().Member(c.Node()); err != nil || m.Role != state.RoleStore {
				return sitefs.Reply{}, errs.E(errs.Unauthorized, "", "", "there is no such client")
			}
			return s.deliver(ctx, c.Node(), method, from, c), nil
		})
		s.receive(method, func(ctx context.Context, d *delivery) sitefs.Reply {
			return mounts.Callback(ctx, d.From, method, &d.Call)
		})
	}
}
