package multiraft

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

// stepped is the part of a Group that only the worker touches.
type stepped struct {
	rn       *raft.RawNode
	log      *groupLog
	conf     *pb.ConfState // in force in raft
	confAt   uint64        // the entry that brought it, if since the start
	shown    *pb.ConfState // in the status
	leading  bool
	lead     uint64
	term     uint64
	proof    uint64 // of a leader: an entry from here on proves the configuration, see proven
	ready    bool   // leading, and an entry of its own term is committed: knows all that was acknowledged
	dirty    bool
	rate     commitRate
	lacking  int                      // heartbeats in a row that spoke of entries which are not here
	asking   map[proposalID]readBatch // barriers not yet confirmed
	change   *proposal                // of the configuration, handed to raft in this round
	fill     *filling                 // a snapshot that raft was told of in this round
	parked   *parked                  // waits for its snapshot to be installed
	unlogged bool                     // Raft may have replaced entries that the log still has
	synced   *logWrite                // the last one with something that must be durable
	changing *logWrite                // the last one with the commit of a change of replicas
	dropped  bool                     // nothing is done for it any more

	retention
	sleeper

	// Of a leader.
	since   uint64 // tick at which it began
	settled uint64 // entries that may change the configuration end here
	told    uint64 // a witness's log may begin after this
	mark    uint64 // committed at tick marked
	marked  uint64
	behind  bool                // its disk lacks that for too long
	sent    uint64              // the floor last sent
	heard   map[ids.Node]uint64 // of a witness: when others last spoke
	heir    ids.Node            // to whom it handed over, at tick handed
	handed  uint64

	commits         timeline // of the entries that some replica lacks
	truncAtElection uint64

	ruled   clock.Instant // when a leader was heard here last, or this replica was it
	voted   clock.Instant // the latest such moment of those who have voted for this one in term votedIn
	votedIn uint64

	floor uint64 // of a witness: the last entry that no full replica lacks
	tie   tie
}

// worker steps all groups: it takes what came in, and asks raft what is to be done.
// It never waits for the disk: see logWrite.
type worker struct {
	mu     sync.Mutex    // who has it is the worker
	broken bool          // a step did not end well
	watch  chan struct{} // who takes the token has the worker's steps to do: see run

	h       *Host
	ctx     context.Context // of Run
	groups  map[ids.Group]*Group
	ticking []*Group // those that are awake or have a read barrier to repeat, and some that were
	dirty   []*Group
	ticks   uint64
	ticked  clock.Instant // the last one
	listen  uint64        // up to this tick nobody is missed
	events  []event
	out     map[ids.Node]*outgoing
	peers   []ids.Node // memory of flush
	failed  []unreachable
	later   map[uint64][]delayed // by tick
	next    *logWrite            // gathers
	writing *logWrite            // is being written; nil: none
	waiting []offered            // proposals that came meanwhile
	ending  bool                 // a log must not go on, and neither may the host
	launch  func(s *shipment)    // begins to send a snapshot

	postponed postponement

	limits   limits
	queue    []*Group // unused groups that wait to be woken
	budget   int      // how many of them may still wake in this tick
	seeking  int      // unused groups that look for a leader, at the last tick
	pairs    []*pair
	pairsDue bool     // some link has a message to send
	beats    uint64   // the number of the latest pair heartbeats
	polling  []*Group // sleeping leaders with read barriers
	recheck  bool     // one of those may have been confirmed
}

// delayed is something to be done at a tick.
type delayed struct {
	g  *Group
	fn func()
}

// at has fn called at a later tick, unless g is dropped by then.
func (w *worker) at(tick uint64, g *Group, fn func()) {
	w.later[tick] = append(w.later[tick], delayed{g, fn})
}

type unreachable struct {
	g  *Group
	to ids.Node
}

func newWorker(h *Host, ctx context.Context) *worker {
	w := &worker{h: h, ctx: ctx, out: map[ids.Node]*outgoing{}, next: h.newWrite(), watch: make(chan struct{}, 1),
		groups: map[ids.Group]*Group{}, later: map[uint64][]delayed{}, limits: usualLimits}
	if k := h.cfg.Hooks; k != nil && k.Tight {
		w.limits = tightLimits
	}
	w.budget = w.limits.wakes
	w.watch <- struct{}{}
	w.postponed.timer = time.NewTimer(postponeFor)
	return w
}

// step deals with what has come in, and does one round.
func (w *worker) step() error {
	w.events = w.h.in.take(w.events)
	for i := range w.events {
		if err := w.handle(&w.events[i]); err != nil {
			return err
		}
	}
	if w.ending {
		return nil
	}
	return w.round()
}

// unfinished reports whether another round is needed, without anything coming in.
func (w *worker) unfinished() bool { return len(w.dirty) > 0 || w.pairsDue || w.recheck }

func (w *worker) mark(g *Group) {
	if !g.dirty && !g.dropped {
		g.dirty = true
		w.dirty = append(w.dirty, g)
	}
}

func (w *worker) tick() {
	w.ticks++
	now := w.h.cfg.Now()
	late := w.ticked > 0 && now.Sub(w.ticked) >= electionTicks*w.h.cfg.Tick
	if late && (w.listen == 0 || w.ticks > w.listen+electionTicks) {
		// This process did not run, and cannot tell whether its leaders did: they get the
		// time that one has. Not again at once, or who is always late would never elect.
		w.listen = w.ticks + electionTicks
	}
	w.ticked = now
	w.catchUp()
	w.serveQueue()
	w.tickLinks()
	for _, d := range w.later[w.ticks] {
		if !d.g.dropped {
			d.fn()
			w.mark(d.g)
		}
	}
	delete(w.later, w.ticks)
	seeking, awake := 0, 0
	w.ticking = slices.DeleteFunc(w.ticking, func(g *Group) bool {
		if !g.dropped && !g.asleep && !w.sleepLeader(g) && !w.makeWay(g) {
			w.tickGroup(g)
			if awake++; w.seeks(g) && !w.inUse(g) {
				seeking++
			}
		}
		g.ticking = !g.dropped && (!g.asleep || !g.leading && len(g.asking) > 0)
		if g.ticking {
			w.askAgain(g)
			w.mark(g)
		}
		return !g.ticking
	})
	w.seeking = seeking
	w.h.count.awake.Store(int64(awake))
	w.next.due = w.next.due || !w.next.b.Empty()
	w.admit()
}

// bootstrapTerm is a group's term before its first election.
const bootstrapTerm = 1

// opensElection reports whether this replica asks to be a new volume's first leader, without waiting for an election
// timeout. The group's number chooses the voter, which spreads the leaders.
func (w *worker) opensElection(g *Group) bool {
	if g.term > bootstrapTerm || g.id <= ids.RootGroup || w.ticks-g.woke > electionTicks {
		return false
	}
	full := slices.DeleteFunc(conf{g.conf}.voters(), w.h.witness)
	return len(full) > 0 && full[int(g.id%ids.Group(len(full)))] == w.h.cfg.Self && g.rn.BasicStatus().GetTerm() == bootstrapTerm
}

// tickGroup lets a tick pass for a group that is awake.
func (w *worker) tickGroup(g *Group) {
	g.rate.tick()
	if g.leading || w.ticks > w.listen {
		g.rn.Tick()
	}
	if w.opensElection(g) {
		_ = g.rn.Campaign() // a pre-vote, which the next tick repeats
	}
	w.weigh(g)
	w.prove(g)
	w.leaveJoint(g)
	if !g.leading {
		return
	}
	w.reviewHolds(g)
	g.showProgress()
	if w.h.cfg.Witness {
		w.showNeeds(g)
	}
	if w.ticks%electionTicks == 0 {
		w.tellFloor(g)
	}
}

func (w *worker) handle(e *event) (err error) {
	g := e.g
	switch {
	case w.ending:
		return nil
	case e.kind == evPair && e.pair.answer:
		w.hearAnswer(e.from, e.pair)
		return nil
	case e.kind == evPair:
		w.hearBeat(e.from, e.pair)
		return nil
	case g.dropped:
		g.refuse(e)
		return nil
	}
	switch e.kind {
	case evMessage:
		if !w.disturb(g, e.msg) {
			return nil
		}
		w.rule(g, e.msg)
		if g.lacks(e.msg) {
			return w.lost(g, e.msg)
		}
		var refused bool
		if refused, err = w.refusesHistory(g, e.msg, nil); !refused && w.acceptable(g, e.msg) && !w.yields(g, e.msg) {
			if w.h.cfg.Witness {
				g.heard[ids.Node(e.msg.GetFrom())] = w.ticks
			}
			g.unlogged = g.unlogged || len(e.msg.Entries) > 0
			// Errors mean that raft does not want the message (now).
			_ = g.rn.Step(e.msg)
		}
	case evPropose:
		if w.writing != nil {
			w.waiting = append(w.waiting, offered{g, e.p})
			return nil
		}
		w.propose(g, e.p)
	case evRead:
		g.mu.Lock()
		readers := g.reads
		g.reads, g.asked = nil, false
		g.mu.Unlock()
		if slices.ContainsFunc(readers, func(r *reader) bool { return r.only }) {
			w.use(g)
		} else if g.needsWaking() {
			w.wake(g)
		}
		w.ask(g, readers)
	case evUse:
		g.wanted.Store(false)
		w.use(g)
	case evOpen:
		w.open(g)
	case evCall:
		w.wake(g)
		e.fn()
	case evSnapshot:
		w.wake(g)
		err = w.offer(g, e.fill)
	case evInstalled:
		err = w.unpark(g)
	case evTrim:
		err = w.truncate(g, e.index)
	case evSizes:
		g.trims, g.sizes = false, e.sizes
		w.trim(g)
	case evFloor:
		w.hear(g, e.from, e.index)
	case evKnown:
		w.learn(g, e.from, e.index, e.term)
	case evDrop:
		err = w.drop(g)
	}
	w.mark(g)
	return err
}

// round does what raft asks for, for all groups that have something.
func (w *worker) round() error {
	w.confirmPolls()
	work := w.dirty
	w.dirty = nil
	for _, g := range work {
		g.dirty = false
		if err := w.turn(g); err != nil {
			return err
		}
	}
	w.sendPairs()
	w.flush()
	for _, f := range w.failed {
		f.g.rn.ReportUnreachable(uint64(f.to))
		w.mark(f.g)
	}
	w.failed = w.failed[:0]
	return nil
}
