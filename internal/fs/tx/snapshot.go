package tx

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// snapshotLimit bounds how long Snapshot delays commits. It outlasts a leader's wait for slow sessions and an election.
const snapshotLimit = time.Minute

// Snapshot takes snapshots of several volumes, which have each transaction completely or not at all. It returns them in
// the order of the volumes. After a failure, some may exist.
//
// An empty transaction stays prepared in the root volume, so that no other is decided. Each volume applies the ones
// that were decided earlier before it takes its snapshot.
func (m *Manager) Snapshot(ctx context.Context, volumes []ids.Volume, name string, taken func(ids.Volume) int64) ([]server.SnapshotReply, error) {
	empty, err := m.newTx(ctx, 0)
	if err != nil {
		return nil, err
	}
	defer empty.Close()
	replies := make([]server.SnapshotReply, len(volumes))
	return replies, empty.do(ctx, func(ctx context.Context) error {
		// Most of the flushing happens before commits have to wait.
		if err := each(volumes, func(v ids.Volume) error { return m.call(ctx, v, server.MethodTxFlush, caller(v), nil) }); err != nil {
			return err
		}
		return empty.excludeCommits(ctx, func(ctx context.Context) error {
			return each(volumes, func(v ids.Volume) error {
				q := server.SnapshotRequest{Caller: caller(v), Name: name, Time: taken(v), Within: &empty.id}
				return m.call(ctx, v, server.MethodSnapshot, q, &replies[slices.Index(volumes, v)])
			})
		})
	})
}

// excludeCommits runs f while t is prepared. It fails if the leader has aborted t meanwhile.
func (t *Tx) excludeCommits(ctx context.Context, f func(context.Context) error) error {
	release, err := t.prepareAlone(ctx)
	defer release()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, snapshotLimit, errs.E(errs.Timeout, "", "", "not all volumes have taken their snapshots within %v", snapshotLimit).WithRemedy("unum status"))
	defer cancel()
	if err := f(ctx); err != nil {
		return err
	}
	root, err := t.m.summary(ctx, 0)
	if err != nil {
		return err
	}
	if _, held := root.holding(t.id); !held {
		return errs.E(errs.Stale, "", "", "this node was unresponsive while the snapshots were taken, so a transaction may have come between them").WithRemedy("repeat the command")
	}
	return nil
}
