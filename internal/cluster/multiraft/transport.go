package multiraft

import (
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// outgoing is the transport message being made for one peer.
type outgoing struct {
	buf    []byte
	groups []*Group
	due    bool // it has a message that may not be postponed

	// A postponed append without entries at the end of buf, which the group's next append replaces.
	notice   *Group
	noticeAt int
}

// outgoing returns the transport message for to, which gets something of g.
func (w *worker) outgoing(to ids.Node, g *Group) *outgoing {
	o := w.frame(to)
	if n := len(o.groups); n == 0 || o.groups[n-1] != g {
		o.groups = append(o.groups, g)
	}
	return o
}

func (w *worker) frame(to ids.Node) *outgoing {
	o := w.out[to]
	if o == nil {
		o = &outgoing{}
		w.out[to] = o
	}
	return o
}

func (w *worker) postPair(to ids.Node, m *pairMessage) {
	o := w.frame(to)
	o.buf, o.due, o.notice = appendPair(o.buf, m), true, nil
}

func (w *worker) post(g *Group, m *pb.Message) {
	to := ids.Node(m.GetTo())
	if m.GetType() == pb.MsgSnap {
		w.startSnapshot(g, m)
		return
	}
	if g.under != nil && m.GetType() == pb.MsgHeartbeatResp && len(m.Context) == 0 {
		return // the pair's answer stands for it
	}
	o := w.outgoing(to, g)
	if o.notice == g && !o.due && m.GetType() == pb.MsgApp {
		o.buf = o.buf[:o.noticeAt]
	}
	if len(o.buf) > 0 && len(o.buf)+proto.Size(m) > frameTarget {
		w.deliver(to, o)
		o.groups = append(o.groups, g)
	}
	if m.GetType() == pb.MsgVoteResp && !m.GetReject() {
		m.Context = w.silence(g)
	}
	b, err := appendMessage(o.buf, g.id, m)
	if err != nil { // our own message does not encode
		panic(err)
	}
	if o.notice = nil; m.GetType() == pb.MsgApp && len(m.Entries) == 0 {
		o.notice, o.noticeAt = g, len(o.buf)
	}
	o.buf = b
	if o.due = o.due || len(b) >= postponeBytes || !g.mayPostponeMessage(m); !o.due {
		w.postpone(g)
	}
	switch m.GetType() {
	case pb.MsgPreVote, pb.MsgPreVoteResp, pb.MsgVote, pb.MsgVoteResp:
		w.tellKnown(g, o)
	}
}

func (w *worker) flush() {
	peers := w.peers[:0]
	for to, o := range w.out {
		if o.due {
			peers = append(peers, to)
		}
	}
	slices.Sort(peers)
	for _, to := range peers {
		w.deliver(to, w.out[to])
	}
	w.peers = peers
}

func (w *worker) deliver(to ids.Node, o *outgoing) {
	if err := w.h.cfg.Transport.Send(to, o.buf); err != nil {
		for _, g := range o.groups {
			w.failed = append(w.failed, unreachable{g, to})
			w.h.count.dropped.Add(1)
		}
	}
	clear(o.groups)
	*o = outgoing{groups: o.groups[:0]}
}

// Receive takes a transport message from another node's host. Errors: Corrupt
// for what no host sends (nothing of it is used), Busy when it is dropped.
// msg is the host's from now on.
func (h *Host) Receive(from ids.Node, msg []byte) error {
	ms, err := decodeMessages(from, h.cfg.Self, msg)
	if err != nil {
		return err
	}
	dropped := 0
	for _, m := range ms {
		if m.pair != nil {
			if !h.in.push(event{kind: evPair, from: from, pair: m.pair, size: m.size}) {
				dropped++
			}
			continue
		}
		g := h.Group(m.g)
		if g == nil { // not here, or not open yet
			if h.cfg.Unknown != nil {
				h.cfg.Unknown(m.g)
			}
			continue
		}
		e := event{kind: evMessage, g: g, msg: m.m, size: m.size}
		if m.m == nil {
			e.kind, e.from, e.index, e.term = evFloor, from, m.index, m.term
			if m.term > 0 {
				e.kind = evKnown
			}
		}
		if !h.in.push(e) {
			dropped++
		}
	}
	h.count.dropped.Add(uint64(dropped))
	if dropped > 0 {
		return errs.E(errs.Busy, "receive raft messages", "from "+from.String(), "%d dropped", dropped)
	}
	return nil
}
