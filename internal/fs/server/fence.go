package server

import (
	"context"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// fencer commits the fences of replaced jobs, including those that the volume has missed.
type fencer struct {
	*tenure
	propose  proposeFunc
	sessions *sessionTable

	adopted sync.Map // the missed fences, as meta.FenceJob, that this leadership has committed
}

// MissedFences knows the fences that did not reach a volume, whose jobs were replaced all the same.
type MissedFences interface {
	// Of lists those of a volume, if they have been read recently. It does not block.
	Of(ids.Group) []meta.FenceJob
	// Confirm lists all those of a volume whose successors may have started, or fails with class Busy.
	Confirm(context.Context, ids.Group) ([]meta.FenceJob, error)
}

// fence fences a job of an unresponsive node, or starts to end that node's session.
func (s *Server) fence(ctx context.Context, _ ids.Node, q *FenceRequest) (Empty, error) {
	l, err := s.leading()
	if err != nil {
		return Empty{}, err
	}
	if q.Job == 0 {
		return Empty{}, l.sessions.requireSilent(q.Node, l.sessions.forceEnd)
	}
	f := meta.FenceJob{Node: q.Node, Job: q.Job, UpTo: q.UpTo}
	err = l.fences.fenceJob(ctx, f, slices.Contains(l.fences.missed(), f))
	if errs.Has(err, errs.Busy) && s.cfg.Missed != nil { // if the volume has missed this fence, the session must expire
		_, _ = s.cfg.Missed.Confirm(ctx, s.cfg.Group) // the caller asks again
	}
	return Empty{}, err
}

// fenceJob commits a fence. It fails with class Busy while the node has a session that is not away.
func (fc *fencer) fenceJob(ctx context.Context, f meta.FenceJob, missed bool) error {
	if _, done := fc.adopted.Load(f); done {
		return nil
	}
	err := fc.sessions.requireSilent(f.Node, func(ss *session) bool { return fc.sessions.contest(ss.id) && ss.away })
	if err == nil {
		_, err = fc.propose(ctx, &meta.Command{FenceJob: &f})
	}
	if err == nil && missed { // the log forgets it when the node has heard of it
		fc.adopted.Store(f, nil)
	}
	return err
}

func (fc *fencer) missed() []meta.FenceJob {
	if fc.cfg.Missed == nil {
		return nil
	}
	return fc.cfg.Missed.Of(fc.cfg.Group)
}

// owesFence reports whether a session must expire, so that the log can take a fence that the volume has missed. The
// caller holds tenure.mu.
func (fc *fencer) owesFence(ss *session) bool {
	owes := slices.ContainsFunc(fc.missed(), func(f meta.FenceJob) bool {
		_, done := fc.adopted.Load(f)
		return f.Node == ss.node && !done
	})
	ss.contested = ss.contested || owes // this node's own session would not expire otherwise
	return owes
}

// adopt tries to commit the missed fences of a node that is about to get a session, which would expire otherwise.
func (fc *fencer) adopt(ctx context.Context, n ids.Node) {
	for _, f := range fc.missed() {
		if f.Node == n && fc.fenceJob(ctx, f, true) != nil {
			return
		}
	}
}

// honour precedes every change and lock request. It fails with class Busy while the log may lack the fence of a
// job that was replaced.
func (fc *fencer) honour(ctx context.Context) error {
	if fc.cfg.Missed == nil {
		return nil
	}
	missed, failed := fc.cfg.Missed.Confirm(ctx, fc.cfg.Group)
	for _, f := range missed {
		if err := fc.fenceJob(ctx, f, true); err != nil { // whatever its class, the caller has proposed nothing
			failed = errs.E(errs.Busy, "serve", "", "the volume has yet to fence job %d: %s", f.Job, errs.Line(err))
		}
	}
	return failed
}
