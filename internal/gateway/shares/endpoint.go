package shares

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/gateway/share"
)

// domain returns the lock domain of an endpoint on a node. Volumes store it, and it is never 0.
func domain(self ids.Node, at netip.Addr) uint64 {
	name := self.String()
	if at.IsValid() {
		name = at.String()
	}
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// serveEndpoint runs a server for each protocol that the endpoint's shares need, until ctx ends.
func (s *Service) serveEndpoint(ctx context.Context, at netip.Addr) {
	var wg sync.WaitGroup
	for _, p := range s.ports {
		ep := share.Endpoint{
			Domain: domain(s.cfg.Self, at), Files: s.cfg.Files, Key: s.identify, User: s.complete, Patience: s.cfg.Catalog.Patience, Log: p.log,
			Confirm: s.confirm, Version: s.cfg.Catalog.Version, Hosts: s.cfg.Certs.Names,
			Exports: func() []*share.Export { return s.table.Load().exports[at] },
		}
		if at.IsValid() {
			ep.Log = ep.Log.With("address", at.String())
		}
		wg.Go(func() {
			s.whenever(ctx, func() bool { return s.canServe(p, at) }, func(ctx context.Context) { p.serveAt(ctx, at, ep) })
		})
	}
	wg.Wait()
}

func (s *Service) canServe(p *port, at netip.Addr) bool {
	return p.isOpen() && s.table.Load().needs(p.protocol, at)
}

// serveAt runs the protocol's server for an endpoint until ctx ends, and restarts it if it stops earlier.
func (p *port) serveAt(ctx context.Context, at netip.Addr, ep share.Endpoint) {
	defer p.detach(at, nil)
	for ctx.Err() == nil {
		l := p.attach(at)
		stop := context.AfterFunc(ctx, func() { l.Close() })
		err := p.serve(ctx, l, ep)
		stop()
		l.closeConns()
		if ctx.Err() == nil {
			ep.Log.Warn("a server of shares has stopped, and will be restarted", "err", err)
			p.detach(at, errs.E(errs.Unavailable, "", "", "the %s server has stopped: %v", p.name, err))
			clock.Sleep(ctx, retryPause)
		}
	}
}

// competeForAddresses competes for each floating address that a share has, until ctx ends.
func (s *Service) competeForAddresses(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for ctx.Err() == nil {
		changed := s.changed.Wait()
		for at := range s.table.Load().exports {
			if _, busy := s.competing.Load(at); at.IsValid() && !busy && s.canHold(at) {
				s.competing.Store(at, true)
				wg.Go(func() {
					s.compete(ctx, at)
					s.competing.Delete(at)
					s.changed.Notify() // a new share may have the address by now
				})
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// canHold reports whether this node could serve anything at a floating address.
func (s *Service) canHold(at netip.Addr) bool {
	return slices.ContainsFunc(s.ports, func(p *port) bool { return s.canServe(p, at) })
}

// compete serves a floating address whenever this node holds it, for as long as it can hold it.
func (s *Service) compete(ctx context.Context, at netip.Addr) {
	s.during(ctx, func() bool { return s.canHold(at) }, func(ctx context.Context) {
		err := s.cfg.Floating.Hold(ctx, at, func(ctx context.Context) { s.serveEndpoint(ctx, at) })
		if ctx.Err() == nil {
			s.cfg.Log.Warn("cannot compete for a floating address", "address", at.String(), "err", err)
			clock.Sleep(ctx, retryPause)
		}
	})
}
