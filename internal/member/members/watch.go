package members

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/member/catalog"
)

// watchFor is how long a storage node holds a watchRequest while nothing changes.
const watchFor = 20 * time.Second

// watchRequest delays the reply to MethodMembers until the volumes or their settings differ from the caller's.
type watchRequest struct {
	Sum   uint64 `cbor:"1,keyasint,omitempty"` // catalog.Catalog.VolumesSum
	After uint64 `cbor:"2,keyasint,omitempty"` // catalog.Catalog.VolumeCursor
}

// awaitVolumes serves a watchRequest.
func (tr *Tracker) awaitVolumes(ctx context.Context, sum uint64) {
	ctx, cancel := context.WithTimeout(ctx, watchFor)
	defer cancel()
	for ctx.Err() == nil {
		changed := tr.cfg.Catalog.Changed()
		if tr.cfg.Catalog.VolumesSum() != sum {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// Watch brings changes of the volumes to a client node sooner than Follow, which makes up for any failure here.
func (tr *Tracker) Watch(ctx context.Context) error {
	for turn := int(tr.cfg.Self); ctx.Err() == nil; turn++ {
		if ask := tr.Reachable(); len(ask) > 0 {
			_, _ = tr.fetchFrom(ctx, ask[turn%len(ask)], watchRequest{Sum: tr.cfg.Catalog.VolumesSum()})
		}
		clock.Sleep(ctx, followAgain)
	}
	return nil
}

// Reachable lists the storage nodes to which this node has a connection.
func (tr *Tracker) Reachable() []ids.Node {
	return slices.DeleteFunc(tr.cfg.Catalog.StorageNodes(), func(p ids.Node) bool { return !tr.cfg.RPC.Connected(p) })
}

// ClockOffset returns how far a storage node's time of day was ahead of this node's at the last fetch, less the
// delay of a message.
func (tr *Tracker) ClockOffset() time.Duration { return time.Duration(tr.offset.Load()) }

// ClusterTime estimates the storage nodes' time of day, by which credentials expire.
func (tr *Tracker) ClusterTime() time.Time { return tr.cfg.Clock.Wall().Add(tr.ClockOffset()) }

// TimeAt fetches a storage node's catalog, and returns that node's time of day.
func (tr *Tracker) TimeAt(ctx context.Context, p ids.Node) (time.Time, error) {
	l, err := tr.fetchFrom(ctx, p, watchRequest{})
	return time.Unix(0, l.Wall), err
}

func (tr *Tracker) fetchFrom(ctx context.Context, p ids.Node, q watchRequest) (l catalog.Snapshot, err error) {
	ctx, cancel := context.WithTimeout(ctx, watchFor+followLimit)
	defer cancel()
	q.After = tr.cfg.Catalog.VolumeCursor()
	if _, err = tr.cfg.RPC.Call(ctx, p, MethodMembers, q, nil, &l); err == nil {
		_ = tr.Accept(p, &l) // Follow reports a list that is refused
	}
	return l, err
}
