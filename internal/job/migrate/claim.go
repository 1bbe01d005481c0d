package migrate

import (
	"context"
	"errors"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// When the target records that a job is its own, it offers the job back to the source in the same report. That offer
// tells the source what to do with its frozen copy, also after the connection has broken or a daemon has restarted.
// The cluster state accepts either the source's return or the target's change of the offer, whichever comes first.

// claim is what the target's offer says. Its value is the bits in which the offer's number differs from the move's.
type claim uint64

// The lowest bit never differs: the number of a move is odd, so that none is 0.
const (
	claimPending  claim = 2 // the job does not run until the source says Start, or the offer is withdrawn
	claimReturned claim = 4 // the job has not run on the target, and never will
)

// offer returns the offer that states c to the source of a move.
func (c claim) offer(source ids.Node, move uint64) *jobstate.Offer {
	return &jobstate.Offer{To: source, Move: move ^ uint64(c)}
}

// statedIn reports whether the record of a migrated job states c to a source.
func (c claim) statedIn(r *jobstate.Job, source ids.Node) bool {
	return r.State == jobstate.Running && r.Offer != nil && *r.Offer == *c.offer(source, r.Move)
}

const (
	// claimPoll is the pause between two looks at a move whose outcome only the other node can decide.
	claimPoll = 500 * time.Millisecond
	// startWait is how long the target waits for Start before it goes on without the source.
	startWait = proto.Silence
)

// hasJob asks a node whether a job is there. Class Stale: the job is still arriving, or has left.
func (m *Service) hasJob(ctx context.Context, n ids.Node, id ids.Job) error {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	_, err := m.cfg.RPC.Call(ctx, n, proto.MethodKill, proto.KillReq{Job: id}, nil, nil) // with signal 0
	return err
}

// temporary reports whether an operation that has failed with err may succeed after an outage.
func temporary(err error) bool {
	return errs.Transient(err) || errors.Is(err, context.DeadlineExceeded)
}

// transferOwnership hands a yielded job to the target, and returns when the job runs there. limit bounds the wait for the
// target's claim.
func (d *departure) transferOwnership(ctx context.Context, limit <-chan time.Time) error {
	h := d.j.Handover()
	d.m.Reach(StepYielded)
	h.updateFrozen(func(f *frozen) { f.said = true })
	if err := d.out.t.Send(toTarget{Yours: true}); err != nil {
		return err
	}
	if _, err := d.expect(ctx, limit, func(m *toSource) bool { return m.Claimed }); err != nil {
		return err
	}
	h.updateFrozen(func(f *frozen) { f.started = true })
	if err := d.out.t.Send(toTarget{Start: true}); err != nil {
		return err
	}
	_, err := d.expect(ctx, nil, func(m *toSource) bool { return m.Runs }) // a slow target may still return the job
	return err
}

// mayTakeBack reports whether a job that the record now shows on the target has certainly not run there.
func (h *Handover) mayTakeBack(now *jobstate.Job, move uint64, unspent bool) bool {
	self := h.m.cfg.Self
	switch {
	case claimReturned.statedIn(now, self):
		return true
	case unspent:
		return now.Move == move && claimPending.statedIn(now, self)
	}
	select {
	case <-taskOf(h.j).Done(): // only the target has a copy
		return false
	default:
		return claimPending.statedIn(now, self) && !h.state().started
	}
}

// recordClaim waits for Yours, and has the cluster state record that the job is this node's. It returns when the
// source can no longer take the job back on its own.
func (a *arrival) recordClaim(ctx context.Context) error {
	m := a.m
	if said, _, err := a.hear(); err != nil {
		return err
	} else if !said.Yours {
		return errs.E(errs.Invalid, "", "", "node %v sent migration messages out of order", a.from)
	}
	m.Reach(StepYours)
	a.offer = claimPending.offer(a.from, a.p.Record.Move)
	if err := a.commitClaim(ctx); err != nil {
		return err
	}
	m.Reach(StepTaken)
	if a.t.Send(toSource{Claimed: true}) == nil {
		if said, _, err := a.hearWithin(startWait); err == nil && said.Start {
			return nil
		}
	}
	a.offer = nil
	return a.confirmClaim(ctx)
}

// commitClaim obtains the job's lease, and then records the job on this node with a.offer.
func (a *arrival) commitClaim(ctx context.Context) error {
	if err := a.guest.Lease(); err != nil {
		return err
	}
	r := a.j.Record()
	a.asked, r.Offer = true, a.offer
	return errs.Wrap(a.m.commit(ctx, r), "update the cluster state", "")
}

// confirmClaim repeats commitClaim throughout an outage, because this node may have the only copy of the job.
func (a *arrival) confirmClaim(ctx context.Context) error {
	for {
		if err := a.commitClaim(ctx); !temporary(err) || !clock.Sleep(ctx, resolveAgain) {
			return err
		}
	}
}

func (m *Service) commit(ctx context.Context, r jobstate.Job) error {
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	return m.cfg.Registry.Commit(ctx, r)
}

// withdrawOffer tells a source that has not heard Runs to give up its copy of a job that runs here.
func (a *arrival) withdrawOffer(ctx context.Context) {
	for a.offer != nil {
		if !temporary(a.guest.Offer(ctx, jobstate.Offer{Move: a.offer.Move})) || !clock.Sleep(ctx, resolveAgain) {
			return
		}
	}
}

// returnJob offers a job that has not run here to its source, and waits until the job is no longer this node's. It
// returns false if the source has lost its copy, or is unreachable for the job's patience.
func (a *arrival) returnJob(ctx context.Context) bool {
	r := a.j.Record()
	r.Offer = claimReturned.offer(a.from, r.Move)
	for heard := time.Now(); !errs.Has(a.m.commit(ctx, r), errs.Stale); {
		switch err := a.m.hasJob(ctx, a.from, a.id); {
		case err == nil:
			heard = time.Now()
		case errs.Has(err, errs.Stale), time.Since(heard) > max(a.guest.Patience(), proto.CommitTimeout):
			return false
		case errs.Has(err, errs.NotFound) && time.Since(heard) > proto.CommitTimeout: // a new daemon needs time to adopt the copy
			return false
		}
		if !clock.Sleep(ctx, claimPoll) {
			return false
		}
	}
	return true
}

// AwaitReturn gives the source time to take back a job that was arriving here when the previous daemon died. The agent
// calls it before it reports the end of a job that it has found dead.
func (m *Service) AwaitReturn(ctx context.Context, r *jobstate.Job) {
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	for r.Move != 0 {
		now, err := m.cfg.Registry.GetWithOffer(ctx, r.ID)
		offered := now.Offer != nil && (claimPending.statedIn(&now, now.Offer.To) || claimReturned.statedIn(&now, now.Offer.To))
		unclaimed := now.Offer != nil && *now.Offer == jobstate.Offer{To: m.cfg.Self, Move: r.Move} // or the replica is behind
		if err != nil || !unclaimed && (!offered || now.Move != r.Move) || !clock.Sleep(ctx, resolveAgain) {
			return
		}
	}
}
