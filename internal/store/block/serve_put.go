package block

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/erasure"
)

func (sv *server) servePut(_ context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var m nameMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	sv.activity.record()
	return nil, nil, sv.local.unlessLeaving(func() error {
		if !m.Held {
			return sv.storeCopy(&m, data, from)
		}
		return sv.putHeld(m.Volume, m.Name)
	})
}

// putHeld is a put of a block that this node should have already.
func (sv *server) putHeld(v ids.Volume, name ids.BlockName) error {
	stored, err := sv.ledger.claimStored(v, []ids.BlockName{name}, erasure.Kind{})
	if err == nil && !stored[0] {
		return errs.E(errs.NotFound, "put block", short(name), "not in the store")
	}
	return err
}

// storeCopy verifies the data that a peer has sent against the block's name, and stores it.
func (sv *server) storeCopy(m *nameMsg, data []byte, from ids.Node) error {
	name := m.Name
	if len(data) > ids.MaxBlock {
		return errs.E(errs.TooLarge, "put block", short(name), "%d bytes, limit %d", len(data), ids.MaxBlock)
	}
	if NameOf(sv.cfg.Key, data) != name {
		return errs.E(errs.Corrupt, "put block", short(name), "the data from %v does not match the block's hash", from)
	}
	return sv.local.writeCopy(m.Volume, name, data, m.Packed)
}
