package agent

import (
	"context"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// refusal is an order Move that this node has reported as failed.
type refusal struct {
	stuck int64     // Task.Stuck of the order; it changes when the cluster state applies the report
	until time.Time // an order that still looks the same by then is a new one
}

// transfer makes one attempt at the order Move, and reports a failure to the queue. The order is never complete on
// this node: either the job leaves, or the queue replaces the order.
func (j *job) transfer(ctx context.Context, t *queuestate.Task, src *TaskSource) error {
	if j.refused.stuck == t.Stuck && time.Now().Before(j.refused.until) {
		return errNotNow // the replica is behind
	}
	var err error
	if t.Move.Until != 0 { // the order only keeps room for a migration that somebody else begins
		if j.m.cfg.Clock.Wall().UnixNano() < t.Move.Until {
			return errNotNow
		}
		err = errs.E(errs.Timeout, "", "", "the requested migration has not taken place")
	} else if b := (movable{j}).Batch(); b != nil && b.Immobile != "" {
		err = errs.E(errs.NotSupported, "", "", "%s", b.Immobile)
	} else if j.staysUnasked() {
		err = errs.E(errs.NotSupported, "", "", "%s", scriptStays)
	} else if err = j.resume(); errs.Has(err, errs.Stale) {
		return err
	} else if err == nil {
		// Unasked makes the checks of Hindrance, and repeats those for locks while the job is frozen.
		_, err = j.m.moves.Move(migrate.Request{Job: t.Job, To: t.Move.To, Receipt: t.Move.Receipt, Reason: t.Why, Unasked: true})
	}
	if err == nil || closed(j.over) || ctx.Err() != nil {
		return errNotNow
	}
	why := "it cannot move to node " + t.Move.To.String() + ": " + errs.Line(err)
	j.refused = refusal{t.Stuck, time.Now().Add(orderPause)}
	j.m.wg.Add(1) // the caller holds the manager
	go func() {   // the job's next order must not wait for a majority
		defer j.m.wg.Done()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), orderPause)
		defer cancel()
		if err := src.Refuse(ctx, queuestate.OpUnmovable, t.Job, cutReason(why)); err != nil {
			j.m.cfg.Log.Warn("cannot tell the queue that a job has not moved", "job", t.Job, "err", err)
		}
	}()
	return errNotNow
}

// cutReason shortens a reason to what the cluster state stores.
func cutReason(why string) string {
	return strings.ToValidUTF8(why[:min(len(why), proto.MaxReason)], "")
}

// recoverMove settles a migration that the previous daemon may have left unfinished.
func (j *job) recoverMove(ctx context.Context) {
	j.move.Recover(ctx)
	j.unsettled.Store(false)
}
