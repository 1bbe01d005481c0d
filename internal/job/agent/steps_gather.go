package agent

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/proto"
)

// gatherLimit bounds a call to the node of a meeting. It exceeds the time for which that node holds the call.
const gatherLimit = 20 * time.Second

// serveGather handles jobapi.VerbGather.
func (h *Home) serveGather(ctx context.Context, c *socket.Conn, req []byte) error {
	var q proto.GatherReq
	if err := wire.Unmarshal(req, &q.Gather); err != nil {
		return err
	}
	j, err := h.cfg.Here.enclosing(c.Peer.PID)
	if err != nil {
		return err
	} else if j == nil {
		return errs.E(errs.Permission, "", "", "only the processes of a job can exchange data")
	}
	node := h.cfg.Self
	if q.UID = j.record().Spec.UID; q.Gather.AtHome {
		node = j.home
	}
	ctx, cancel := context.WithTimeout(ctx, gatherLimit)
	defer cancel()
	var pieces [][]byte
	if _, err := h.cfg.RPC.Call(ctx, node, proto.MethodGather, q, nil, &pieces); err != nil {
		return err
	}
	return c.Send(wire.MustMarshal(pieces))
}

func (s peerServer) handleGather(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q proto.GatherReq
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	pieces, err := s.m.meetings.Join(ctx, q.UID, &q.Gather)
	return pieces, nil, err
}
