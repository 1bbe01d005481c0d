package server

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// snapshot keeps the volume as it is now. All that had returned on any node before the call
// is in it, but for the nodes that the answer names.
func (s *Server) snapshot(ctx context.Context, _ ids.Node, q *SnapshotRequest) (SnapshotReply, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return SnapshotReply{}, err
	}
	// A repeated request also names the unresponsive nodes, because its caller has missed the first reply.
	r := SnapshotReply{Without: l.lifecycle.flushAll(ctx, true)}
	if r.Snapshot, err = s.taken(q); err == nil {
		return r, nil
	}
	if q.Within == nil || l.holds.current().of(*q.Within) == nil {
		turn := &hold{record: meta.TxRecord{Excludes: meta.TxExcludesAll}, done: make(chan struct{})}
		if _, err := l.holds.admit(ctx, turn, false); err != nil {
			return SnapshotReply{}, err
		}
		defer l.holds.remove(turn)
	}
	_, err = l.proposer.propose(ctx, &meta.Command{Snapshot: &meta.TakeSnapshot{Name: q.Name, Time: q.Time}})
	if errs.Has(err, errs.Exists) { // perhaps since an earlier leader was asked
		if t, terr := s.taken(q); terr == nil {
			r.Snapshot = t
			return r, nil
		}
	}
	if err != nil {
		return SnapshotReply{}, err
	}
	r.Snapshot, err = s.taken(q)
	return r, err
}

// taken returns the snapshot that was asked for, if it is there: the time is of this request.
func (s *Server) taken(q *SnapshotRequest) (meta.Snapshot, error) {
	x, err := s.cfg.State.snapshotNamed(q.Name)
	if err == nil && x.Time != q.Time {
		return meta.Snapshot{}, errs.NotFound.Err()
	}
	return x, err
}

// dropSnapshot gives a snapshot up. It is not there any more when this returns; what it has kept goes
// by and by.
func (s *Server) dropSnapshot(ctx context.Context, _ ids.Node, q *DropSnapshotRequest) (Empty, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return Empty{}, err
	}
	if _, err := s.cfg.State.snapshotNamed(q.Name); err != nil {
		return Empty{}, err
	}
	if _, err := l.proposer.propose(ctx, &meta.Command{DropSnapshot: q.Name}); errs.Has(err, errs.NotLeader) {
		// The next leader may commit the entry, and callers take NotLeader to mean that nothing has happened.
		return Empty{}, errs.E(errs.Unavailable, "", "", "the leader changed during the deletion")
	} else if err != nil {
		return Empty{}, err
	}
	l.upkeep.wake(meta.ChoreSnapshots)
	return Empty{}, nil
}

// dropSnapshots does a step for the snapshots that are being dropped.
func (u *upkeep) dropSnapshots() (again bool, err error) {
	ss, err := u.cfg.State.dropping()
	if err != nil || len(ss) == 0 {
		return false, err
	}
	if _, err = u.propose(u.ctx, &meta.Command{DropSnapshot: ss[0].Name}); errs.Has(err, errs.NotFound) {
		err = nil
	}
	return true, err
}
