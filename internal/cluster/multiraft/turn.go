package multiraft

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/errs"
)

// parked is a snapshot that is being installed. What raft has for the log since it
// brought it waits for that.
type parked struct {
	fill  *filling
	turns []turn
}

// turn is what raft asks for one group at a time.
type turn struct {
	raft.Ready
	late    []*pb.Message // to be sent when the log has all up to here
	applied []*pb.Message // for raft itself, when the committed entries are on their way to the state
}

// turn does what raft asks for one group. Beats, their answers, read barriers and a
// leader's appends leave at once; the rest waits for the disk, and this worker does
// not.
func (w *worker) turn(g *Group) error {
	w.handOver(g)
	g.unlogged = false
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
		w.postpone(g)
	} else {
		w.h.apply.start()
	}
	w.answer(g, t.applied, true)
	return w.settle(g)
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
	if g.lead != 0 {
		g.tie = tie{}
	}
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
