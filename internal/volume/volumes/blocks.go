package volumes

import (
	"context"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/store/block"
)

const (
	// amplePart: space is ample while the free bytes are 1/amplePart of the stored ones. That is more than compaction
	// leaves dead in all volumes together.
	amplePart = 3
	// ampleLeast is the fewest free bytes that are ample, so that compaction starts well before a small disk is full.
	ampleLeast = 512 << 20
)

// LeaderBlocks returns a volume's blocks as its leader uses them for compaction.
func (sp *Space) LeaderBlocks(v ids.Volume) LeaderBlocks {
	return LeaderBlocks{volumeBlocks{sp.cfg.Blocks, v}, sp}
}

// Serve makes servers answer a volume's clients whenever the local replica g leads.
func (sp *Space) Serve(servers *server.Servers, g *multiraft.Group) {
	if v, is := g.ID().Volume(); is {
		servers.Add(g.ID(), g, server.NewState(sp.cfg.Replicas.Host().State(), g.Space()), sp.LeaderBlocks(v))
		g.Watch(func(multiraft.Status) { servers.Nudge(g.ID()) })
	}
}

// LeaderBlocks adapts the block store for a volume's leader.
type LeaderBlocks struct {
	volumeBlocks
	space *Space
}

// Put stores compacted content with all its copies. With fewer, compaction would make old data less safe than it was.
func (b LeaderBlocks) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.PutWhole(ctx, data)
}

// Collected returns when this node's last successful collection of the volume began.
func (b LeaderBlocks) Collected() clock.Instant { return b.space.cfg.Collector.Collected(b.of) }

// Room returns the free space for Put.
func (b LeaderBlocks) Room() uint64 { return b.space.of(b.of).whole }

// Ample implements server.Compactable.
func (b LeaderBlocks) Ample() bool {
	a := b.space.of(b.of)
	return a.whole >= max(ampleLeast, a.used/amplePart)
}

// volumeBlocks adapts the block store for a volume's client.
type volumeBlocks struct {
	*block.Client
	of ids.Volume
}

func (b volumeBlocks) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Client.Put(ctx, b.of, data)
}

func (b volumeBlocks) PutBuffer(ctx context.Context, block *buffer.Buffer) (ids.BlockName, error) {
	return b.Client.PutBuffer(ctx, b.of, block)
}

func (b volumeBlocks) PutAgain(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Client.PutAgain(ctx, b.of, data)
}

func (b volumeBlocks) PutWhole(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Client.PutWhole(ctx, b.of, data)
}

// Configure gives a volume's client its block store, holders, free space and quota.
func (sp *Space) Configure(v ids.Volume, c *client.Config) {
	c.Blocks = volumeBlocks{sp.cfg.Blocks, v}
	c.Space = func() uint64 { return sp.of(v).free }
	c.Reclaim = func(ctx context.Context, need uint64, flush bool) uint64 { return sp.reclaim(ctx, v, need, flush) }
	c.Members = func() []ids.Node { return sp.cfg.Replicas.Holders(v) }
	c.Quota = func() quota.Limits { return sp.cfg.Catalog.Settings(v).Limits() }
}

var _ server.Compactable = LeaderBlocks{}
