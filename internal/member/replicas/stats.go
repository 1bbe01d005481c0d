package replicas

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Stats is what one replica knows of its volume. It is current if the volume has a majority.
type Stats struct {
	Leader ids.Node   `cbor:"1,keyasint,omitempty"`
	Voters []ids.Node `cbor:"2,keyasint"`
	Usage  meta.Usage `cbor:"3,keyasint"`

	SnapshotBytes uint64 `cbor:"4,keyasint,omitempty"` // that only snapshots keep
	Partial       bool   `cbor:"5,keyasint,omitempty"` // there was no time to count all of them
}

var statsQuery = query[bool, Stats]{method: "replica.stats",
	answer: func(ctx context.Context, _ *Set, g *multiraft.Group, snapshots bool) (s Stats, err error) {
		snap, err := g.View()
		if err != nil {
			return s, err
		}
		view := meta.NewView(snap, snap.Space)
		s.Leader, _ = g.Leader()
		s.Voters = g.Status().Voters
		if s.Usage, err = view.Stat(); err == nil && snapshots {
			var whole bool
			s.SnapshotBytes, whole, err = view.PastBytes(ctx)
			s.Partial = !whole
		}
		return s, errors.Join(err, snap.Close())
	}}

// Stats describes the volumes for which a replica answers in time. It counts the snapshots' bytes only if asked to.
func (rs *Set) Stats(ctx context.Context, volumes []ids.Volume, snapshots bool) map[ids.Volume]Stats {
	stats, err := statsQuery.ask(ctx, rs, volumes, snapshots)
	if err != nil {
		rs.cfg.Log.Debug("cannot describe every volume", "err", err)
	}
	return stats
}
