package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/node/volumes"
	"github.com/unum-os/unum/internal/store/block"
)

// openBlocks builds the replicated block store and its collector on this node's disks.
func (n *Node) openBlocks(*cleanup) error {
	f := &n.fs
	f.blocks = block.New(block.Config{Self: n.id, RPC: n.ep, Local: f.segments, DiskCache: f.cache, Key: f.key, Log: n.part("block"),
		Placement: f.layout.Map, Holders: n.catalog.Holders, Alive: n.gossip.IsAlive, Witnessed: f.layout.Witnessed,
		Walk: n.replicas.WalkBlocks, Changes: n.replicas.Applied,
		Votes:   func() int { return len(f.layout.Voters()) },
		Leaving: func() bool { return f.layout.Unseated() != nil },
		Settled: func(ctx context.Context) error { return f.gc.Settle(ctx) },
		Kept:    func(yield func(ids.BlockName) bool) error { return f.lostChanges.Pinned(yield) },
		Packed:  func(v ids.Volume) bool { return n.catalog.Settings(v).Compressed }})
	// A leaving node may have been dropped from its groups while it was off. It accepts no blocks until the
	// leaders have answered, about a second later (Leaver.CheckSeat). Writers retry for longer than that.
	if m, err := n.state.View().Member(n.id); err == nil && m.State == state.Leaving {
		voters := n.replicas.Root().Status().Voters
		f.layout.SetUnseated(&voters)
	}
	n.ep.Bulk(block.MethodGet) // small requests, large replies
	f.gc = volumes.NewCollector(volumes.CollectorConfig{Log: n.cfg.Log, RPC: n.ep, Replicas: n.replicas, Blocks: n.fs.blocks})
	return nil
}

// volumeMachine returns a volume's state machine. A witness has none.
func (n *Node) volumeMachine(v ids.Volume) multiraft.Machine {
	if n.file.Role == state.RoleWitness {
		return nil
	}
	f := &n.fs
	return &meta.Machine{
		OnBlocks:    func(names []ids.BlockName) { f.blocks.Ensure(v, names) },
		OnFreed:     func(bytes uint64) { f.blocks.Freed(bytes) },
		OnFolded:    func(files []meta.Folded) { f.tidier.Moved(files) },
		OnInstalled: func() { f.blocks.Recheck() },
	}
}

// replicaDropping releases a deleted volume's client, server and blocks.
func (n *Node) replicaDropping(v ids.Volume) {
	if n.file.Role != state.RoleStore {
		return
	}
	n.fs.tree.Drop(v)
	n.fs.servers.Drop(v.Group())
	if u, err := meta.NewView(n.replicas.Host().State(), multiraft.NewSpace(v.Group())).Stat(); err == nil {
		n.fs.blocks.Freed(u.Bytes)
	}
}
