package multiraft

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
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

	floor   uint64 // of a witness: the last entry that no full replica lacks
	yielded uint64 // no votes are taken before this tick
}

// parked is a snapshot that is being installed. What raft has for the log since it
// brought it waits for that.
type parked struct {
	fill  *filling
	turns []turn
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

	postponed bool        // overdue is running
	overdue   *time.Timer // see postpone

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

// turn is what raft asks for one group at a time.
type turn struct {
	raft.Ready
	late    []*pb.Message // to be sent when the log has all up to here
	applied []*pb.Message // for raft itself, when the committed entries are on their way to the state
}

func newWorker(h *Host, ctx context.Context) *worker {
	w := &worker{h: h, ctx: ctx, out: map[ids.Node]*outgoing{}, next: h.newWrite(), watch: make(chan struct{}, 1),
		groups: map[ids.Group]*Group{}, later: map[uint64][]delayed{}, limits: usualLimits}
	if k := h.cfg.Hooks; k != nil && k.Tight {
		w.limits = tightLimits
	}
	w.budget = w.limits.wakes
	w.watch <- struct{}{}
	w.overdue = time.NewTimer(postponeFor)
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

// tickGroup lets a tick pass for a group that is awake.
func (w *worker) tickGroup(g *Group) {
	g.rate.tick()
	if g.leading || w.ticks > w.listen {
		g.rn.Tick()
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

// askAgain repeats the read barriers that have had no answer for too long.
func (w *worker) askAgain(g *Group) {
	for _, id := range g.askedIDs() {
		if b := g.asking[id]; w.ticks-b.tick >= readRetryTicks {
			delete(g.asking, id)
			w.ask(g, b.readers, append(b.earlier, id)...)
		}
	}
}

// askedIDs lists the barriers under way in the order in which they were asked.
func (g *Group) askedIDs() []proposalID {
	list := make([]proposalID, 0, len(g.asking))
	for id := range g.asking {
		list = append(list, id)
	}
	slices.SortFunc(list, func(a, b proposalID) int { return bytes.Compare(a[:], b[:]) })
	return list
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
		if w.acceptable(g, e.msg) && !w.yields(g, e.msg) {
			if w.h.cfg.Witness {
				g.heard[ids.Node(e.msg.GetFrom())] = w.ticks
			}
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
		w.use(g)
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
		w.offer(g, e.fill)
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

// offered is a proposal that raft does not have yet.
type offered struct {
	g *Group
	p *proposal
}

// admit gives raft what was proposed during a write: together it takes one more write
// here and one message to each follower, and none would be answered sooner alone. If
// the write takes long they go on with the next tick.
func (w *worker) admit() {
	for _, o := range w.waiting {
		if o.g.dropped {
			continue // it has its answer
		}
		w.propose(o.g, o.p)
		w.mark(o.g)
	}
	clear(w.waiting)
	w.waiting = w.waiting[:0]
}

func (w *worker) propose(g *Group, p *proposal) {
	refuse := func(err error) { g.resolve(p.id, outcome{err: err}) }
	w.wake(g)
	w.use(g)
	b := g.rn.BasicStatus()
	switch {
	case p.ctx.Err() != nil:
		refuse(waitErr(p.ctx, "propose to group", g.id, ""))
		return
	case b.RaftState != raft.StateLeader:
		refuse(&NotLeaderError{g.id, ids.Node(b.Lead)})
		return
	case w.h.cfg.Witness: // changes of its replicas too: it has no say in them
		refuse(g.notHere("propose to group"))
		return
	case g.out():
		refuse(errs.E(errs.Busy, "propose to group", fmt.Sprint(g.id), "%v is no longer a voter: it leads only until another node can take over", w.h.cfg.Self))
		return
	case g.behind:
		refuse(errs.E(errs.Busy, "propose to group", fmt.Sprint(g.id), "%v's disk is too slow: it leads only until another node can take over", w.h.cfg.Self))
		return
	case b.LeadTransferee != 0:
		refuse(errs.E(errs.Busy, "propose to group", fmt.Sprint(g.id), "leadership is moving to %v", ids.Node(b.LeadTransferee)))
		return
	}
	var err error
	if p.change == nil {
		err = g.rn.Propose(p.data)
	} else {
		err = w.proposeChange(g, p)
	}
	if err != nil {
		if err == raft.ErrProposalDropped {
			err = errs.E(errs.Busy, "propose to group", fmt.Sprint(g.id), "too many proposals are waiting for a majority")
		}
		refuse(err)
		return
	}
	p.handed = true
}

// ask starts a read barrier with a new context for those still waiting.
func (w *worker) ask(g *Group, readers []*reader, earlier ...proposalID) {
	var left []*reader
	for _, r := range readers {
		if r.ctx.Err() == nil {
			left = append(left, r)
		}
	}
	if len(left) == 0 {
		return
	}
	switch k := w.h.cfg.Hooks; {
	case k.plants(ReuseReadContext):
		for _, id := range g.askedIDs() {
			batch := g.asking[id]
			batch.readers = append(batch.readers, left...)
			g.asking[id] = batch
			return
		}
	case k.plants(LocalRead) && g.leading:
		g.mu.Lock()
		g.confirmed = append(g.confirmed, readBatch{index: g.rn.BasicStatus().GetCommit(), readers: left})
		g.mu.Unlock()
		g.releaseReads()
		return
	}
	id := w.h.newID()
	if g.asleep && g.leading {
		w.poll(g, id, readBatch{readers: left})
		return
	}
	w.startTicking(g)
	g.asking[id] = readBatch{readers: left, tick: w.ticks, earlier: earlier[max(0, len(earlier)-lateReadAnswers):]}
	if g.leading && !g.ready || g.out() {
		return // raft checks this itself, but not for a single voter
	}
	g.rn.ReadIndex(id[:])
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

// turn does what raft asks for one group. Beats, their answers, read barriers and a
// leader's appends leave at once; the rest waits for the disk, and this worker does
// not.
func (w *worker) turn(g *Group) error {
	w.handOver(g)
	if !g.rn.HasReady() {
		g.dropFill("the snapshot is not needed")
		return nil
	}
	t := turn{Ready: g.rn.Ready()}
	w.notice(g)
	for _, m := range t.Messages {
		switch {
		case m.GetTo() == raft.LocalAppendThread:
			t.late = append(t.late, m.Responses...)
		case m.GetTo() == raft.LocalApplyThread:
			t.applied = m.Responses
		case m.GetType() == pb.MsgPreVote, m.GetType() == pb.MsgVote:
			// Raft would let it go at once. But who forgets that it asked could take the
			// answers for those to its next candidacy in the same term, with a shorter log;
			// and who is elected counts all of its log as being on its disk.
			t.late = append(t.late, m)
		default:
			w.post(g, m)
		}
	}
	w.confirm(g, t.ReadStates)
	if !raft.IsEmptySnap(t.Snapshot) {
		return w.park(g, t)
	}
	g.dropFill("the snapshot is not needed")
	if g.parked != nil {
		g.parked.turns = append(g.parked.turns, t)
		return nil
	}
	return w.keep(g, t)
}

// keep gives the log what t has for it, and does the rest of t when it may.
func (w *worker) keep(g *Group, t turn) error {
	w.match(g, t.Entries)
	k, hard, changes := w.h.cfg.Hooks, t.HardState, changesReplicas(t.CommittedEntries)
	if changes && hard == nil {
		hard = g.log.hard // it has the commit, and may not be durable yet
	}
	if hard != nil && k.plants(ForgetVote) {
		hard = &pb.HardState{Term: hard.Term, Commit: hard.Commit, Vote: new(uint64)}
	}
	if err := g.log.write(w.next.b, t.Entries, hard); err != nil {
		return dbErr(err, "write log of group", fmt.Sprint(g.id))
	}
	if k != nil && k.Wrote != nil {
		k.Wrote(g.id, t.Entries)
	}
	if t.MustSync || changes {
		w.mustSync(g)
	}
	if changes {
		g.changing = w.next
	}
	if k.plants(AckBeforeSync) {
		w.answer(g, t.late, false)
	}
	if len(t.late) > 0 {
		if err := w.after(g.synced, func() error { return w.stable(g, t.late) }); err != nil {
			return err
		}
	}
	if len(t.CommittedEntries) > 0 {
		return w.after(g.changing, func() error { return w.commit(g, t) })
	}
	return w.settle(g)
}

// changesReplicas tells whether a configuration is committed with the entries. The
// commit must then be durable before anybody hears of it: who was taken out may
// go for good, and a node that forgets would wait for its vote for ever.
func changesReplicas(ents []*pb.Entry) bool {
	return slices.ContainsFunc(ents, func(e *pb.Entry) bool { return e.GetType() == pb.EntryConfChangeV2 })
}

// stable is called when all that was given to the log before msgs is durable.
func (w *worker) stable(g *Group, msgs []*pb.Message) error {
	if g.dropped {
		return nil
	}
	if !w.h.cfg.Hooks.plants(AckBeforeSync) {
		w.answer(g, msgs, false)
	}
	w.answer(g, msgs, true)
	return w.settle(g)
}

// answer passes on those of msgs that are for this replica, or the others.
func (w *worker) answer(g *Group, msgs []*pb.Message, own bool) {
	for _, m := range msgs {
		switch {
		case (m.GetTo() == uint64(w.h.cfg.Self)) != own:
		case own:
			_ = g.rn.Step(m) // an error: it has lost its place in the group
		default:
			w.post(g, m)
		}
	}
}

// commit gives the applier what is committed.
func (w *worker) commit(g *Group, t turn) error {
	if g.dropped {
		return nil
	}
	if k := w.h.cfg.Hooks; k != nil && k.Committed != nil {
		k.Committed(g.id, g.term, t.CommittedEntries)
	}
	item := applyItem{g: g, entries: t.CommittedEntries}
	for _, e := range t.CommittedEntries {
		item.bytes += int64(entrySize(e))
		if e.GetType() == pb.EntryConfChangeV2 {
			cs, err := w.applyChange(g, e)
			if err != nil {
				return err
			}
			item.confs = append(item.confs, cs)
		}
	}
	g.addBacklog(item.bytes)
	g.rate.current++
	if w.h.apply.add(item); g.mayPostponeApply(item) {
		w.postpone()
	} else {
		w.h.apply.start()
	}
	w.answer(g, t.applied, true)
	return w.settle(g)
}

// takeAsked removes the barrier that an answer confirms. On a slow link every answer arrives after the next retry.
func (g *Group) takeAsked(answered proposalID) (readBatch, bool) {
	if batch, ok := g.asking[answered]; ok {
		delete(g.asking, answered)
		return batch, true
	}
	for id, batch := range g.asking {
		if slices.Contains(batch.earlier, answered) {
			delete(g.asking, id)
			return batch, true
		}
	}
	return readBatch{}, false
}

// confirm lets readers wait for no more than that their barrier is applied.
func (w *worker) confirm(g *Group, states []raft.ReadState) {
	for _, rs := range states {
		id := proposalID{}
		copy(id[:], rs.RequestCtx)
		if batch, ok := g.takeAsked(id); ok {
			batch.index = rs.Index
			batch.readers = slices.DeleteFunc(batch.readers, func(r *reader) bool {
				if r.only {
					r.done <- outcome{index: rs.Index}
				}
				return r.only
			})
			g.mu.Lock()
			g.confirmed = append(g.confirmed, batch)
			g.mu.Unlock()
			w.h.apply.start() // the entries may have been postponed
			g.releaseReads()
		}
	}
}

// settle looks at what has changed after raft has heard of something.
func (w *worker) settle(g *Group) error {
	if err := g.log.readErr; err != nil {
		return err
	}
	w.prove(g)
	w.notice(g)
	g.measure()
	w.trim(g)
	if g.rn.HasReady() {
		w.mark(g)
	}
	return nil
}

// notice looks at role, term and leader, and ends what does not outlive them.
func (w *worker) notice(g *Group) {
	b := g.rn.BasicStatus()
	leading := b.RaftState == raft.StateLeader
	if g.leading && (!leading || b.GetTerm() != g.term) {
		g.failProposals(errs.E(errs.Timeout, "propose to group", fmt.Sprint(g.id),
			"this node stopped leading the group; the outcome is unknown"))
		g.releaseAll()
	}
	again := b.Lead != g.lead && b.Lead != 0 // what the old leader was asked is lost
	if !leading || b.GetTerm() != g.term {
		g.ready = false
	}
	if leading && (!g.leading || b.GetTerm() != g.term) {
		g.since, g.settled, g.told, g.sent, g.heir, g.proof = w.ticks, 0, 0, 0, 0, 0
		g.mark, g.behind = 0, false
		g.commits, g.truncAtElection = nil, g.log.trunc
		clear(g.heard)
		g.reign()
	}
	g.leading, g.lead, g.term = leading, b.Lead, b.GetTerm()
	if leading && !g.ready {
		t, err := g.log.Term(b.GetCommit())
		if g.ready = err == nil && t == g.term; g.ready {
			g.settled, g.told = max(g.settled, b.GetCommit()), max(g.told, b.GetCommit()) // whatever the leaders before did
		}
		again = again || g.ready
	}
	g.publish()
	if again && len(g.asking) > 0 {
		var readers []*reader
		for _, id := range g.askedIDs() {
			readers = append(readers, g.asking[id].readers...)
		}
		clear(g.asking)
		w.ask(g, readers)
		w.mark(g)
	}
}

// match gives proposals of this node their index, and finds a change of the
// configuration that raft turned into nothing.
func (w *worker) match(g *Group, ents []*pb.Entry) {
	if !g.leading {
		g.change = nil
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, e := range ents {
		if p := g.props[entryID(e)]; p != nil {
			p.index = e.GetIndex()
			g.byIndex[p.index] = p
			if w.h.cfg.Hooks.plants(AnswerEarly) {
				g.resolveLocked(p.id, outcome{index: p.index})
			}
		}
		if e.GetType() == pb.EntryConfChangeV2 {
			g.settled = e.GetIndex()
		}
	}
	if p := g.change; p != nil && p.index == 0 {
		g.resolveLocked(p.id, outcome{err: errPending(g.id)})
	}
	g.change = nil
}

// entryID returns the id of the proposal that made e, or zeros.
func entryID(e *pb.Entry) (id proposalID) {
	switch e.GetType() {
	case pb.EntryNormal:
		if len(e.Data) > entryHeader {
			copy(id[:], e.Data[1:])
		}
	case pb.EntryConfChangeV2:
		cc := &pb.ConfChangeV2{}
		if proto.Unmarshal(e.Data, cc) == nil && len(cc.Context) == len(id) {
			copy(id[:], cc.Context)
		}
	}
	return id
}
