package server

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
)

// Servers are a node's servers, one for each group of a volume of which it has a
// replica. Groups may come and go while they run.
type Servers struct {
	FoldAfter time.Duration // as in Config, of groups that are added from then on

	Patience    func() time.Duration          // as in Config; set before the first Add
	Missed      MissedFences                  // likewise
	Version     func() clusterversion.Version // likewise
	Reservation time.Duration                 // likewise

	self  ids.Node
	peers Peers
	left  func(ids.Node) bool
	log   *slog.Logger
	count *counts

	renewals *renewals
	clients  *Clients
	decoding sync.Map // ids.Node to *sync.Mutex: see admit

	runner runner

	mu sync.Mutex
	by map[ids.Group]*Server
}

// NewServers registers the leaders' methods, for all groups. Left is as in Config.
func NewServers(self ids.Node, peers Peers, left func(ids.Node) bool, log *slog.Logger) *Servers {
	s := &Servers{self: self, peers: peers, left: left, log: log, count: newCounts(), by: map[ids.Group]*Server{}}
	s.renewals = newRenewals(s.of)
	serve(peers, s.of, s.renewals)
	return s
}

// ConfirmWith sets a function that does Replica.Confirm for many replicas at once, and returns an error for each. It
// must be called before the first Add.
func (s *Servers) ConfirmWith(f func(context.Context, []Replica) []error) { s.renewals.confirm = f }

// of returns the server of a group, nil if there is none.
func (s *Servers) of(g ids.Group) *Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.by[g]
}

// Add serves a group whenever its replica here leads. The blocks are its volume's.
func (s *Servers) Add(g ids.Group, r Replica, state State, b Blocks) {
	x := newServer(Config{Self: s.self, Group: g, Replica: r, State: state, Peers: s.peers, Left: s.left, Blocks: b, Clients: s.clients, FoldAfter: s.FoldAfter, Patience: s.Patience, Version: s.Version,
		Reservation: s.Reservation, Log: s.log}, &s.runner, s.count)
	if g != ids.RootGroup { // every fence begins there
		x.cfg.Missed = s.Missed
	}
	x.abandoned.Store(clock.Cluster().UnixNano()) // what an earlier process has applied is unknown
	s.mu.Lock()
	defer s.mu.Unlock()
	s.by[g] = x
	x.Nudge()
}

// all lists the servers.
func (s *Servers) all() []*Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.by))
}

// Drop serves a group no more.
func (s *Servers) Drop(g ids.Group) {
	s.mu.Lock()
	x := s.by[g]
	delete(s.by, g)
	s.mu.Unlock()
	if x != nil {
		x.drop()
	}
}

// Nudge tells that a group's leader or term may have changed. It never blocks for
// long.
func (s *Servers) Nudge(g ids.Group) {
	if x := s.of(g); x != nil {
		x.Nudge()
	}
}

// Abandoned tells that a group's replica has applied the end of a session, or the loss of its leases. It never blocks
// for long.
func (s *Servers) Abandoned(g ids.Group) {
	if x := s.of(g); x != nil {
		x.abandoned.Store(clock.Cluster().UnixNano())
	}
}

// Run serves all groups until ctx ends.
func (s *Servers) Run(ctx context.Context) error {
	s.runner.run(ctx, func() {
		for _, x := range s.all() {
			x.Nudge()
		}
	})
	return nil
}

// led counts the groups that this node leads, including idle ones.
func (s *Servers) led() (n float64) {
	for _, x := range s.all() {
		if leader, _ := x.cfg.Replica.Leader(); leader == s.self {
			n++
		}
	}
	return n
}

// sum adds up what f says of the leaderships.
func (s *Servers) sum(f func(l *leadership) int) func() float64 {
	return func() (n float64) {
		for _, x := range s.all() {
			if l := x.current(); l != nil {
				l.mu.Lock()
				n += float64(f(l))
				l.mu.Unlock()
			}
		}
		return n
	}
}

// notServed is said by a node without a replica of the group: another has one.
func notServed(method string, g ids.Group) error {
	return errs.E(errs.NotLeader, method, "", "group %d is not served here", g)
}
