package multiraft

import (
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/ids"
)

// A replica that sleeps gets no ticks. It is one of three kinds: a leader that has offered sleep to the others, a
// follower that has accepted, or an orphan, which knows no live leader and waits in the queue for its turn to find one.

const (
	// sleepTicks is how long a leader waits without a change of any log before it sleeps.
	sleepTicks = electionTicks
	// seekTicks is how long an unused group looks for a leader before it makes way for others.
	seekTicks = 4 * electionTicks
	// maxBackoff is the most ticks between attempts to bring up a live replica that makes no progress.
	maxBackoff = 150
)

// limits bounds the work for sleeping groups.
type limits struct {
	wakes   int    // unused groups woken in one tick
	seeking int    // unused groups that look for a leader, beyond which no more are woken
	notices int    // in one pair message
	use     uint64 // ticks for which a group counts as in use
	idle    uint64 // ticks of sleep after which a log is cut in proportion to its state
}

var (
	usualLimits = limits{wakes: 100, seeking: 256, notices: maxNotices, use: 300, idle: 1500}
	tightLimits = limits{wakes: 1, seeking: 2, notices: 1, use: 10, idle: 10} // a few groups reach them
)

// sleeper is the part of a Group that concerns sleep. Only the worker touches it.
type sleeper struct {
	asleep    bool
	ticking   bool   // it is in worker.ticking
	queued    bool   // it is in worker.queue
	woke      uint64 // tick at which it last woke
	usedUntil uint64 // tick until which it is in use
	lastBeat  uint64 // tick at which it last heard a leader, other than through under

	// Of a follower.
	under  *leaderLink
	ticket uint64

	// Of a leader.
	offers     []offer    // while it sleeps: one for each other member, in order
	absent     []ids.Node // members that did not answer when it woke, and have not since
	progress   uint64     // the sum of all members' last entries
	progressed uint64     // tick at which that changed
	unfinished bool       // a live replica needs it awake
	retryAt    uint64     // tick at which it wakes for a lagging replica; 0: none
	backoff    uint64
	toldUse    uint64 // the followers take it for used until this tick
	polling    bool   // it is in worker.polling
}

// Use marks the group as in use for a minute, as proposals and Confirm do. ReadIndex does not, because listings read
// every volume. When a leader fails, groups in use elect at once, and the others at a bounded rate. A sleeping leader
// passes the mark on to its followers. Use does not wake a group that has a leader, and never blocks.
func (g *Group) Use() {
	if !g.wanted.Swap(true) {
		g.h.in.push(event{kind: evUse, g: g})
	}
}

func (w *worker) use(g *Group) {
	g.usedUntil = w.ticks + w.limits.use
	if g.needsWaking() {
		w.wake(g)
	}
	w.tellUse(g)
}

// inUse is always true for the cluster state and the root volume, for which everything else waits.
func (w *worker) inUse(g *Group) bool { return g.id <= ids.RootGroup || w.ticks < g.usedUntil }

// orphaned reports whether a sleeping replica lacks its leader or, as the leader, a majority.
func (g *Group) orphaned() bool {
	if g.leading {
		return !g.majority((*offer).standing)
	}
	return g.under == nil || g.under.lapsed()
}

func (g *Group) needsWaking() bool { return g.asleep && !g.dropped && (g.unfinished || g.orphaned()) }

// rouse wakes g if it needs that: now if it is in use or this tick's budget allows, and otherwise in its turn.
func (w *worker) rouse(g *Group) {
	switch {
	case !g.needsWaking():
	case w.inUse(g) || len(g.asking) > 0:
		w.wake(g)
	case w.budget > 0 && len(w.queue) == 0:
		w.budget--
		w.wake(g)
	default:
		w.enqueue(g)
	}
}

func (w *worker) enqueue(g *Group) {
	if !g.queued {
		g.queued = true
		w.queue = append(w.queue, g)
	}
}

// serveQueue wakes as many waiting groups as this tick allows.
func (w *worker) serveQueue() {
	w.budget = min(w.limits.wakes, w.limits.seeking-w.seeking)
	for w.budget > 0 && len(w.queue) > 0 {
		g := w.queue[0]
		w.queue[0], w.queue, g.queued = nil, w.queue[1:], false
		if g.needsWaking() {
			w.budget--
			w.wake(g)
		}
	}
}

// startTicking has the worker visit g in each tick, until it sleeps and has no read barrier to repeat.
func (w *worker) startTicking(g *Group) {
	if !g.ticking {
		g.ticking = true
		w.ticking = append(w.ticking, g)
	}
}

// wake makes g an ordinary Raft node again, about as it would be if it had been ticking all along.
func (w *worker) wake(g *Group) {
	if !g.asleep || g.dropped {
		return
	}
	g.asleep, g.unfinished, g.idle, g.woke = false, false, false, w.ticks
	w.startTicking(g)
	w.mark(g)
	if g.leading {
		w.wakeLeader(g)
		return
	}
	if l := g.under; l != nil {
		if !w.h.cfg.Hooks.plants(LeaveSilently) {
			l.add(notice{kind: noticeLeft, group: g.id, index: g.ticket})
		}
		w.detach(g)
	}
	if c := (conf{g.conf}).voters(); len(c) == 1 && c[0] == w.h.cfg.Self {
		_ = g.rn.Campaign() // nobody to wait for; the first tick tries again
		return
	}
	for range min(w.ticks-g.lastBeat, electionTicks-1) { // the next tick may start an election
		g.rn.Tick()
	}
}

// fallAsleep stops g's ticks and frees what only an active group needs.
func (w *worker) fallAsleep(g *Group) {
	g.asleep, g.rate = true, commitRate{}
	g.log.evict(0)
	w.trimWhenIdle(g)
}

// seeks reports whether an awake replica has heard no leader for an election timeout.
func (w *worker) seeks(g *Group) bool { return !g.leading && w.ticks-g.lastBeat >= electionTicks }

// makeWay returns an unused group that finds no leader to the queue, if many are like it. A node that is cut off thus
// campaigns in a bounded number of groups at a time.
func (w *worker) makeWay(g *Group) bool {
	if !w.seeks(g) || w.seeking <= w.limits.seeking/2 || w.ticks-g.woke < seekTicks || w.inUse(g) {
		return false
	}
	if len(g.asking) > 0 || g.parked != nil || g.synced != nil && !g.synced.done || g.rn.HasReady() {
		return false
	}
	w.fallAsleep(g)
	w.enqueue(g)
	return true
}

// disturb wakes g if m could change its term, role or log, and reports whether Raft is to get m.
func (w *worker) disturb(g *Group, m *pb.Message) bool {
	t := m.GetType()
	switch {
	case !g.asleep:
	case t == pb.MsgReadIndex:
		return g.leading && !w.pollFor(g, m)
	case t == pb.MsgHeartbeatResp && m.GetTerm() <= g.term:
		return len(m.GetContext()) > 0 // it may confirm a barrier from before the sleep
	case t == pb.MsgReadIndexResp && m.GetTerm() <= g.term, t == pb.MsgPreVote && !g.orphaned():
	default:
		w.wake(g)
		if (t == pb.MsgPreVote || t == pb.MsgVote) && w.seeks(g) {
			_ = g.rn.ForgetLeader() // Raft ignores candidates until it has counted the whole timeout itself
		}
	}
	if t == pb.MsgApp || t == pb.MsgHeartbeat {
		g.lastBeat = w.ticks
	}
	g.present(ids.Node(m.GetFrom()))
	return true
}

// consider answers an offer of sleep, which is a heartbeat. Silence accepts it.
func (w *worker) consider(from ids.Node, l *leaderLink, n notice, ticket uint64) {
	decline := func(kind noticeKind) { l.add(notice{kind: kind, group: n.group, index: ticket}) }
	g := w.groups[n.group]
	if g == nil {
		l.missing[n.group] = ticket
		decline(noticeMissing)
		if w.h.cfg.Unknown != nil {
			w.h.cfg.Unknown(n.group)
		}
		return
	}
	m := w.heartbeat(pb.MsgHeartbeat, from, n.term)
	w.mark(g)
	switch b := g.rn.BasicStatus(); {
	case n.term < b.GetTerm():
		_ = g.rn.Step(m) // Raft tells the sender of the later term
		decline(noticeRefused)
		return
	case g.parked != nil || g.fill != nil || n.term == b.GetTerm() && g.leading:
		decline(noticeRefused)
		return
	case n.index > g.log.last: // it must not vote; the leader wakes, and its heartbeats find out whether entries were lost
		g.lacking = max(g.lacking, 1)
		decline(noticeRefused)
		return
	case g.leading:
		w.wake(g)
	case g.under != nil:
		if g.under != l {
			g.under.add(notice{kind: noticeLeft, group: g.id, index: g.ticket})
		}
		w.detach(g)
	}
	m.Commit = &n.index
	g.ruled, g.lacking = w.h.cfg.Now(), 0
	_ = g.rn.Step(m)
	w.notice(g)
	g.under, g.ticket, l.groups[g.id] = l, ticket, g
	w.fallAsleep(g)
}

// heartbeat returns the heartbeat or response that a pair message stands for.
func (w *worker) heartbeat(t pb.MessageType, from ids.Node, term uint64) *pb.Message {
	return &pb.Message{Type: t.Enum(), From: new(uint64(from)), To: new(uint64(w.h.cfg.Self)), Term: &term}
}

// detach takes a sleeping follower off its link. It has heard its leader whenever the link did, and its votes must say so.
func (w *worker) detach(g *Group) {
	l := g.under
	if !w.h.cfg.Hooks.plants(ForgetPairBeats) {
		g.ruled = max(g.ruled, l.heard)
	}
	g.under, g.lastBeat = nil, w.ticks-min(l.silent, w.ticks)
	delete(l.groups, g.id)
}

// open takes a replica into the worker, as an orphan. A leader that has offered it sleep is asked to do so again.
func (w *worker) open(g *Group) {
	w.groups[g.id] = g
	g.ruled = w.h.cfg.Now() // before that it may have been any moment
	g.asleep, g.lastBeat = true, w.ticks
	g.measure()
	for _, p := range w.pairs {
		if l := p.leader; l != nil && l.missing[g.id] != 0 {
			l.add(notice{kind: noticeLeft, group: g.id, index: l.missing[g.id]})
			delete(l.missing, g.id)
		}
	}
	w.rouse(g)
}
