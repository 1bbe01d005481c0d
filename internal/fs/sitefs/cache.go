package sitefs

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/store/blockrange"
	"github.com/unum-os/unum/internal/store/diskcache"
)

const (
	// methodClaim is called on a block's holder: its name -> the block as the data, or none if the caller is to fetch it.
	methodClaim = "sitefs.claim"
	// methodFill ends that fetch: the name, with the block as the data unless it has failed.
	methodFill = "sitefs.fill"
	// claimLimit is how long nodes wait for one that is fetching a block.
	claimLimit = 8 * time.Second
	// fillLimit bounds the transfer of a block within the cluster.
	fillLimit = 2 * time.Second
)

// SharedCache makes a block cross a link once for all nodes. One node, chosen by the block's name, holds a copy in its disk cache.
// If that node fails, each reader fetches the block itself.
type SharedCache struct {
	disk  *diskcache.Cache
	rpc   remote.RPC
	nodes func() []ids.Node

	mu     sync.Mutex
	claims map[ids.BlockName]*claim
}

// claim is a fetch in progress.
type claim struct {
	done chan struct{}
	data []byte
}

// NewSharedCache registers the cache's handlers. nodes returns the live storage nodes.
func NewSharedCache(disk *diskcache.Cache, endpoint remote.RPC, nodes func() []ids.Node) *SharedCache {
	c := &SharedCache{disk: disk, rpc: endpoint, nodes: nodes, claims: map[ids.BlockName]*claim{}}
	endpoint.Bulk(methodClaim, methodFill)
	endpoint.Handle(methodClaim, c.serveClaim)
	endpoint.Handle(methodFill, c.serveFill)
	return c
}

func (c *SharedCache) serveClaim(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var name ids.BlockName
	if err := wire.Unmarshal(req, &name); err != nil {
		return nil, nil, err
	}
	c.mu.Lock()
	current, fetching := c.claims[name]
	if !fetching {
		c.claims[name] = &claim{done: make(chan struct{})}
	}
	c.mu.Unlock()
	if fetching {
		select {
		case <-current.done:
			return nil, current.data, nil
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	data, cached := c.disk.Get(name, nil)
	if cached {
		c.release(name, data)
	} else {
		time.AfterFunc(claimLimit, func() { c.release(name, nil) })
	}
	return nil, data, nil
}

func (c *SharedCache) serveFill(_ context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var name ids.BlockName
	err := wire.Unmarshal(req, &name)
	if data = bytes.Clone(data); err == nil {
		c.disk.Put(name, data)
		c.release(name, data)
	}
	return nil, nil, err
}

func (c *SharedCache) release(name ids.BlockName, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if current := c.claims[name]; current != nil {
		current.data = data
		close(current.done)
		delete(c.claims, name)
	}
}

// holder chooses by rendezvous hashing, so that few blocks change their holder when a node comes or goes.
func (c *SharedCache) holder(name ids.BlockName) (best ids.Node) {
	var highest ids.BlockName
	for _, n := range c.nodes() {
		if score := derive(name, uint64(n)); bytes.Compare(score[:], highest[:]) > 0 {
			best, highest = n, score
		}
	}
	return best
}

func derive(name ids.BlockName, n uint64) ids.BlockName {
	return sha256.Sum256(binary.BigEndian.AppendUint64(name[:], n))
}

// cachedBlocks reads a site's blocks through the caches.
type cachedBlocks struct {
	client.Blocks
	shared *SharedCache
	link   ids.Link
}

// Get caches under a name of the link's own, because a site chooses its aliases and could choose the name of a local block.
func (b cachedBlocks) Get(ctx context.Context, alias ids.BlockName) ([]byte, error) {
	return b.shared.disk.Wrap(missedBlock{b, alias}).Get(ctx, derive(alias, uint64(b.link)))
}

// ReadRanges implements blockrange.Reader. A range that is fetched without its block bypasses the shared cache.
func (b cachedBlocks) ReadRanges(ctx context.Context, ranges []blockrange.Range) (failed int, err error) {
	for i, r := range ranges {
		cache := b.shared.disk.Wrap(missedBlock{b, r.Name})
		r.Name = derive(r.Name, uint64(b.link))
		if err := blockrange.ReadOne(ctx, cache, r); err != nil {
			return i, err
		}
	}
	return 0, nil
}

// missedBlock is the source of one block that this node's cache lacks.
type missedBlock struct {
	cachedBlocks
	alias ids.BlockName
}

func (b missedBlock) ReadRanges(ctx context.Context, ranges []blockrange.Range) (failed int, err error) {
	ranges = slices.Clone(ranges)
	for i := range ranges {
		ranges[i].Name = b.alias
	}
	return blockrange.Read(ctx, b.Blocks, ranges)
}

func (b missedBlock) Get(ctx context.Context, name ids.BlockName) ([]byte, error) {
	holder := b.shared.holder(name)
	asking, cancel := context.WithTimeout(ctx, claimLimit+fillLimit)
	defer cancel()
	data, unreachable := b.shared.rpc.Call(asking, holder, methodClaim, name, nil, nil)
	if len(data) > 0 {
		return data, nil
	}
	data, err := b.Blocks.Get(ctx, b.alias)
	if unreachable == nil {
		filling, cancel := context.WithTimeout(context.WithoutCancel(ctx), fillLimit)
		defer cancel()
		_, _ = b.shared.rpc.Call(filling, holder, methodFill, name, data, nil) // otherwise the claim expires
	}
	return data, err
}
