package sites

import (
	"cmp"
	"context"
	"io"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/site/sitelink"
)

// RelayPrefix begins the methods by which a node has the leader call a site: relayRequest -> the encoded reply. Each has
// its own, because RPC limits the calls of each method.
const RelayPrefix = "sites.relay."

type relayRequest struct {
	To      ids.Link `cbor:"1,keyasint"`
	Request []byte   `cbor:"2,keyasint"`
}

// Serve is Service.Handle for a method without a body.
func Serve[Q, R any](s *Service, method string, f func(context.Context, *Link, *Q) (R, error)) {
	s.Handle(method, func(ctx context.Context, from *Link, request []byte) (any, func(io.Writer) error, error) {
		var q Q
		if err := wire.Unmarshal(request, &q); err != nil {
			return nil, nil, err
		}
		reply, err := f(ctx, from, &q)
		return reply, nil, err
	})
}

// Call calls a site from any storage node, once. Class NotFound: the link has ended. Class NotSupported: that site, or this
// cluster's leader, lacks the method.
func (s *Service) Call(ctx context.Context, to ids.Link, method string, request, reply any) error {
	leader, _ := s.cfg.State.Group().Leader()
	if leader == 0 {
		return errNoLeader
	}
	var encoded []byte
	if _, err := s.cfg.RPC.Call(ctx, leader, RelayPrefix+method, relayRequest{to, wire.MustMarshal(request)}, nil, &encoded); err != nil {
		return err
	}
	return wire.Unmarshal(encoded, reply)
}

func (s *Service) relay(method string) {
	s.cfg.RPC.Handle(RelayPrefix+method, func(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
		var q relayRequest
		if err := wire.Unmarshal(req, &q); err != nil {
			return nil, nil, err
		}
		p, err := s.peerOf(ctx, q.To)
		if err != nil {
			return nil, nil, err
		}
		session, err := p.await(ctx)
		if err != nil {
			return nil, nil, errs.E(errs.Unavailable, "reach site", p.link.Name, "%s", errs.Line(err))
		}
		reply, err := session.Forward(ctx, method, q.Request)
		if sitelink.RemoteClass(err) == errs.NotSupported {
			err = errs.E(errs.NotSupported, "", "", "%s", errs.Line(err))
		}
		return reply, nil, err
	})
}

func (s *Service) peerOf(ctx context.Context, id ids.Link) (_ *peer, err error) {
	s.mu.Lock()
	peers := s.peers
	s.mu.Unlock()
	matches := func(p *peer) bool { return p.link.ID() == id }
	if i := slices.IndexFunc(peers, matches); i >= 0 && peers[i].ctx.Err() == nil {
		return peers[i], nil
	}
	if err = s.cfg.State.Sync(ctx); err == nil {
		peers, err = s.reconcile()
	}
	if i := slices.IndexFunc(peers, matches); err == nil && i >= 0 {
		return peers[i], nil
	}
	return nil, cmp.Or(err, error(errNoSite))
}
