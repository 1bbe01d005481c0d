package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// settleLimit is how long a snapshot waits for a client that is there, and still has not
	// shipped what it had: its disks are slow.
	settleLimit = 20 * time.Second
	// settleAsk bounds the question to one that is silent already.
	settleAsk = time.Second
	// settleAgain is the pause before a client is asked again.
	settleAgain = 100 * time.Millisecond
)

// snapshot keeps the volume as it is now. All that had returned on any node before the call
// is in it, but for the nodes that the answer names.
func (s *Server) snapshot(ctx context.Context, _ ids.Node, q *SnapshotRequest) (SnapshotReply, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return SnapshotReply{}, err
	}
	// A repeated request also names the unresponsive nodes, because its caller has missed the first reply.
	r := SnapshotReply{Without: l.settle(ctx, true)}
	if r.Snapshot, err = s.taken(q); err == nil {
		return r, nil
	}
	if q.Within == nil || l.tx.hold.Load().of(*q.Within) == nil {
		turn := &hold{record: meta.TxRecord{Excludes: meta.TxExcludesAll}, done: make(chan struct{})}
		if _, err := l.admit(ctx, turn, false); err != nil {
			return SnapshotReply{}, err
		}
		defer l.tx.remove(turn)
	}
	_, err = l.propose(ctx, &meta.Command{Snapshot: &meta.TakeSnapshot{Name: q.Name, Time: q.Time}})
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

// serving returns the leadership once it is ready, for who needs no session.
func (s *Server) serving(ctx context.Context) (*leadership, error) {
	l, err := s.leading()
	if err != nil {
		return nil, err
	}
	select {
	case <-l.ready:
		return l, nil
	case <-l.ctx.Done():
		return nil, context.Cause(l.ctx)
	case <-ctx.Done():
		return nil, errs.E(errs.Timeout, "serve", "", "the new leader is still waiting for old sessions to end")
	}
}

// settle has every client ship what is pending there, and returns the nodes that may not have:
// they are silent, or too slow. It asks sessions that are away only with askAway.
func (l *leadership) settle(ctx context.Context, askAway bool) (without []ids.Node) {
	ctx, cancel := context.WithTimeout(ctx, settleLimit)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	l.mu.Lock()
	for _, ss := range l.sessions {
		if ss.away && !askAway {
			continue
		}
		wg.Go(func() {
			if !l.settleOne(ctx, ss) {
				mu.Lock()
				without = append(without, ss.node)
				mu.Unlock()
			}
		})
	}
	l.mu.Unlock()
	wg.Wait()
	slices.Sort(without)
	return slices.Compact(without)
}

// settleAskSite is how long an idle client of another site has to confirm that it has no changes.
const settleAskSite = 250 * time.Millisecond

// settleOne has one client ship, and reports whether it has. One that does not answer is waited for
// until others may take what it has. One that is not renewed is asked too: mostly it has nothing, and
// rests.
func (l *leadership) settleOne(ctx context.Context, ss *session) bool {
	for {
		l.mu.Lock()
		left := Term - clock.Awake().Sub(ss.renewed)
		l.mu.Unlock()
		ask := settleAsk
		if left <= 0 && ss.isGuest() { // a site that is down must not hold up local work
			ask = settleAskSite
		}
		cctx, cancel := context.WithTimeout(ctx, max(left, ask))
		_, err := l.s.cfg.Peers.Call(cctx, ss.node, MethodSettle, Caller{Group: l.s.cfg.Group, Session: ss.id, Term: l.term}, nil, nil)
		cancel()
		if err == nil {
			return true
		}
		if left <= 0 || !clock.Sleep(ctx, settleAgain) {
			return false
		}
	}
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
	if _, err := l.propose(ctx, &meta.Command{DropSnapshot: q.Name}); errs.Has(err, errs.NotLeader) {
		// The next leader may commit the entry, and callers take NotLeader to mean that nothing has happened.
		return Empty{}, errs.E(errs.Unavailable, "", "", "the leader changed during the deletion")
	} else if err != nil {
		return Empty{}, err
	}
	l.wakeUpkeep(meta.ChoreSnapshots)
	return Empty{}, nil
}

// dropSnapshots does a step for the snapshots that are being dropped.
func (l *leadership) dropSnapshots() (again bool, err error) {
	ss, err := l.s.cfg.State.dropping()
	if err != nil || len(ss) == 0 {
		return false, err
	}
	if _, err = l.propose(l.ctx, &meta.Command{DropSnapshot: ss[0].Name}); errs.Has(err, errs.NotFound) {
		err = nil
	}
	return true, err
}
