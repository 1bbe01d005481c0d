package replicas

import (
	"errors"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
)

// WalkBlocks yields every block of every volume that has a replica here, including volumes whose replicas are not open yet.
func (rs *Set) WalkBlocks(yield func(ids.Volume, ids.BlockName) bool) error {
	snap := rs.host.State().NewSnapshot()
	more := true
	var err error
	for _, g := range rs.host.Groups() {
		if v, is := g.Volume(); is && more && err == nil {
			err = meta.NewView(snap, multiraft.NewSpace(g)).WalkBlocks(func(b ids.BlockName, _ uint32) bool {
				more = yield(v, b)
				return more
			})
		}
	}
	return errors.Join(err, snap.Close())
}

// Usage returns a volume's usage according to the local replica.
func (rs *Set) Usage(g *multiraft.Group) (meta.Usage, error) {
	return meta.NewView(rs.host.State(), g.Space()).Stat()
}
