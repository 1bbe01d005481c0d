package jobs

import (
	"bytes"
	"context"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/site/sites"
)

type signalRequest struct {
	Copy   ids.Job `cbor:"1,keyasint"`
	Signal int32   `cbor:"2,keyasint"`
	Target int32   `cbor:"3,keyasint,omitempty"`
}

// Signal implements queueserver.Sites.
func (s *Service) Signal(ctx context.Context, at *queuestate.Away, req *api.KillRequest) error {
	return errs.Wrap(s.call(ctx, at.Link, methodSignal, signalRequest{at.Job, req.Signal, int32(req.Target)}, &struct{}{}), "signal the job at site", at.Site)
}

func (s *Service) serveSignal(ctx context.Context, from *sites.Link, q *signalRequest) (struct{}, error) {
	sub, err := copyOf(s.cfg.State.View(), from, q.Copy)
	if err == nil && q.Signal != 0 { // 0 only tests the link, also while the report of the end is on its way
		_, err = s.cfg.Home.API().Kill(api.WithPeer(ctx, socket.Cred{UID: sub.UID}),
			&api.KillRequest{Job: uint64(sub.ID), Signal: q.Signal, Target: api.KillRequest_Target(q.Target)})
	}
	return struct{}{}, err
}

// logPosition is how much of a copy's output was read.
type logPosition struct {
	Copy        ids.Job   `cbor:"1,keyasint"`
	Incarnation uint64    `cbor:"2,keyasint,omitempty"`
	At          [2]uint64 `cbor:"3,keyasint"`
}

type logPiece struct {
	FD    int32       `cbor:"1,keyasint,omitempty"` // 0: a remark
	Data  []byte      `cbor:"2,keyasint"`
	After logPosition `cbor:"3,keyasint"`
}

type logsReply struct {
	Pieces []logPiece `cbor:"1,keyasint,omitempty"`
	More   bool       `cbor:"2,keyasint,omitempty"`
}

// logsPage is the size in bytes from which a logsReply is full.
const logsPage = 1 << 20

// Logs implements queueserver.Sites.
func (s *Service) Logs(ctx context.Context, at *queuestate.Away, req *api.LogsRequest, send func(*api.LogsResponse) error) error {
	own := uint64(at.Job) << 32 // a follower that reconnects must not take another run's offsets for this one's
	if req.Incarnation>>32 != own>>32 {
		req.Incarnation, req.Stdout, req.Stderr = own, 0, 0
	}
	for {
		var r logsReply
		if err := s.call(ctx, at.Link, methodLogs, logPosition{at.Job, req.Incarnation - own, [2]uint64{req.Stdout, req.Stderr}}, &r); err != nil {
			return errs.E(errs.NotFound, "read the output at site", at.Site, "%s", errs.Line(err))
		}
		for _, p := range r.Pieces {
			req.Incarnation, req.Stdout, req.Stderr = own+p.After.Incarnation, p.After.At[0], p.After.At[1]
			if p.FD != 1 && p.FD != 2 {
				p.FD, p.Data = 0, []byte("at site "+at.Site+": "+foreign(string(p.Data)))
			}
			if err := send(&api.LogsResponse{Fd: p.FD, Data: p.Data, Incarnation: req.Incarnation, Stdout: req.Stdout, Stderr: req.Stderr}); err != nil {
				return err
			}
		}
		if !r.More || len(r.Pieces) == 0 {
			return nil
		}
	}
}

func (s *Service) serveLogs(ctx context.Context, from *sites.Link, at *logPosition) (r logsReply, _ error) {
	sub, err := copyOf(s.cfg.State.View(), from, at.Copy)
	if err != nil {
		return r, err
	}
	size, req := 0, &api.LogsRequest{Job: uint64(sub.ID), Incarnation: at.Incarnation, Stdout: at.At[0], Stderr: at.At[1]}
	err = s.cfg.Home.SendLogs(ctx, req, sub.UID, func(p *api.LogsResponse) error {
		if r.More = size >= logsPage; r.More {
			return io.ErrShortBuffer
		}
		if p.Fd == 0 || p.Incarnation != at.Incarnation {
			at.Incarnation, at.At = p.Incarnation, [2]uint64{p.Stdout, p.Stderr}
		}
		if p.Fd != 0 {
			at.At[p.Fd-1] += uint64(len(p.Data))
		}
		size, r.Pieces = size+len(p.Data), append(r.Pieces, logPiece{p.Fd, bytes.Clone(p.Data), *at})
		return nil
	})
	if r.More {
		return r, nil
	}
	return r, err
}
