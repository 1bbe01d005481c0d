package tx

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// snapshotStall bounds how long Snapshot delays commits while no volume finishes. It outlasts a leader's wait for slow
	// sessions and an election.
	snapshotStall = time.Minute
	// snapshotsAtOnce is how many volumes Snapshot works on at a time, so that no call spends its callLimit in a queue.
	snapshotsAtOnce = 256
)

var errSnapshotsStalled = errs.E(errs.Timeout, "", "", "no volume has taken its snapshot for %v", snapshotStall).WithRemedy("unum status")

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
		if err := inTurn(ctx, volumes, func(ctx context.Context, _ int, v ids.Volume) error {
			return m.call(ctx, v, server.MethodTxFlush, caller(v), nil)
		}); err != nil {
			return err
		}
		return empty.excludeCommits(ctx, func(ctx context.Context) error {
			return inTurnUnlessStalled(ctx, volumes, func(ctx context.Context, i int, v ids.Volume) error {
				q := server.SnapshotRequest{Caller: caller(v), Name: name, Time: taken(v), Within: &empty.id}
				return m.call(ctx, v, server.MethodSnapshot, q, &replies[i])
			})
		})
	})
}

// volumeWork is the part of a Snapshot for the volume at index i.
type volumeWork func(ctx context.Context, i int, v ids.Volume) error

// inTurn calls f for the volumes, snapshotsAtOnce at a time. After a failure it starts no more, but waits for the others,
// so that their snapshots do not appear after the caller has cleaned up.
func inTurn(ctx context.Context, volumes []ids.Volume, f volumeWork) error {
	starting, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	slots := make(chan struct{}, snapshotsAtOnce)
	var wg sync.WaitGroup
	for i, v := range volumes {
		if slots <- struct{}{}; starting.Err() != nil {
			break
		}
		wg.Go(func() {
			if err := f(ctx, i, v); err != nil {
				fail(err)
			}
			<-slots
		})
	}
	wg.Wait()
	return context.Cause(starting)
}

// inTurnUnlessStalled is inTurn, but fails when no volume has finished for snapshotStall.
func inTurnUnlessStalled(ctx context.Context, volumes []ids.Volume, f volumeWork) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(snapshotStall, func() { cancel(errSnapshotsStalled) })
	defer stall.Stop()
	return inTurn(ctx, volumes, func(ctx context.Context, i int, v ids.Volume) error {
		defer stall.Reset(snapshotStall)
		return f(ctx, i, v)
	})
}

// excludeCommits runs f while t is prepared. It fails if the leader has aborted t meanwhile.
func (t *Tx) excludeCommits(ctx context.Context, f func(context.Context) error) error {
	release, err := t.prepareAlone(ctx)
	defer release()
	if err != nil {
		return err
	}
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
