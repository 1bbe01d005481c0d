package access

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/state"
)

// An unknown peer has a valid certificate for a node that is not in the catalog. Either it has just joined and
// the local replica is behind, or a former voter has signed the certificate with a CA key that it kept. A join
// is committed before the certificate is signed, so a read barrier that starts after the first contact decides
// the question. Until then the peer may call only unknownMethods.

// UnknownPeers lists the nodes that have recently shown a certificate and may be members, but are not in the catalog.
func (gt *Gate) UnknownPeers() []ids.Node { return gt.unknown.running(gt.cfg.Catalog.IsKnown) }

const (
	// maxUnknown bounds those that are looked up at a time; more are refused.
	maxUnknown = 256
	// refusedFor is how long one that is nobody is refused without another look: by
	// then a node may have got that number.
	refusedFor = time.Second
	// ForgetUnknownAfter is how long one is remembered that has gone before it was known.
	ForgetUnknownAfter = time.Minute
	// lookLimit bounds one attempt to learn who they are, and lookAgain is the first
	// pause between two.
	lookLimit = 2 * time.Second
	lookAgain = 100 * time.Millisecond
)

// unknownPeer is the state of one peer's identification.
type unknownPeer struct {
	first, last time.Time // when it was met
	shown       time.Time // when it last showed its certificate; zero: it was only dialled
	nobody      time.Time // when that was found; zero: not yet
}

// unknownPeers is the set of peers that are being identified.
type unknownPeers struct {
	mu   sync.Mutex
	by   map[ids.Node]*unknownPeer
	wake notify.Signal // a peer is waiting to be identified
}

func newUnknownPeers() *unknownPeers {
	return &unknownPeers{by: map[ids.Node]*unknownPeer{}, wake: notify.NewSignal()}
}

// meet notes an unknown peer, and reports whether it may be a member.
func (s *unknownPeers) meet(peer pki.Peer) bool {
	p := peer.Node
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	x := s.by[p]
	if x != nil && !x.nobody.IsZero() && now.Sub(x.nobody) > refusedFor {
		x = nil
	}
	if x == nil {
		if len(s.by) >= maxUnknown && s.by[p] == nil {
			return false
		}
		x = &unknownPeer{first: now}
		s.by[p] = x
	}
	x.last = now
	if peer.Role != "" {
		x.shown = now
	}
	if !x.nobody.IsZero() {
		return false
	}
	s.wake.Notify()
	return true
}

// waiting reports whether there is anybody to look up, and forgets those that are
// known by now or have gone.
func (s *unknownPeers) waiting(known func(ids.Node) bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	any := false
	for p, x := range s.by {
		switch {
		case known(p), time.Since(x.last) > ForgetUnknownAfter, !x.nobody.IsZero() && time.Since(x.nobody) > refusedFor:
			delete(s.by, p)
		case x.nobody.IsZero():
			any = true
		}
	}
	return any
}

// running lists the peers that have shown a certificate recently and may be members.
func (s *unknownPeers) running(known func(ids.Node) bool) (nodes []ids.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p, x := range s.by {
		if time.Since(x.shown) <= ForgetUnknownAfter && x.nobody.IsZero() && !known(p) {
			nodes = append(nodes, p)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// judge marks as non-members the peers that were first seen before a read barrier began, and are unknown after
// it.
func (s *unknownPeers) judge(began time.Time, known func(ids.Node) bool) (nobody []ids.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p, x := range s.by {
		if x.first.Before(began) && x.nobody.IsZero() && !known(p) {
			x.nobody = time.Now()
			nobody = append(nobody, p)
		}
	}
	return nobody
}

// Identify resolves unknown peers until ctx ends.
func (gt *Gate) Identify(ctx context.Context) error {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
			return nil
		case <-gt.unknown.wake:
		}
		for retry := backoff.New(lookAgain, lookLimit); gt.unknown.waiting(gt.cfg.Catalog.IsKnown) && ctx.Err() == nil; retry.Wait(ctx) {
			gt.identifyOnce(ctx)
		}
	}
	return nil
}

// identifyOnce updates the catalog from the local replica and from other nodes. Their answers can prove
// membership but not refute it. A lagging replica needs them, because its leader may be an unknown peer.
func (gt *Gate) identifyOnce(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookLimit)
	defer cancel()
	var others sync.WaitGroup
	others.Go(func() {
		if err := gt.cfg.Tracker.Fetch(ctx); err != nil && ctx.Err() == nil {
			gt.cfg.Log.Debug("cannot ask other members about unknown nodes", "err", err)
		}
	})
	defer others.Wait()
	if gt.cfg.Role != state.RoleStore {
		return
	}
	began := time.Now()
	if err := gt.cfg.State.Sync(ctx); err != nil || gt.cfg.Catalog.Refresh() != nil {
		return
	}
	for _, p := range gt.unknown.judge(began, gt.cfg.Catalog.IsKnown) {
		no := errs.E(errs.Unauthorized, "accept", p.String(), "its certificate is good, but it is no member")
		go gt.Refuse(context.WithoutCancel(ctx), principal.Of(p), "come in", nonMembers, no)
	}
}
