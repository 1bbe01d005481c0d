package session

import (
	"context"
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// ErrOutcomeUnknown is wrapped by the error of a commit that may have been applied, or may still be.
var ErrOutcomeUnknown = errors.New("the commit may or may not have taken effect")

// Commit sends an atomic request in the session first until the log has decided it. It fills in the caller
// and the sequence numbers. An error means that nothing was applied, unless it wraps ErrOutcomeUnknown.
func (s *Session) Commit(ctx context.Context, first State, q server.ApplyRequest) (r server.ApplyReply, err error) {
	if q.Seq, err = s.number(first.ID, &Options{}); err != nil {
		return r, err
	}
	defer s.While(first.ID, func() { delete(s.inFlight, q.Seq) })
	unknown := false // a refusal says nothing about earlier attempts
	for delay := backoff.New(RetryFirst, RetryMost); ; delay.Wait(ctx) {
		if ctx.Err() != nil {
			err = opctx.Err(ctx, "the volume's leader did not answer the commit in time")
			break
		}
		var st State
		if st, err = s.AwaitSame(ctx, first); err != nil {
			break
		}
		q.Caller, q.Acked, r = s.callerFor(ctx, st), s.Acked(), server.ApplyReply{}
		q.At = clock.Now()
		if err = s.hooks.VetCommit(first, q.Ops); err != nil {
			break
		}
		switch err = s.call(ctx, server.MethodApply, q, &r); {
		case errs.Has(err, errs.BlockTooOld): // the log has no result, and refuses late attempts too
			_ = s.Renew(ctx, st) // learns the collection number; otherwise the next renewal does
			return r, err
		case err != nil:
		case r.Commit != nil && r.Commit.Aborted != nil:
			return r, errs.E(errs.Class(r.Commit.Aborted.Err), "commit", "", "%s", r.Commit.Aborted.Why)
		case r.Commit != nil && len(r.Results) == len(q.Ops) && !slices.ContainsFunc(r.Results, func(r meta.Result) bool { return r.Err != 0 }):
			return r, nil
		default:
			err = errs.E(errs.Corrupt, "", "", "the reply does not match the commit")
		}
		unknown = unknown || server.MayHaveApplied(err)
		if errs.Has(err, errs.Stale) {
			s.Lose(st.Epoch, err.Error())
			err = LostError()
		}
		if !Retryable(err) {
			break
		}
	}
	if unknown {
		err = errs.E(errs.ClassOf(err), "", "", "%w: %w", ErrOutcomeUnknown, err)
	}
	return server.ApplyReply{}, err
}
