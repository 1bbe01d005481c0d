package node

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client"
)

// methodReclaim takes a reclaimRequest and returns the node's free bytes, as a uint64.
const methodReclaim = "node.reclaim"

// reclaimSync bounds how long a node waits to learn of all removals before it decides whether to collect.
const reclaimSync = 2 * time.Second

// reclaimRequest asks a storage node to collect its garbage now if it lacks space.
type reclaimRequest struct {
	Need  uint64 `cbor:"1,keyasint"`           // bytes beyond client.Reserve
	Flush bool   `cbor:"2,keyasint,omitempty"` // the node first ships what is pending there
}

// reclaimer gives the space of removed files to writes that would otherwise fail.
type reclaimer struct {
	n      *Node
	volume ids.Volume
}

// reclaim is client.Config.Reclaim. The answers are newer than gossip, so the result is computed from them.
func (r reclaimer) reclaim(ctx context.Context, need uint64, flush bool) uint64 {
	n, place := r.n, r.n.placement()
	var mu sync.Mutex
	var wg sync.WaitGroup
	told := map[ids.Node]uint64{}
	for _, p := range place.Table().Nodes {
		if !n.alive(p.ID) {
			continue
		}
		wg.Go(func() {
			var free uint64
			if _, err := n.ep.Call(ctx, p.ID, methodReclaim, reclaimRequest{need, flush && p.ID != n.id}, nil, &free); err == nil {
				mu.Lock()
				defer mu.Unlock()
				told[p.ID] = free
			}
		})
	}
	wg.Wait()
	disk := n.diskOf()
	return client.Reserve + place.Room(r.volume, func(p ids.Node) (uint64, bool) {
		free, known := told[p]
		if !known {
			free, _, known = disk(p)
		}
		return free - min(free, client.Reserve), known
	})
}

func (r reclaimer) serve(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	n := r.n
	var q reclaimRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	free := func() uint64 {
		free, _, _ := n.diskOf()(n.id)
		return free
	}
	enough := func() bool { return free() > client.Reserve+q.Need }
	short, cancel := context.WithTimeout(ctx, reclaimSync)
	defer cancel()
	// If either step fails, the node collects the garbage that it knows of.
	if q.Flush {
		_ = n.venus.Settle(short)
	}
	if !enough() {
		_, _ = n.allVolumes(short)
		n.blocks.Reclaim(ctx, enough)
	}
	return free(), nil, nil
}
