package multiraft

import (
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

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
