package node

import (
	"context"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/site/sitefiles"
	"github.com/unum-os/unum/internal/site/sites"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/segment"
	"github.com/unum-os/unum/internal/volume/blockrefs"
	"github.com/unum-os/unum/internal/volume/volumes"
)

// storeParts keep data for the cluster: blocks, the volumes' file servers, and changes that could not be flushed.
type storeParts struct {
	*memberParts

	segments    *disks.Set
	claims      *claimdb.DB
	refs        *blockrefs.Service
	blocks      block.Store // its parts are nil on a witness or a client node
	space       *volumes.Space
	tidier      *volumes.Tidier
	records     meta.RecordCache
	links       *sites.Service // to other sites, whose clients the file servers serve too
	visitors    *sitefiles.Service
	servers     *server.Servers
	tx          *tx.Manager
	lost        *lostfound.Store
	lostChanges *volumes.LostChanges
}

// storeHooks are the calls from the storeParts up to the file system client.
type storeHooks struct {
	flush func(context.Context) error
	bases func(yield func(ids.BlockName) bool) error // the blocks that pending changes build on
}

func (s *storeParts) open(undo *cleanup, above storeHooks) (err error) {
	dir := s.cfg.dir()
	if err := dir.AdoptKeptBlocks(); err != nil {
		return err
	}
	if s.segments, err = s.openDisks(); err != nil {
		return err
	}
	undo.add(s.segments.Close)
	if err := s.openBlocks(undo); err != nil {
		return err
	}
	s.space = volumes.NewSpace(volumes.SpaceConfig{
		Self: s.id, RPC: s.ep, Catalog: s.catalog, Replicas: s.replicas, Tracker: s.tracker, Layout: s.layout,
		Segments: s.segments, Blocks: s.blocks.Client, Collector: s.blocks.Collector, Converter: s.blocks.Converter, Cache: s.cache, Flush: above.flush,
	})
	s.tidier = volumes.NewTidier(s.replicas.Host().State(), s.cfg.Log)
	s.links = sites.New(sites.Config{
		Self: s.id, Key: s.key, Log: s.log("sites"), Clock: s.cfg.Clock, RPC: s.ep, State: s.state, Catalog: s.catalog, Callers: s.callers, Gate: s.gate,
	})
	s.visitors = sitefiles.New(sitefiles.Config{RPC: s.ep, State: s.state, Replicas: s.replicas, Sites: s.links, Gate: s.gate})
	s.openFileServers()
	if s.lost, err = lostfound.Open(s.cfg.FS, dir.Join(datadir.DirLost), s.log("lostfound")); err != nil {
		return err
	}
	s.tx = s.space.Transactions(s.file.Cluster, s.filePatience, s.lost.Needs, s.log("tx"))
	s.lostChanges = volumes.NewLostChanges(volumes.LostChangesConfig{Log: s.cfg.Log, Ledger: s.blocks.Ledger, Lost: s.lost, Bases: above.bases})
	return nil
}

// openDisks opens the block stores of the data directory and the extra disks. One that must build its index
// does so while the node runs.
func (s *storeParts) openDisks() (*disks.Set, error) {
	cfg, dir, log := s.cfg, s.cfg.dir(), s.log("segment")
	matches := func(name segment.Name, data []byte) bool { return block.Matches(s.key, name, data) }
	primary, err := segment.Start(segment.Config{Dir: dir.Join(datadir.DirBlocks), FS: cfg.FS, Log: log, Matches: matches})
	if err != nil {
		return nil, dir.DamagedBlocks(err)
	}
	return disks.Open(primary, disks.Config{Dir: cfg.Dir, Mount: cfg.Mount, Owner: disks.Owner{Cluster: s.file.Cluster, Node: s.id},
		Add: cfg.Disks.Add, Retire: cfg.Disks.Retire, ExtraOnly: cfg.Disks.ExtraOnly, Reserve: client.Reserve, FS: cfg.FS, Log: log,
		Matches: matches, Protect: cfg.DiskKey.Protect, Complete: cfg.Without != 0, Explain: dir.DamagedBlocks}) // unum up --without checks for every block
}

// openBlocks builds the replicated block store on this node's disks.
func (s *storeParts) openBlocks(undo *cleanup) (err error) {
	s.claims, err = claimdb.Open(claimdb.Config{FS: vfs.OnDiskFull(s.cfg.FS, s.ballast.Release), Dir: s.cfg.dir().Join(datadir.DirClaims),
		Owner: s.owner(), Generation: s.segments.Mirror(s.cfg.FS, claimdb.GenerationFile), Log: s.log("claims")})
	if err != nil {
		return err
	}
	undo.add(s.claims.Close)
	s.refs, err = blockrefs.New(blockrefs.Config{Log: s.log("blockrefs"), RPC: s.ep, Catalog: s.catalog, Replicas: s.replicas,
		Claims: s.claims, Alive: s.gossip.IsAlive, Hint: func(heads map[ids.Volume]uint64) { s.blocks.Journals.Hint(heads) }})
	if err != nil {
		return err
	}
	s.blocks = *block.New(block.Config{Self: s.id, RPC: s.ep, Local: s.segments, DiskCache: s.cache, Key: s.key, Log: s.log("block"),
		Placement: s.layout.Map, Holders: s.catalog.Holders, Alive: s.gossip.IsAlive, Witnessed: s.layout.Witnessed,
		DeadFor: func(p ids.Node) time.Duration { ago, _ := s.tracker.Silence(p); return ago },
		Claims:  s.claims, Volumes: s.refs, Changes: s.refs.Applied,
		Recovering: s.recovery.Unfinished, Hold: s.replicas.Contradiction,
		Votes:   func() int { return len(s.layout.Voters()) },
		Leaving: func() bool { return s.layout.Unseated() != nil },
		Kept:    func(yield func(ids.BlockName) bool) error { return s.lostChanges.Pinned(yield) },
		Packed:  func(v ids.Volume) bool { return s.catalog.Settings(v).Compressed }})
	// A leaving node may have been dropped from its groups while it was off. It accepts no blocks until the
	// leaders have answered, about a second later (Leaver.CheckSeat). Writers retry for longer than that.
	if m, err := s.state.View().Member(s.id); err == nil && m.State == state.Leaving {
		voters := s.replicas.StateVoters()
		s.layout.SetUnseated(&voters)
	}
	s.ep.Bulk(block.MethodGet, block.MethodRead) // small requests, large replies
	return nil
}

func (s *storeParts) openFileServers() {
	s.servers = server.NewServers(s.id, s.visitors, func(p ids.Node) bool {
		m, known := s.catalog.Known()[p]
		return known && !m.State.Belongs()
	}, s.log("fileserver"))
	s.servers.FoldAfter, s.servers.Reservation = s.cfg.fold, s.cfg.labDuration("UNUM_LAB_RESERVATION")
	s.servers.ConfirmWith(s.confirmLeadership)
	s.servers.Patience, s.servers.Missed, s.servers.Version = s.catalog.Patience, s.replicas.Missed(), s.catalog.Version
	s.servers.ServeClients(server.Clients{Gate: s.visitors.Gate(), Storage: s.space.ForClients(), Secret: s.key,
		Offline: func(v ids.Volume) bool { return s.catalog.Settings(v).Offline }})
	if root := s.replicas.Root(); root != nil {
		s.serveReplica(root)
	}
}

// serveReplica gives a replica its file server. Replicas that open before the servers exist are served by openFileServers.
func (s *storeParts) serveReplica(g *multiraft.Group) {
	if s.servers != nil {
		s.space.Serve(s.servers, g)
		s.refs.Watch(g)
	}
}

// newMachine returns a volume's state machine.
func (s *storeParts) newMachine(v ids.Volume) multiraft.Machine {
	m := &meta.Machine{Records: &s.records, OnFolded: func(files []meta.Folded) { s.tidier.Moved(files) }}
	blockrefs.Attach(m, v, func() *blockrefs.Service { return s.refs })
	m.OnAbandoned = func() { s.servers.Abandoned(v.Group()) }
	announce, installed := m.OnApplied, m.OnInstalled
	m.OnInstalled = func() { installed(); m.OnAbandoned() } // the skipped entries may have ended sessions
	m.OnApplied = func(index uint64) { announce(index); s.tx.Applied(v) }
	return m
}

// confirmLeadership checks the leadership of the file servers' replicas in one round.
func (s *storeParts) confirmLeadership(ctx context.Context, replicas []server.Replica) []error {
	groups := make([]*multiraft.Group, len(replicas))
	for i, r := range replicas {
		groups[i] = r.(*multiraft.Group)
	}
	return s.replicas.Host().Confirms(ctx, groups)
}

// blocksReachable reports whether this node's disks are ready, or other nodes can serve their blocks meanwhile.
func (s *storeParts) blocksReachable() bool {
	return s.segments.Ready() == nil || slices.ContainsFunc(s.layout.Map().Keepers(), func(p ids.Node) bool { return p != s.id })
}

func (s *storeParts) runDisks(ctx context.Context) error {
	repairer := struct {
		*block.Inventory
		*block.RepairStatus
	}{s.blocks.Inventory, s.blocks.Repair}
	return s.segments.Run(ctx, repairer)
}
