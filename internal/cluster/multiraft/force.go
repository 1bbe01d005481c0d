package multiraft

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/voters"
)

// Replica describes this replica for voters.Rescue. Errors: Timeout, Interrupted, Unavailable.
func (g *Group) Replica(ctx context.Context) (voters.Replica, error) {
	var r voters.Replica
	if err := g.onWorker(ctx, "describe group", func() error { r = g.replica(); return nil }); err != nil {
		return voters.Replica{}, err
	}
	return r, nil
}

// replica is Replica on the worker.
func (g *Group) replica() voters.Replica {
	b, l := g.rn.BasicStatus(), g.log
	r := voters.Replica{
		Node: g.h.cfg.Self, Witness: g.h.cfg.Witness, Leads: b.RaftState == raft.StateLeader,
		Busy: g.parked != nil || b.Applied < b.GetCommit() || b.GetCommit() > l.last,
		Term: b.GetTerm(), Commit: b.GetCommit(), Last: l.last, Abstains: !l.mayVote(),
		Terms:  []voters.Run{{First: l.trunc, Term: l.truncTerm}},
		Voters: nodes(g.conf.Voters), Outgoing: nodes(g.conf.VotersOutgoing),
	}
	for _, x := range l.runs {
		r.Terms = append(r.Terms, voters.Run{First: max(x.first, l.trunc+1), Term: x.term})
	}
	return r
}

// onWorker runs f on the worker. After an error of the context f may still run.
func (g *Group) onWorker(ctx context.Context, op string, f func() error) error {
	done := make(chan error, 1)
	g.h.in.push(event{kind: evCall, g: g, fn: func() {
		if g.dropped {
			done <- g.gone()
			return
		}
		done <- f()
	}})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return waitErr(ctx, op, g.id, "")
	case <-g.h.stopped:
		return errStopped()
	}
}

// Force replaces the voters without a majority, as voters.Rescue has decided. It commits this
// replica's whole log, followed by entries of a new term that change the configuration: the lost
// nodes are removed, and all other replicas become learners, which get the same entries from the
// next leader. Entries and commit index are one write, so a crash leaves all of it or nothing.
//
// The lost nodes must never exchange messages with the group again: their logs may differ from
// this one in committed entries. Errors: Busy if the replica has changed since it was described;
// Invalid; and those of Replica.
func (g *Group) Force(ctx context.Context, f voters.Force, lost []ids.Node) error {
	const op = "force voters of group"
	self := g.h.cfg.Self
	if !slices.Contains(f.Voters, self) || len(g.full(f.Voters)) == 0 || len(lost) == 0 || slices.Contains(lost, 0) ||
		slices.ContainsFunc(f.Voters, func(n ids.Node) bool { return n == 0 || slices.Contains(lost, n) }) {
		return errs.E(errs.Invalid, op, fmt.Sprint(g.id), "%v cannot make %v the voters without %v", self, f.Voters, lost)
	}
	return g.onWorker(ctx, op, func() error {
		r := g.replica()
		if r.Busy || r.Leads || r.Last == 0 || r.Last != f.Last || r.Term >= f.Term || g.rn.HasReady() {
			return errs.E(errs.Busy, op, fmt.Sprint(g.id), "the replica on %v has changed", self)
		}
		c, err := g.log.lastConf(g.conf, g.rn.BasicStatus().Applied)
		if err != nil {
			return err
		}
		// Raft takes the entries as an append from a leader of the new term. A lost node stands
		// for that leader, so the answer goes nowhere.
		m := &pb.Message{Type: pb.MsgApp.Enum(), From: new(uint64(lost[0])), To: new(uint64(self)),
			Term: &f.Term, Index: &r.Last, LogTerm: new(r.LastTerm())}
		for i, cc := range forcedChanges(c, f.Voters, lost) {
			data, err := proto.Marshal(cc)
			if err != nil {
				return err
			}
			m.Commit = new(r.Last + 1 + uint64(i))
			m.Entries = append(m.Entries, &pb.Entry{Type: pb.EntryConfChangeV2.Enum(), Term: &f.Term, Index: new(*m.Commit), Data: data})
		}
		g.h.log.Warn("voters replaced without a majority", "group", uint64(g.id), "voters", f.Voters, "lost", lost, "index", r.Last, "term", f.Term)
		return g.rn.Step(m)
	})
}

// forcedChanges leads from c to the given voters. Raft changes several voters only through a
// joint configuration, and enters one only after it has left the one before.
func forcedChanges(c *pb.ConfState, voters, lost []ids.Node) (list []*pb.ConfChangeV2) {
	if len(c.VotersOutgoing) > 0 {
		list = append(list, &pb.ConfChangeV2{})
	}
	demoted := slices.DeleteFunc(nodes(c.Voters), func(n ids.Node) bool { return slices.Contains(voters, n) || slices.Contains(lost, n) })
	enter := &pb.ConfChangeV2{Transition: pb.ConfChangeTransitionJointExplicit.Enum(), Changes: slices.Concat(
		change(pb.ConfChangeAddNode, voters...).Changes,
		change(pb.ConfChangeAddLearnerNode, demoted...).Changes,
		change(pb.ConfChangeRemoveNode, lost...).Changes)}
	return append(list, enter, &pb.ConfChangeV2{})
}

// LastVoters returns the voters at the end of g's log, committed or not, before Open. During a
// change of voters, outgoing has those from before it.
func (h *Host) LastVoters(g ids.Group) (voters, outgoing []ids.Node, err error) {
	var c *pb.ConfState
	if err := h.withLog(g, func(l *groupLog) (err error) {
		c, err = l.lastConf(l.start.conf, l.start.index)
		return err
	}); err != nil {
		return nil, nil, err
	}
	return nodes(c.Voters), nodes(c.VotersOutgoing), nil
}

// withLog calls f with the log of a replica that is not open.
func (h *Host) withLog(g ids.Group, f func(*groupLog) error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	place := fmt.Sprintf("log of group %d", g)
	switch err := h.unusable(); {
	case err != nil:
		return err
	case h.Group(g) != nil:
		return errs.E(errs.Exists, "read", place, "the group is open")
	case !h.disk[g]:
		return errs.E(errs.NotFound, "read", place, "%v has no replica of it", h.cfg.Self)
	}
	return h.guard(func() error {
		l, err := h.loadLog(g)
		if err != nil {
			return err
		}
		return f(l)
	})
}

// lastConf returns the configuration at the end of the log, given that c is in force at index at.
func (l *groupLog) lastConf(c *pb.ConfState, at uint64) (*pb.ConfState, error) {
	if at >= l.changed {
		return c, nil
	}
	// A scratch node applies the changes, so that they mean exactly what they mean to raft.
	s := raft.NewMemoryStorage()
	if err := s.ApplySnapshot(&pb.Snapshot{Metadata: &pb.SnapshotMetadata{ConfState: c, Index: new(uint64(1)), Term: new(uint64(1))}}); err != nil {
		return nil, err
	}
	rn, err := raft.NewRawNode(&raft.Config{ID: 1, ElectionTick: electionTicks, HeartbeatTick: heartbeatTicks, Storage: s,
		MaxInflightMsgs: 1, Logger: raftLogger{slog.New(slog.DiscardHandler)}})
	if err != nil {
		return nil, err
	}
	for at < l.changed {
		es, err := l.Entries(at+1, l.changed+1, maxReady)
		if err != nil {
			return nil, err
		}
		for _, e := range es {
			if at++; e.GetType() != pb.EntryConfChangeV2 {
				continue
			}
			cc := &pb.ConfChangeV2{}
			if err := proto.Unmarshal(e.Data, cc); err != nil {
				return nil, errs.E(errs.Corrupt, "read", fmt.Sprintf("entry %d of group %d", at, l.g), "%v", err)
			}
			c = rn.ApplyConfChange(cc)
		}
	}
	return c, nil
}
