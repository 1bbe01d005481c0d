package multiraft

import (
	"cmp"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// A link connects a node that leads sleeping groups with one that follows in them. The leading end sends a pair
// heartbeat in each tick, and the following end answers. The heartbeat means "I lead every group that I have offered
// you and not woken"; the answer means "I follow, in the offered term, in every group of which I have not told you
// otherwise". Each end queues its notice before it acts on a change, so a complete answer is as good as Raft's
// heartbeat response in each of those groups.
//
// All this holds within a session. When either end loses its memory, the leading end starts a new one.

// maxUnacked is how many notices a follower keeps for a leader before it gives up the session. A sound leader causes
// at most a few for each group.
const maxUnacked = 1 << 20

// link is what both ends have.
type link struct {
	noticeStream
	session uint64
	groups  map[ids.Group]*Group // those that sleep on it
	silent  uint64               // ticks since the other end was heard
	due     bool                 // a message is to be sent in this round
}

// lapsed reports whether the other end has been silent for an election timeout.
func (l *link) lapsed() bool { return l.silent >= electionTicks }

func (l *link) sorted() []*Group {
	return slices.SortedFunc(maps.Values(l.groups), func(a, b *Group) int { return cmp.Compare(a.id, b.id) })
}

// followerLink is the leading end of a link.
type followerLink struct {
	link
	node        ids.Node
	incarnation uint64     // of the session's first answer; 0: there was none
	answered    uint64     // the latest heartbeat with a complete answer
	settled     uint64     // offers up to this ticket were accepted, unless the follower has said otherwise
	unsettled   []ticketed // later offers, in order
}

type ticketed struct {
	g      *Group
	ticket uint64
}

// beating reports whether the link has anything to say.
func (l *followerLink) beating() bool { return len(l.groups) > 0 || len(l.unacked) > 0 }

// leaderLink is the following end of a link.
type leaderLink struct {
	link
	life, incarnation uint64
	beat              uint64               // the latest heartbeat
	heard             clock.Instant        // when a heartbeat last arrived
	owed              bool                 // a heartbeat is not answered yet
	missing           map[ids.Group]uint64 // tickets of the offers for groups that are not open here
}

// pair is this host's ends of the links with another node. Either may be nil.
type pair struct {
	node     ids.Node
	follower *followerLink
	leader   *leaderLink
}

// pair returns the entry for n in w.pairs, which is sorted so that steps are deterministic.
func (w *worker) pair(n ids.Node) *pair {
	i, ok := slices.BinarySearchFunc(w.pairs, n, func(p *pair, n ids.Node) int { return cmp.Compare(p.node, n) })
	if !ok {
		w.pairs = slices.Insert(w.pairs, i, &pair{node: n})
	}
	return w.pairs[i]
}

// linkTo returns the link on which n follows. A new one counts as alive until it lapses.
func (w *worker) linkTo(n ids.Node) *followerLink {
	p := w.pair(n)
	if p.follower == nil {
		p.follower = &followerLink{node: n, link: link{session: w.h.counter.Add(1), groups: map[ids.Group]*Group{}}}
	}
	return p.follower
}

// schedule has l's next message sent at the end of the round.
func (w *worker) schedule(l *link) { l.due, w.pairsDue = true, true }

// tickLinks schedules the pair heartbeats, and acts on links that lapse.
func (w *worker) tickLinks() {
	for _, p := range w.pairs {
		if l := p.follower; l != nil && l.beating() {
			if l.silent++; l.silent == electionTicks {
				for _, g := range l.sorted() {
					w.reviewOffer(g, g.offerTo(l.node))
				}
			}
			if l.lapsed() && len(l.groups) == 0 {
				p.follower = nil // the other end lapses too, or sees a new session
			} else {
				w.schedule(&l.link)
			}
		}
		l := p.leader
		if l == nil {
			continue
		}
		if l.owed {
			w.schedule(&l.link)
		}
		if w.ticks <= w.listen || w.h.cfg.Hooks.plants(NeverLapse) {
			continue
		}
		if l.silent++; l.silent == electionTicks {
			for _, g := range l.sorted() {
				w.rouse(g)
			}
		}
	}
}

// sendPairs posts the pair messages that are due. It runs after the groups' turns, so that an offer follows the
// group's last Raft message.
func (w *worker) sendPairs() {
	if !w.pairsDue {
		return
	}
	w.pairsDue = false
	w.beats++
	for _, p := range w.pairs {
		if l := p.follower; l != nil && l.due {
			m := pairMessage{life: w.h.nonce, session: l.session, beat: w.beats, deaf: l.lapsed()}
			if m.deaf {
				l.fill(&m, 0)
			} else {
				l.fill(&m, w.limits.notices)
			}
			m.urgent = l.silent > 2 || len(m.notices) > 0 || len(w.polling) > 0 || l.answered == 0
			l.due = false
			w.postPair(p.node, &m)
		}
		if l := p.leader; l != nil && l.due {
			m := pairMessage{answer: true, life: l.life, session: l.session, incarnation: l.incarnation, beat: l.beat}
			l.fill(&m, w.limits.notices)
			l.due, l.owed = false, false
			w.postPair(p.node, &m)
		}
	}
}

// hearBeat processes a pair heartbeat.
func (w *worker) hearBeat(from ids.Node, m *pairMessage) {
	p := w.pair(from)
	l := p.leader
	if l != nil && l.life == m.life && m.session < l.session {
		return
	}
	var orphans []*Group
	if l == nil || l.life != m.life || l.session != m.session || len(l.unacked)+len(l.missing) > maxUnacked {
		if l != nil {
			orphans = l.sorted()
		}
		for _, g := range orphans {
			w.detach(g)
		}
		l = &leaderLink{life: m.life, incarnation: max(1, w.h.nonce+w.h.counter.Add(1)), missing: map[ids.Group]uint64{},
			link: link{session: m.session, groups: map[ids.Group]*Group{}}}
		p.leader = l
	}
	l.beat, l.heard, l.owed = max(l.beat, m.beat), w.h.cfg.Now(), true
	if !m.deaf {
		l.silent = 0
	}
	l.take(m, func(n notice, ticket uint64) {
		g := l.groups[n.group]
		switch {
		case n.kind == noticeSleep:
			w.consider(from, l, n, ticket)
		case n.kind == noticeWake && g == nil:
			delete(l.missing, n.group)
		case n.kind == noticeWake:
			w.detach(g)
			w.wake(g)
		case g != nil:
			w.use(g)
		}
	})
	for _, g := range orphans {
		w.rouse(g)
	}
	// Otherwise the answer travels with this node's own next heartbeat.
	if m.urgent || len(l.unacked) > 0 || p.follower == nil || !p.follower.beating() {
		w.schedule(&l.link)
	}
}

// hearAnswer processes the answer to a pair heartbeat.
func (w *worker) hearAnswer(from ids.Node, m *pairMessage) {
	l := w.pair(from).follower
	if l == nil || m.life != w.h.nonce || m.session != l.session || m.beat > w.beats {
		return
	}
	if l.incarnation == 0 {
		l.incarnation = m.incarnation
	}
	if l.incarnation != m.incarnation && !w.h.cfg.Hooks.plants(IgnoreRestart) {
		w.restart(l)
		return
	}
	returned, before := l.lapsed(), l.acked+l.received
	l.silent = 0
	l.take(m, func(n notice, _ uint64) {
		if g := l.groups[n.group]; g != nil {
			w.declined(g, l, n)
		}
	})
	complete := l.hasAll(m) || w.h.cfg.Hooks.plants(PartialAnswer)
	if complete {
		l.answered, l.settled, w.recheck = max(l.answered, m.beat), max(l.settled, min(m.received, l.acked)), true
	}
	for len(l.unsettled) > 0 && l.unsettled[0].ticket <= l.settled {
		t := l.unsettled[0]
		l.unsettled[0], l.unsettled = ticketed{}, l.unsettled[1:]
		if o := t.g.offerTo(l.node); o != nil && o.link == l && o.ticket == t.ticket {
			w.reviewOffer(t.g, o)
		}
	}
	if returned {
		for _, g := range l.sorted() {
			g.backoff = 0
			o := g.offerTo(l.node)
			if o.ticket == 0 {
				w.offerSleep(g, o)
			}
			w.reviewOffer(g, o)
		}
	}
	if (returned || l.acked+l.received > before) && (len(l.unacked) > 0 || !complete) {
		w.schedule(&l.link)
	}
}

// restart begins a new session with a follower that has forgotten the old one, and offers it all groups again.
func (w *worker) restart(l *followerLink) {
	*l = followerLink{node: l.node, link: link{session: w.h.counter.Add(1), groups: l.groups}}
	for _, g := range l.sorted() {
		g.backoff = 0
		w.offerSleep(g, g.offerTo(l.node))
	}
	w.schedule(&l.link)
}
