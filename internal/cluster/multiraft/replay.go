package multiraft

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Replay returns the state of g as of the end of its log, for a replica that is not open. The
// state database does not change: the entries that it lacks are applied to the batch, which the
// caller reads and closes. As with Force, uncommitted entries count, because a follower does not
// know which of its last entries were acknowledged. Class NotFound: the replica is missing or empty.
func (h *Host) Replay(g ids.Group, m Machine) (*pebble.Batch, error) {
	b := h.stateDB.NewIndexedBatch()
	err := h.withLog(g, func(l *groupLog) error {
		if l.last == 0 {
			return errs.E(errs.NotFound, "read", fmt.Sprintf("group %d", g), "the replica on %v is empty", h.cfg.Self)
		}
		for at := l.start.index; at < l.last; {
			es, err := l.Entries(at+1, l.last+1, maxReady)
			if err != nil {
				return err
			}
			for _, e := range es {
				if at++; e.GetType() != pb.EntryNormal || len(e.Data) == 0 {
					continue
				}
				if err := checkData(e); err != nil {
					return errs.E(errs.Corrupt, "apply", fmt.Sprintf("entry %d of group %d", at, g), "%v", err)
				}
				m.Apply(b, NewSpace(g), at, e.Data[entryHeader:])
			}
		}
		return nil
	})
	if err != nil {
		b.Close()
		return nil, err
	}
	return b, nil
}
