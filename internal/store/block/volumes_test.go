package block

import (
	"context"
	"maps"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/disks"
)

// testVolume is a volume's block index. Its cursors are positions in the journal. model_test.go uses the real one.
type testVolume struct {
	sizes         map[ids.BlockName]int
	sorted        []ids.BlockName // nil after a change
	journal       []ids.BlockName
	trimmed       int
	collections   uint64
	down, deleted bool
	discarded     bool // by a recovery of the cluster state

	questions, keys int // asked of it, and read for them
}

// volume returns a volume, which it creates if needed. The caller holds mu, or nothing runs.
func (c *cluster) volume(v ids.Volume) *testVolume {
	if c.indexes[v] == nil {
		c.indexes[v] = &testVolume{sizes: map[ids.BlockName]int{}}
	}
	return c.indexes[v]
}

func (c *cluster) locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// reference makes a volume reference blocks, each of which counts as 1 MiB, and sends the hints.
func (c *cluster) reference(v ids.Volume, names ...ids.BlockName) { c.change(v, names, ids.MaxBlock) }

func (c *cluster) unreference(v ids.Volume, names ...ids.BlockName) { c.change(v, names, 0) }

func (c *cluster) change(v ids.Volume, names []ids.BlockName, size int) {
	c.mu.Lock()
	vol := c.volume(v)
	for _, name := range names {
		if vol.sizes[name] != size {
			vol.sizes[name], vol.sorted, vol.journal = size, nil, append(vol.journal, name)
		}
	}
	head, dead := uint64(len(vol.journal)), maps.Clone(c.dead)
	c.mu.Unlock()
	for id, n := range c.nodes {
		if !dead[id] && n.store != nil {
			n.Journals.requestChanged(map[ids.Volume]uint64{v: head}, false)
		}
	}
}

// volumesOf is the Volumes of one node.
type volumesOf struct {
	c    *cluster
	self ids.Node
}

func (x volumesOf) with(v ids.Volume, f func(*testVolume)) error {
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	vol := x.c.volume(v)
	if vol.questions++; vol.down || vol.deleted || x.c.dead[x.self] {
		return errs.E(errs.NoQuorum, "", "", "no leader")
	}
	if vol.discarded {
		return errs.NotFound.Err()
	}
	f(vol)
	return nil
}

func (x volumesOf) List(context.Context) (all []ids.Volume, _ error) {
	x.c.locked(func() {
		all = slices.DeleteFunc(slices.Sorted(maps.Keys(x.c.indexes)), func(v ids.Volume) bool { return x.c.indexes[v].discarded })
	})
	return slices.DeleteFunc(all, x.Deleted), nil
}

func (x volumesOf) Deleted(v ids.Volume) (is bool) {
	x.c.locked(func() { is = x.c.indexes[v] != nil && x.c.indexes[v].deleted })
	return is
}

func (x volumesOf) Heads(context.Context, ids.Node) (map[ids.Volume]uint64, error) {
	heads := map[ids.Volume]uint64{}
	x.c.locked(func() {
		for v, vol := range x.c.indexes {
			if !vol.down && !vol.deleted && !vol.discarded && !x.c.dead[x.self] {
				heads[v] = uint64(len(vol.journal))
			}
		}
	})
	return heads, nil
}

func (x volumesOf) Read(_ context.Context, v ids.Volume, q claims.Query) (page claims.Page, err error) {
	err = x.with(v, func(vol *testVolume) {
		page.Cursor, page.Collections = uint64(len(vol.journal)), vol.collections
		if page.Reset = q.Journal && (int(q.Cursor) < vol.trimmed || q.Cursor > page.Cursor); q.Journal && !page.Reset {
			if page.More = page.Cursor > q.Cursor+claims.PageSize; page.More {
				page.Cursor = q.Cursor + claims.PageSize
			}
			for _, name := range vol.journal[q.Cursor:page.Cursor] {
				to := &page.Added
				if vol.keys++; vol.sizes[name] == 0 {
					to, page.Freed = &page.Released, page.Freed+ids.MaxBlock
				} else {
					page.Written++
				}
				if q.Follow.Has(name) {
					*to = append(*to, name)
				}
			}
		}
		if !page.Lists() || len(q.List) == 0 {
			return
		}
		if vol.sorted == nil {
			vol.sorted = slices.SortedFunc(maps.Keys(vol.sizes), claims.Compare)
		}
		for _, name := range vol.sorted {
			if vol.sizes[name] == 0 || !q.List.Has(name) || claims.Compare(name, q.From) < 0 {
				continue
			}
			if vol.keys++; len(page.Listed) == claims.PageSize {
				page.Next = &name
				break
			}
			page.Listed = append(page.Listed, name)
		}
	})
	return page, err
}

func (x volumesOf) References(_ context.Context, v ids.Volume, names []ids.BlockName) (a claims.Answer, err error) {
	err = x.with(v, func(vol *testVolume) {
		a.Collections, vol.keys = vol.collections, vol.keys+len(names)
		for _, name := range names {
			if name == claims.Stem(name) {
				for full, size := range vol.sizes {
					if size > 0 && claims.Stem(full) == name {
						name, a.Completed = full, append(a.Completed, full)
					}
				}
			}
			a.Referenced = append(a.Referenced, vol.sizes[name] > 0)
		}
	})
	if len(names) > 0 && x.c.answered != nil {
		x.c.answered(a)
	}
	return a, err
}

func (x volumesOf) Advance(_ context.Context, v ids.Volume, after uint64, _ bool) error {
	if x.c.fencing != nil {
		x.c.fencing()
	}
	return x.with(v, func(vol *testVolume) { vol.collections = max(vol.collections, after+1) })
}

// openClaims gives a node the claims on a disk, in place of those that it has.
func (n *testNode) openClaims(t testing.TB, mem *disk.Mem) {
	if n.claims != nil {
		n.claims.Close()
	}
	if n.generationDisk == nil {
		n.generationDisk = disk.NewMem()
	}
	if err := n.generationDisk.MkdirAll(n.store.Dir(), 0o700); err != nil {
		t.Fatal(err)
	}
	n.generationFaults = disk.NewFailing(n.generationDisk, disk.Fault{})
	db, err := claimdb.Open(claimdb.Config{FS: mem, Dir: "/claims", Generation: disks.Single(n.store).Mirror(n.generationFaults, claimdb.GenerationFile),
		Scheduler: func() pebble.CompactionScheduler {
			return pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
		}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	n.claims, n.claimsDisk = db, mem
}

// readVolumes follows all volumes to their ends, without Run.
func (c *Store) readVolumes(ctx context.Context) error {
	all, err := c.cfg.Volumes.List(ctx)
	for _, v := range all {
		c.Journals.mu.Lock()
		c.Journals.request(v, false)
		for c.Journals.todo[v] != nil && err == nil {
			c.Journals.mu.Unlock()
			err = c.Journals.follow(ctx, v)
			c.Journals.mu.Lock()
		}
		c.Journals.mu.Unlock()
	}
	return err
}

// collectAll reads all volumes and judges all queued claims, without Run.
func (c *Store) collectAll(ctx context.Context) error {
	if err := c.readVolumes(ctx); err != nil {
		return err
	}
	queued, err := c.cfg.Claims.Volumes(claimdb.Queued)
	for _, v := range append(queued, claims.Local) {
		if err == nil {
			_, err = c.Collector.collect(ctx, v)
		}
	}
	return err
}

func (c *cluster) collect(nodes ...ids.Node) {
	c.t.Helper()
	for _, id := range nodes {
		if err := c.nodes[id].collectAll(c.t.Context()); err != nil {
			c.t.Fatal(err)
		}
	}
}

// restart starts a node's client again, with the claims that a disk holds.
func (c *cluster) restart(id ids.Node, claimsDisk *disk.Mem) *testNode {
	n := c.nodes[id]
	n.openClaims(c.t, claimsDisk)
	n.Store = c.client(n)
	return n
}
