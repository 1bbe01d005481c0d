package state

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/cluster/multiraft"
)

var _ multiraft.Machine = (*Machine)(nil)

// Apply is ApplyTo for package multiraft; it returns a *Result.
func (m *Machine) Apply(b *pebble.Batch, space multiraft.Space, index uint64, cmd []byte) any {
	return m.ApplyTo(b, space, index, cmd)
}
