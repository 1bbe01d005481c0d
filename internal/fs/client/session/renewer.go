package session

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// handedBack is how many sessions start to look for their leader after a failed round. The others stay for another
// attempt, because thousands of single calls would overload a node that was only slow.
const handedBack = 64

// Renewer renews all of a node's sessions with one leader node in one call (server.MethodRenewSet).
type Renewer struct {
	peers Peers

	mu   sync.Mutex
	sets map[ids.Node]*renewalSet
}

// renewalSet holds the sessions that one node leads. Its goroutine runs while it has members.
type renewalSet struct {
	leader  ids.Node
	members map[*member]struct{} // guarded by Renewer.mu
	stop    context.CancelFunc

	// The leader's copy. Only the goroutine uses these.
	id, round uint64
	known     map[ids.Group]*member
}

type member struct {
	s   *Session
	st  State
	out chan struct{} // closed when it has left its set

	// Only the set's goroutine uses these.
	request server.RenewRequest // as last sent
	reply   *server.RenewReply  // as last received
}

// NewRenewer returns a Renewer, which works only while sessions use it.
func NewRenewer(peers Peers) *Renewer {
	return &Renewer{peers: peers, sets: map[ids.Node]*renewalSet{}}
}

// keep renews the session st, which its leader has just renewed. It returns when a renewal has failed, the session has
// ended or has another leader, or ctx has ended.
func (rn *Renewer) keep(ctx context.Context, s *Session, st State, leader ids.Node) {
	m := &member{s: s, st: st, out: make(chan struct{})}
	defer rn.leave(rn.join(m, leader), m)
	for now, changed := s.watch(); now.ID == st.ID && now.Term == st.Term; now, changed = s.watch() {
		select {
		case <-changed:
		case <-m.out:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (rn *Renewer) join(m *member, leader ids.Node) *renewalSet {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	set := rn.sets[leader]
	if set == nil {
		ctx, stop := context.WithCancel(context.Background())
		set = &renewalSet{leader: leader, members: map[*member]struct{}{}, stop: stop}
		rn.sets[leader] = set
		go rn.run(ctx, set)
	}
	set.members[m] = struct{}{}
	return set
}

// leave removes those of the members that are still in the set.
func (rn *Renewer) leave(set *renewalSet, members ...*member) {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	for _, m := range members {
		if _, in := set.members[m]; in {
			delete(set.members, m)
			close(m.out)
		}
	}
	if len(set.members) == 0 && rn.sets[set.leader] == set {
		delete(rn.sets, set.leader)
		set.stop()
	}
}

// valid returns the members whose sessions are valid. The others leave, so that they fall into doubt.
func (rn *Renewer) valid(set *renewalSet) []*member {
	rn.mu.Lock()
	all := slices.Collect(maps.Keys(set.members))
	rn.mu.Unlock()
	now := clock.Now()
	return slices.DeleteFunc(all, func(m *member) bool {
		expired := m.s.Expires() <= now
		if expired {
			rn.leave(set, m)
		}
		return expired
	})
}

func (rn *Renewer) run(ctx context.Context, set *renewalSet) {
	for wait := server.RenewEvery; clock.Sleep(ctx, wait); {
		members, sent := rn.valid(set), clock.Now()
		if len(members) == 0 {
			wait = renewAgain
			continue
		}
		reply, err := set.call(ctx, rn.peers, members)
		switch {
		case err != nil:
			set.round, wait = 0, renewAgain
			slices.SortFunc(members, func(a, b *member) int { return cmp.Compare(a.s.cfg.Group, b.s.cfg.Group) }) // the root volume first
			members = members[:min(len(members), handedBack)]
			for _, m := range members {
				m.s.leader.CompareAndSwap(uint64(set.leader), 0)
			}
			rn.leave(set, members...)
		case reply.Unknown && set.round > 0:
			set.round, wait = 0, 0
		case reply.Renewed != len(set.known)-len(reply.Dropped): // the two ends disagree
			set.round, wait = 0, renewAgain
			rn.leave(set, members...)
		default:
			rn.leave(set, set.adopt(sent, &reply)...)
			wait = max(server.RenewEvery-clock.Now().Sub(sent), 0)
		}
	}
}

// call sends the difference between the members and the leader's copy of the set.
func (set *renewalSet) call(ctx context.Context, peers Peers, members []*member) (r server.RenewSetReply, err error) {
	if set.round == 0 {
		set.id, set.known = rand.Uint64(), nil
	}
	q := server.RenewSetRequest{Set: set.id, Round: set.round}
	now := make(map[ids.Group]*member, len(members))
	for _, m := range members {
		g := m.s.cfg.Group
		if request := m.s.renewal(m.st); set.known[g] != m || request != m.request {
			m.request, m.reply, q.Update = request, nil, append(q.Update, request)
		}
		now[g] = m
	}
	for g := range set.known {
		if now[g] == nil {
			q.Remove = append(q.Remove, g)
		}
	}
	set.known = now
	ctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	_, err = peers.Call(ctx, set.leader, server.MethodRenewSet, q, nil, &r)
	return r, err
}

// adopt extends the sessions that a round has renewed, and returns the other members.
func (set *renewalSet) adopt(sent clock.Instant, r *server.RenewSetReply) (failed []*member) {
	set.round++
	for i := range r.News {
		if m := set.known[r.News[i].Group]; m != nil {
			m.reply = &r.News[i].Reply
		}
	}
	for _, g := range r.Dropped {
		if m := set.known[g]; m != nil {
			m.reply = nil
		}
	}
	for _, m := range set.known {
		if m.reply == nil {
			failed = append(failed, m)
			continue
		}
		m.s.leader.CompareAndSwap(0, uint64(set.leader))
		m.s.renewed(m.st, sent, m.reply)
	}
	return failed
}
