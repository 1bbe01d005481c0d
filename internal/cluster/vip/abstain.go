package vip

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/vip/claim"
)

func (m *Manager) abstains() bool { return m.cfg.Abstain != nil && m.cfg.Abstain() }

// runUntilAbstaining is run, but hands the address over once the node abstains.
func (c *contest) runUntilAbstaining(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for !c.abstains() && clock.Sleep(ctx, carrierEvery) {
		}
		cancel()
	}()
	return c.run(ctx)
}

// HoldsAny reports whether a node is recorded as the holder of any address.
func HoldsAny(v state.View, n ids.Node) (bool, error) {
	for from := ""; ; {
		keys, more, err := v.List(state.FloatingPrefix, from, state.MaxKeys)
		holds := slices.ContainsFunc(keys, func(k state.Key) bool {
			var r claim.Record
			return wire.Unmarshal(k.Value, &r) == nil && r.Holder == n
		})
		if holds || !more || err != nil {
			return holds, err
		}
		from = keys[len(keys)-1].Key
	}
}
