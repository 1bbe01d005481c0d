package volumes

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/diskcache"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/placement"
)

// SpaceConfig holds the dependencies of a Space.
type SpaceConfig struct {
	Self      ids.Node
	RPC       *rpc.Endpoint
	Catalog   *catalog.Catalog
	Replicas  *replicas.Set
	Tracker   *members.Tracker
	Layout    *Layout
	Segments  *disks.Set
	Blocks    *block.Client
	Collector *block.Collector
	Converter *block.Converter
	Cache     *diskcache.Cache            // its space counts as free
	Flush     func(context.Context) error // flushes this node's pending changes
}

// Space estimates the cluster's free space, and reclaims the space of removed files for writes that would
// otherwise fail.
type Space struct {
	cfg SpaceConfig

	cache sync.Map // ids.Volume to *cachedAmounts
}

// NewSpace creates the Space and registers its handlers.
func NewSpace(cfg SpaceConfig) *Space {
	sp := &Space{cfg: cfg}
	cfg.RPC.Handle(methodReclaim, sp.serveReclaim)
	return sp
}

// Used returns the bytes of content on the storage nodes, each counted once.
func (sp *Space) Used() uint64 { return sp.of(0).used }

// disks returns a function that gives a storage node's free and stored bytes, as last known.
func (sp *Space) disks() func(ids.Node) (free, stored uint64, known bool) {
	type disk struct{ free, stored uint64 }
	by := map[ids.Node]disk{}
	for _, l := range sp.cfg.Tracker.Loads().Snapshot(clock.Now()) {
		if l.DiskTotal > 0 {
			by[l.Node] = disk{l.DiskTotal - min(l.DiskUsed, l.DiskTotal), l.Stored}
		}
	}
	if free, err := sp.cfg.Segments.Free(); err == nil {
		if !sp.cfg.Segments.ExtraOnly() { // the cache makes way for blocks
			free += sp.cfg.Cache.Size()
		}
		by[sp.cfg.Self] = disk{uint64(free), sp.Stored()}
	}
	return func(p ids.Node) (uint64, uint64, bool) {
		d, known := by[p]
		return d.free, d.stored, known
	}
}

// taken returns about what volumes take on disks with their snapshots, each byte counted once; as if all had as
// many copies. By their files they take more if they are compressed, by the disks if something removed is not given
// back yet.
func (sp *Space) taken(volumes []*api.VolumeRoom) (files uint64) {
	copies, err := sp.cfg.Catalog.Copies()
	if err != nil {
		copies = catalog.DefaultCopies
	}
	copies = max(min(copies, len(sp.cfg.Layout.Map().Table().Nodes)), 1)
	for _, v := range volumes {
		files += uint64(float64(v.Volume.Bytes+v.SnapshotBytes)*sp.overhead(ids.Volume(v.Volume.Id))) / uint64(copies)
	}
	if disks := sp.onDisks(); disks > 0 {
		return min(files, disks)
	}
	return files
}

// onDisks estimates the content on the storage nodes, each byte counted once. It is 0 if no disk is known.
func (sp *Space) onDisks() (bytes uint64) {
	place := sp.cfg.Layout.Map()
	for _, l := range sp.cfg.Tracker.Loads().Snapshot(clock.Now()) {
		if part := place.Share(l.Node); part > 0 {
			bytes = max(bytes, uint64(float64(l.Stored)/part))
		}
	}
	return bytes
}

// capacity estimates how many bytes of content the storage nodes other than but can hold, each counted once. It
// is unknown if a live node's disk size is.
func (sp *Space) capacity(but ids.Node) (bytes uint64, known bool) {
	var disks []placement.Disk
	for _, m := range sp.cfg.Catalog.Members() {
		if !m.Keeps() || m.State == state.Leaving || m.ID == but {
			continue
		}
		d := placement.Disk{ID: m.ID, Domain: m.Labels["failure-domain"], Away: !sp.cfg.Tracker.Alive(m.ID)}
		if l, known := sp.cfg.Tracker.Load(m.ID); known && l.DiskTotal > 0 {
			free := l.DiskTotal - min(l.DiskUsed, l.DiskTotal)
			d.Size = free - min(free, client.Reserve) + l.Stored
		} else if !d.Away {
			return 0, false
		}
		disks = append(disks, d)
	}
	copies, err := sp.cfg.Catalog.Copies()
	if err != nil {
		return 0, false
	}
	return placement.Holds(disks, copies), len(disks) > 0
}

const (
	// spaceFor is how long computed amounts are cached, because every new file asks for them.
	spaceFor = 20 * time.Millisecond
	// spaceNodes is the number of nodes for each of which that time is added again. The computation reads all nodes, so
	// its cost per second stays the same, and a larger cluster fills more slowly.
	spaceNodes = 32
)

// amounts is the space for file content on the storage nodes, each byte counted once.
type amounts struct {
	free  uint64 // bytes that can still be had, and client.Reserve
	whole uint64 // bytes that can still be had with a copy on each of their designated nodes
	used  uint64 // bytes that are content, with what is not given back yet
}

// cachedAmounts is an amounts with its expiry, which counts from the end of its computation.
type cachedAmounts struct {
	amounts
	until clock.Instant
}

// of returns what there is now for a volume, as many copies as it has.
func (sp *Space) of(v ids.Volume) amounts {
	if s, ok := sp.cache.Load(v); ok && clock.Now() < s.(*cachedAmounts).until {
		return s.(*cachedAmounts).amounts
	}
	disk, m := sp.disks(), sp.cfg.Layout.Map()
	unreserved := func(p ids.Node) (uint64, bool) {
		free, _, known := disk(p)
		return free - min(free, client.Reserve), known
	}
	free, whole := m.Writable(v, sp.cfg.Blocks.Quorum(v), unreserved), m.Room(v, unreserved)
	all := m.Room(v, func(p ids.Node) (uint64, bool) {
		free, stored, known := disk(p)
		return free - min(free, client.Reserve) + stored, known
	})
	valid := spaceFor * time.Duration(1+len(m.Table().Nodes)/spaceNodes)
	s := &cachedAmounts{amounts{free + client.Reserve, whole, all - min(all, whole)}, clock.Now().Add(valid)}
	sp.cache.Store(v, s)
	return s.amounts
}

// Stored returns the bytes of file content on this node's disk.
func (sp *Space) Stored() uint64 {

	return uint64(sp.cfg.Segments.Stats().Disk)
}

// methodReclaim takes a reclaimRequest and returns the node's free bytes, as a uint64.
const methodReclaim = "node.reclaim"

// reclaimSync bounds how long a node waits for its own removals to be flushed before it decides whether to collect.
const reclaimSync = 2 * time.Second

// reclaimRequest asks a storage node to collect its garbage now if it lacks space.
type reclaimRequest struct {
	Need  uint64 `cbor:"1,keyasint"`           // bytes beyond client.Reserve
	Flush bool   `cbor:"2,keyasint,omitempty"` // the node first flushes its pending changes
}

// awaitFirstGossip waits, just after the start, for the storage nodes that have not been heard from. They may have room.
func (sp *Space) awaitFirstGossip(ctx context.Context) {
	unheard := func(p placement.Node) bool { return !sp.cfg.Tracker.Alive(p.ID) }
	for sp.cfg.Tracker.Uptime() < heardWithin {
		if nodes := sp.cfg.Layout.Map().Table().Nodes; len(nodes) > 0 && !slices.ContainsFunc(nodes, unheard) || !clock.Sleep(ctx, spaceFor) {
			return
		}
	}
}

// reclaim is client.Config.Reclaim. The answers are newer than gossip, so the result is computed from them.
func (sp *Space) reclaim(ctx context.Context, v ids.Volume, need uint64, flush bool) uint64 {
	sp.awaitFirstGossip(ctx)
	place := sp.cfg.Layout.Map()
	var mu sync.Mutex
	var wg sync.WaitGroup
	told := map[ids.Node]uint64{}
	for _, p := range place.Table().Nodes {
		if !sp.cfg.Tracker.Alive(p.ID) {
			continue
		}
		wg.Go(func() {
			var free uint64
			if _, err := sp.cfg.RPC.Call(ctx, p.ID, methodReclaim, reclaimRequest{need, flush && p.ID != sp.cfg.Self}, nil, &free); err == nil {
				mu.Lock()
				defer mu.Unlock()
				told[p.ID] = free
			}
		})
	}
	wg.Wait()
	disk, anyKnown := sp.disks(), false
	room := place.Writable(v, sp.cfg.Blocks.Quorum(v), func(p ids.Node) (uint64, bool) {
		free, known := told[p]
		if !known {
			free, _, known = disk(p)
		}
		anyKnown = anyKnown || known
		return free - min(free, client.Reserve), known
	})
	if !anyKnown { // an outage is no reason for ENOSPC: the caller goes on, and waits for the storage nodes
		room = need + 1
	}
	return client.Reserve + room
}

func (sp *Space) serveReclaim(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q reclaimRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	free := func() uint64 {
		free, _, _ := sp.disks()(sp.cfg.Self)
		return free
	}
	enough := func() bool { return free() > client.Reserve+q.Need }
	short, cancel := context.WithTimeout(ctx, reclaimSync)
	defer cancel()
	// If the flush fails, the node collects the garbage that it knows of.
	if q.Flush {
		_ = sp.cfg.Flush(short)
	}
	if !enough() {
		sp.cfg.Collector.Reclaim(ctx, enough)
	}
	return free(), nil, nil
}
