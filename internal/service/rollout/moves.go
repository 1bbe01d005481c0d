package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// A service that the cluster moves, by a failover, a reboot or a drain, drops its connections and refuses new ones for a
// while. The failures of its peers are excused until resetWindow after the move. Unlike a daemon's outage, a move can
// excuse several exits of one service, because a successor may start before the peer listens. A migration must not be
// repeated lightly, so only a run that has overlapped the peer's absence is excused.

// movePause is the pause after an exit that a move has excused.
const movePause = 3 * time.Second

// move is the latest move of one of a service's peers.
type move struct {
	peer         string
	excusesUntil time.Duration
	overlapped   []ids.Job // the service's replicas that had started when the peer was last seen away
}

// noteMoves updates Planner.move. A move that never ends must not keep a bad version from failing, so only a proven
// version is excused for as long as the peer is away.
func (p *Planner) noteMoves(s step) {
	if s.Current.Restart.When == servicestate.Always && s.Current.Proven {
		return // its policy restarts it, with growing pauses
	}
	moves := func(r servicestate.Replica, o Observation) bool {
		away := o.Restarts > 0 && (o.Condition == Waiting || o.Starting)
		return r.Retiring && r.Replace || !r.Retiring && (o.Restarts > r.Restarts || away && s.Current.Proven)
	}
	if name := s.findPeer(moves); name != "" {
		p.move = move{peer: name, excusesUntil: s.in.Now + resetWindow}
		for _, r := range s.Replicas {
			if s.condition(&r) != Waiting {
				p.move.overlapped = append(p.move.overlapped, r.Job)
			}
		}
	}
}

// findMove returns the peer whose move, or whose silent node, excuses a replica's exit, or "".
func (p *Planner) findMove(s step, r *servicestate.Replica) string {
	switch {
	case !s.mayExcuse(r), s.Current.Restart.When == servicestate.Always && !s.onTrial(r.Version):
		return ""
	case s.in.Now < p.move.excusesUntil && (!s.isMigration() || slices.Contains(p.move.overlapped, r.Job)):
		return p.move.peer
	case s.Current.Proven:
		return s.findPeer(func(r servicestate.Replica, o Observation) bool { return o.Silent && !r.Retiring })
	}
	return ""
}

// findPeer returns the first name of a peer with a matching replica, or "". A migration with dependencies needs only those,
// and none needs the services that wait for it.
func (s step) findPeer(match func(servicestate.Replica, Observation) bool) string {
	peers := s.peers()
	if s.isMigration() {
		maps.DeleteFunc(peers, func(name string, p Peer) bool {
			named := slices.ContainsFunc(s.Current.DependsOn, func(d servicestate.Dependency) bool { return d.Service == name })
			return s.awaitedBy(p) || len(s.Current.DependsOn) > 0 && !named
		})
	}
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		if peers[name].has(match) {
			return name
		}
	}
	return ""
}

// isMigration reports whether another service waits for this one to complete.
func (s step) isMigration() bool {
	if s.Current.Restart.When == servicestate.Always {
		return false
	}
	for _, p := range s.in.Peers {
		if s.awaitedBy(p) {
			return true
		}
	}
	return false
}

func (s step) awaitedBy(p Peer) bool {
	return p.Service.Owner == s.Owner && slices.ContainsFunc(p.Service.Current.DependsOn, func(d servicestate.Dependency) bool {
		return d.Service == s.Name && d.Condition == servicestate.Completed
	})
}
