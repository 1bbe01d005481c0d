package multiraft

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/unum-os/unum/internal/base/ids"
)

// offer is a sleeping leader's relation to one other member.
type offer struct {
	link     *followerLink
	voter    bool
	lagging  bool   // the member needs Raft messages to catch up
	near     bool   // see Group.near
	commit   uint64 // what a heartbeat would tell it
	ticket   uint64 // the number of the offer's notice; 0: none was sent, because the link had lapsed
	declined bool
}

// standing reports whether the member has accepted the offer or may yet.
func (o *offer) standing() bool { return o.ticket != 0 && !o.declined && !o.link.lapsed() }

func (o *offer) accepted() bool { return o.standing() && o.ticket <= o.link.settled }

// offerTo returns g's offer to n, or nil if there is none, as while g is awake.
func (g *Group) offerTo(n ids.Node) *offer {
	if i, ok := slices.BinarySearchFunc(g.offers, n, func(o offer, n ids.Node) int { return cmp.Compare(o.link.node, n) }); ok {
		return &g.offers[i]
	}
	return nil
}

// majority reports whether a sleeping leader and the voters for which ok holds are a majority. A group does not sleep in
// a joint configuration.
func (g *Group) majority(ok func(*offer) bool) bool {
	count := 1
	for i := range g.offers {
		if o := &g.offers[i]; o.voter && ok(o) {
			count++
		}
	}
	return count > len(g.conf.Voters)/2
}

// active reports whether a leader that is awake has heard from n lately.
func (g *Group) active(n ids.Node, p raftProgress) bool {
	return p.RecentActive && !slices.Contains(g.absent, n)
}

func (g *Group) present(n ids.Node) {
	g.absent = slices.DeleteFunc(g.absent, func(x ids.Node) bool { return x == n })
}

// sleepLeader puts a leader to sleep if it has nothing to do but send heartbeats, and reports whether it did. A member
// that is dead or makes no progress does not keep it awake.
func (w *worker) sleepLeader(g *Group) bool {
	if !g.leading || w.h.cfg.Witness {
		return false
	}
	self, progress, own, active := uint64(w.h.cfg.Self), g.log.last, uint64(0), 0
	g.rn.WithProgress(func(id uint64, t raft.ProgressType, p raftProgress) {
		if progress += p.Match; id == self {
			own = p.Match
		}
		if t == raft.ProgressTypePeer && (id == self || g.active(ids.Node(id), p) && !w.lapsed(ids.Node(id))) {
			active++
		}
	})
	if progress != g.progress {
		g.progress, g.progressed, g.backoff = progress, w.ticks, 0
	}
	b := g.rn.BasicStatus()
	if w.ticks-max(g.progressed, g.woke) <= sleepTicks || b.RaftState != raft.StateLeader || b.GetTerm() != g.term || !g.proven() ||
		b.LeadTransferee != 0 || g.behind || own != g.log.last || b.Applied != own || active <= len(g.conf.Voters)/2 ||
		len(g.asking) > 0 || g.sendsSnapshot() || g.rn.HasReady() {
		return false
	}
	w.tellFloor(g)
	g.showProgress()
	g.rn.WithProgress(func(id uint64, t raft.ProgressType, p raftProgress) {
		if id != self {
			g.offers = append(g.offers, offer{link: w.linkTo(ids.Node(id)), voter: t == raft.ProgressTypePeer,
				lagging: p.Match < own || p.State != tracker.StateReplicate, near: g.near(ids.Node(id), p), commit: min(p.Match, own)})
		}
	})
	w.fallAsleep(g)
	g.toldUse = g.usedUntil
	for i := range g.offers {
		o := &g.offers[i]
		o.link.groups[g.id] = g
		w.offerSleep(g, o)
	}
	return true
}

// lapsed reports whether n has stopped answering pair heartbeats.
func (w *worker) lapsed(n ids.Node) bool {
	l := w.pair(n).follower
	return l != nil && l.lapsed()
}

// offerSleep sends an offer, unless its link has lapsed; it is then sent when the member answers again.
func (w *worker) offerSleep(g *Group, o *offer) {
	l := o.link
	if o.ticket, o.declined = 0, false; l.lapsed() {
		return
	}
	o.ticket = l.add(notice{kind: noticeSleep, group: g.id, term: g.term, index: o.commit})
	l.unsettled = append(l.unsettled, ticketed{g, o.ticket})
	if o.voter && w.ticks < g.usedUntil {
		l.add(notice{kind: noticeUsed, group: g.id})
	}
	w.schedule(&l.link)
}

// tellUse renews the mark of use at a sleeping leader's voters when half of it has passed.
func (w *worker) tellUse(g *Group) {
	if len(g.offers) == 0 || g.id <= ids.RootGroup || g.toldUse > w.ticks+w.limits.use/2 {
		return
	}
	g.toldUse = g.usedUntil
	for i := range g.offers {
		if o := &g.offers[i]; o.voter && o.standing() {
			o.link.add(notice{kind: noticeUsed, group: g.id})
		}
	}
}

// declined processes a member's notice that it does not sleep under an offer.
func (w *worker) declined(g *Group, l *followerLink, n notice) {
	o := g.offerTo(l.node)
	if o.ticket != n.index {
		return // an earlier offer
	}
	if n.kind == noticeLeft {
		if o.declined { // the replica was missing
			g.backoff = 0
		}
		w.offerSleep(g, o)
		return
	}
	o.declined = true
	w.reviewOffer(g, o)
	if n.kind == noticeRefused {
		w.wake(g)
	}
}

// reviewOffer acts on a change in whether a member follows a sleeping leader. For a live member that lags, the leader
// wakes after a time that doubles while the member makes no progress.
func (w *worker) reviewOffer(g *Group, o *offer) {
	g.mu.Lock()
	p := g.st.Progress[o.link.node]
	p.Active, p.CaughtUp = o.accepted(), o.accepted() && o.near
	g.st.Progress[o.link.node] = p
	g.mu.Unlock()
	if at := w.ticks + max(1, g.backoff); o.lagging && o.accepted() && (g.retryAt == 0 || at < g.retryAt) {
		g.retryAt = at
		w.at(at, g, func() {
			if g.retryAt != at {
				return
			}
			if g.retryAt = 0; g.hasLaggard() {
				g.unfinished, g.backoff = true, min(max(2*g.backoff, electionTicks), maxBackoff)
				w.rouse(g)
			}
		})
	}
	w.rouse(g)
}

func (g *Group) hasLaggard() bool {
	return slices.ContainsFunc(g.offers, func(o offer) bool { return o.lagging && o.accepted() })
}

// wakeLeader withdraws the offers, and tells Raft what the links have heard meanwhile.
func (w *worker) wakeLeader(g *Group) {
	var missed uint64 // ticks for which no majority has answered, at least
	if !g.majority(func(o *offer) bool { return !o.link.lapsed() }) {
		missed = 2 * electionTicks
	}
	offers := g.offers
	g.offers, g.absent, g.retryAt = nil, nil, 0
	for _, o := range offers {
		l := o.link
		if o.accepted() {
			_ = g.rn.Step(w.heartbeat(pb.MsgHeartbeatResp, l.node, g.term))
		} else {
			g.absent = append(g.absent, l.node)
		}
		if o.voter && l.lapsed() {
			missed = min(missed, l.silent)
		}
		if delete(l.groups, g.id); o.ticket != 0 {
			l.add(notice{kind: noticeWake, group: g.id})
		}
	}
	var asked []readBatch
	for _, id := range g.askedIDs() {
		asked = append(asked, g.asking[id])
	}
	clear(g.asking)
	for ; missed > 0 && g.rn.BasicStatus().RaftState == raft.StateLeader; missed-- {
		g.rn.Tick() // towards the quorum check
	}
	g.lastBeat = w.ticks
	w.notice(g)
	for _, b := range asked {
		if b.request == nil {
			w.ask(g, b.readers)
		} else if w.acceptable(g, b.request) {
			_ = g.rn.Step(b.request)
		}
	}
}

// poll has the next pair heartbeats confirm a sleeping leader's read barrier.
func (w *worker) poll(g *Group, id proposalID, b readBatch) {
	b.beat = w.beats + 1
	g.asking[id] = b
	for i := range g.offers {
		if o := &g.offers[i]; o.voter && o.standing() {
			w.schedule(&o.link.link)
		}
	}
	if !g.polling {
		g.polling = true
		w.polling = append(w.polling, g)
	}
	w.recheck = w.recheck || len(g.conf.Voters) == 1 || w.h.cfg.Hooks.plants(StaleAnswer)
}

// pollFor begins another replica's read barrier at a sleeping leader. It reports false if the group has woken instead.
func (w *worker) pollFor(g *Group, m *pb.Message) bool {
	if o := g.offerTo(ids.Node(m.GetFrom())); g.needsWaking() || o != nil && o.lagging { // a lagging reader will wait for entries
		w.wake(g)
		return false
	}
	w.poll(g, w.h.newID(), readBatch{request: m})
	return true
}

// confirmPolls passes the barriers for which a majority has answered a heartbeat that was sent after they began.
func (w *worker) confirmPolls() {
	if !w.recheck {
		return
	}
	w.recheck = false
	w.polling = slices.DeleteFunc(w.polling, func(g *Group) bool {
		if g.asleep && g.leading {
			w.confirmPolled(g)
		}
		g.polling = g.asleep && g.leading && len(g.asking) > 0
		return !g.polling
	})
}

func (w *worker) confirmPolled(g *Group) {
	commit := g.rn.BasicStatus().GetCommit()
	for _, id := range g.askedIDs() {
		b := g.asking[id]
		if !g.majority(func(o *offer) bool {
			return o.accepted() && (o.link.answered >= b.beat || w.h.cfg.Hooks.plants(StaleAnswer))
		}) {
			return
		}
		g.ruled = w.h.cfg.Now() // this replica is part of the majority, and its vote must say so
		if b.request == nil {
			w.confirm(g, []raft.ReadState{{Index: commit, RequestCtx: id[:]}})
			continue
		}
		delete(g.asking, id)
		w.post(g, &pb.Message{Type: pb.MsgReadIndexResp.Enum(), From: b.request.To, To: b.request.From, Term: new(g.term),
			Index: &commit, Entries: b.request.Entries})
	}
}
