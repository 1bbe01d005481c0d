package node

import (
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/volume/blockrefs"
)

// openBlocks builds the replicated block store on this node's disks.
func (n *Node) openBlocks(undo *cleanup) (err error) {
	f := &n.fs
	f.claims, err = claimdb.Open(claimdb.Config{FS: vfs.OnDiskFull(n.cfg.FS, n.ballast.Release), Dir: n.cfg.dir().Join(datadir.DirClaims),
		Owner: n.file.Cluster + " " + n.id.String(), Generation: f.segments.Mirror(n.cfg.FS, claimdb.GenerationFile), Log: n.part("claims")})
	if err != nil {
		return err
	}
	undo.add(f.claims.Close)
	f.refs, err = blockrefs.New(blockrefs.Config{Log: n.part("blockrefs"), RPC: n.ep, Catalog: n.catalog, Replicas: n.replicas,
		Claims: f.claims, Alive: n.gossip.IsAlive, Hint: func(heads map[ids.Volume]uint64) { f.blocks.Hint(heads) }})
	if err != nil {
		return err
	}
	f.blocks = block.New(block.Config{Self: n.id, RPC: n.ep, Local: f.segments, DiskCache: f.cache, Key: f.key, Log: n.part("block"),
		Placement: f.layout.Map, Holders: n.catalog.Holders, Alive: n.gossip.IsAlive, Witnessed: f.layout.Witnessed,
		DeadFor: func(p ids.Node) time.Duration { ago, _ := n.tracker.Silence(p); return ago },
		Claims:  f.claims, Volumes: f.refs, Changes: f.refs.Applied,
		Recovering: n.recovery.Unfinished, Hold: n.replicas.Contradiction,
		Votes:   func() int { return len(f.layout.Voters()) },
		Leaving: func() bool { return f.layout.Unseated() != nil },
		Kept:    func(yield func(ids.BlockName) bool) error { return f.lostChanges.Pinned(yield) },
		Packed:  func(v ids.Volume) bool { return n.catalog.Settings(v).Compressed }})
	// A leaving node may have been dropped from its groups while it was off. It accepts no blocks until the
	// leaders have answered, about a second later (Leaver.CheckSeat). Writers retry for longer than that.
	if m, err := n.state.View().Member(n.id); err == nil && m.State == state.Leaving {
		voters := n.replicas.StateVoters()
		f.layout.SetUnseated(&voters)
	}
	n.ep.Bulk(block.MethodGet) // small requests, large replies
	return nil
}

// volumeMachine returns a volume's state machine. A witness has none.
func (n *Node) volumeMachine(v ids.Volume) multiraft.Machine {
	if n.file.Role == state.RoleWitness {
		return nil
	}
	f := &n.fs
	m := &meta.Machine{OnFolded: func(files []meta.Folded) { f.tidier.Moved(files) }}
	blockrefs.Attach(m, v, func() *blockrefs.Service { return f.refs })
	m.OnAbandoned = func() { f.servers.Abandoned(v.Group()) }
	announce, installed := m.OnApplied, m.OnInstalled
	m.OnInstalled = func() { installed(); m.OnAbandoned() } // the skipped entries may have ended sessions
	m.OnApplied = func(index uint64) { announce(index); f.tx.Applied(v) }
	return m
}

// replicaDropping stops the server of a replica that is about to be erased.
func (n *Node) replicaDropping(v ids.Volume) {
	if n.file.Role == state.RoleStore {
		n.fs.servers.Drop(v.Group())
	}
}

// volumeDeleted releases a deleted volume's client and blocks.
func (n *Node) volumeDeleted(v ids.Volume) {
	if n.file.Role != state.RoleStore {
		return
	}
	n.fs.tree.Drop(v)
	n.fs.blocks.VolumeDeleted(v)
}
