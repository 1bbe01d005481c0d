package server

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// collectEvery is the least time between two collections. Whoever needs longer than
// meta.StoredFor of them to store what it ships has to store it again.
const collectEvery = 15 * time.Second

// collectUrgent replaces collectEvery while a write waits for space.
const collectUrgent = 2 * time.Second

// collect begins another collection, if the last one is the one that the caller knows, and long
// enough ago. Any member may ask.
func (s *Server) collect(ctx context.Context, _ ids.Node, q *CollectRequest) (Empty, error) {
	l, err := s.leading()
	if err != nil {
		return Empty{}, err
	}
	u, err := s.cfg.State.totals()
	if err != nil || u.Collections != q.After {
		return Empty{}, err
	}
	gap := collectEvery
	if q.Urgent {
		gap = collectUrgent
	}
	if !l.upkeep.beginCollection(gap) {
		return Empty{}, nil
	}
	_, err = l.proposer.propose(ctx, &meta.Command{Collect: q.After + 1})
	return Empty{}, err
}

// beginCollection records that a collection begins now, unless the last one began less than gap ago.
func (u *upkeep) beginCollection(gap time.Duration) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if clock.Now().Sub(u.collected) < gap {
		return false
	}
	u.collected = clock.Now()
	return true
}

// lastCollection returns the instant from which beginCollection counts. The caller holds tenure.mu.
func (u *upkeep) lastCollection() clock.Instant { return u.collected }
