package multiraft

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/ids"
)

// Applied returns the index of the last entry that readers see.
func (g *Group) Applied() uint64 { return g.applied.Load() }

// AppliedIn returns the index at which a snapshot of any node's state database has a group, or 0 if it has no such replica.
func AppliedIn(state pebble.Reader, g ids.Group) (uint64, error) {
	p, err := readApplied(state, g)
	return p.index, err
}
