package tx

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// settleCommits lets the outcomes of applied transactions expire, while this node leads the root volume.
func (m *Manager) settleCommits(ctx context.Context) {
	var settled uint64 // the count of commits at which none was left
	for clock.Sleep(ctx, m.timing.every) {
		if !m.leads(0) {
			continue
		}
		c, err := m.local(0).TxCounts()
		if err != nil || c.Commits == settled { // Run reports an unreadable replica
			continue
		}
		if left, err := m.settle(ctx); err != nil {
			m.cfg.Log.Debug("cannot settle committed transactions yet", "err", err)
		} else if left == 0 {
			settled = c.Commits
		}
	}
}

// settle tells the root volume which shares of committed transactions are applied, and returns how many are left.
// A share was prepared before its commit, so it is applied if it is no longer prepared.
func (m *Manager) settle(ctx context.Context) (left int, _ error) {
	shares, err := m.local(0).TxUnsettled()
	if err != nil {
		return 0, err
	}
	var volumes []ids.Volume
	for _, x := range shares {
		volumes = append(volumes, x.Volume)
	}
	mo, err := m.moment(ctx, query{volumes: volumes, within: askLimit})
	if err != nil {
		return 0, err
	}
	all := len(shares)
	shares = slices.DeleteFunc(shares, func(x meta.TxShare) bool {
		if !mo.has(x.Volume) {
			return !m.cfg.Deleted(x.Volume)
		}
		_, holding := mo.states[x.Volume].holding(x.ID)
		return holding
	})
	for page := range slices.Chunk(shares, meta.MaxChunkOps) {
		if _, err := m.step(ctx, 0, meta.TxCommand{Step: meta.TxSettle, ID: meta.TxID{Node: m.cfg.Self}, Settled: page}); err != nil {
			return 0, err
		}
	}
	return all - len(shares), nil
}
