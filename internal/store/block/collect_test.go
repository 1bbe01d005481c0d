package block

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// write puts block i for a volume and references it.
func (c *cluster) write(v ids.Volume, i int) ids.BlockName {
	c.t.Helper()
	name, err := c.nodes[100].Put(c.t.Context(), v, data(i, 1000))
	if err != nil {
		c.t.Fatal(err)
	}
	c.reference(v, name)
	return name
}

func (c *cluster) wantAt(what string, name ids.BlockName, want ...ids.Node) {
	c.t.Helper()
	if at := c.has(name); !slices.Equal(at, want) {
		c.t.Errorf("%s is at %v, want %v", what, at, want)
	}
}

// A collection keeps what is referenced, what is put or referenced while it runs, and what the node needs itself.
func TestCollect(t *testing.T) {
	c := newCluster(t, 3)
	n := c.nodes[2]
	var blocks []ids.BlockName
	for i := range 8 {
		blocks = append(blocks, c.put(1, data(i, 10_000)))
	}
	named, before, again, answered, kept, own := blocks[0], blocks[1], blocks[2], blocks[3], blocks[4], blocks[5]
	c.reference(0, named)
	var late ids.BlockName
	c.fencing = func() {
		late = c.put(1, data(100, 10_000))
		c.put(100, data(2, 10_000))
		c.reference(0, before)
		n.Ledger.Keep([]ids.BlockName{own})
	}
	c.answered = func(a claims.Answer) { // between the last answer and the drop
		if a.Collections == claims.StoredFor {
			c.reference(0, c.put(100, data(3, 10_000)))
		}
	}
	n.cfg.Kept = func(yield func(ids.BlockName) bool) error { _ = yield(kept) && yield(own); return nil }
	c.collect(2)
	for what, b := range map[string]ids.BlockName{"referenced": named, "referenced during the fence": before, "put again": again,
		"referenced after the answer": answered, "kept": kept, "asked to keep": own, "put during the fence": late} {
		c.wantAt("the block that was "+what, b, 1, 2, 3)
	}
	for _, b := range blocks[6:] {
		c.wantAt("an unreferenced block", b, 1, 3)
	}
	c.wantGet(2, blocks[6], data(6, 10_000)) // others have not looked yet
}

// What is put again is sent only to the nodes that lack it, and outlives a collection.
func TestPutAgain(t *testing.T) {
	c := newCluster(t, 3)
	b := data(1, 10_000)
	name := c.put(1, b)
	c.collect(2)
	c.sent = 0
	c.fencing = func() {
		if _, err := c.nodes[1].PutAgain(t.Context(), 0, b); err != nil {
			t.Error(err)
		}
	}
	c.collect(3)
	if c.wantAt("the block", name, 1, 2, 3); c.sent != len(b) {
		t.Errorf("%d bytes were sent", c.sent)
	}
}

// A missing block that the volume releases is no longer looked for.
func TestReleasedBlockIsNotMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		n := c.nodes[2]
		defer c.run()()
		c.reference(0, someName(1), someName(2))
		time.Sleep(time.Minute)
		before, _ := n.Repair.LostFor()
		c.unreference(0, someName(1))
		synctest.Wait()
		if after, _ := n.Repair.LostFor(); before != 2 || after != 1 || n.Repair.Missing() != 1 {
			t.Errorf("%d blocks were lost, then %d; %d are missing", before, after, n.Repair.Missing())
		}
	})
}

// In doubt nothing is dropped.
func TestCollectInDoubt(t *testing.T) {
	for what, doubt := range map[string]func(c *cluster){
		"volume down":       func(c *cluster) { c.volume(0).down = true },
		"down in the fence": func(c *cluster) { c.fencing = func() { c.volume(0).down = true } },
		"held":              func(c *cluster) { c.nodes[2].cfg.Hold = errs.Stale.Err },
		"held in the fence": func(c *cluster) { c.fencing = func() { c.nodes[2].cfg.Hold = errs.Stale.Err } },
		"pins unknown": func(c *cluster) {
			c.nodes[2].cfg.Kept = func(func(ids.BlockName) bool) error { return errs.Busy.Err() }
		},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				n, b := c.nodes[2], c.put(1, data(1, 10_000))
				doubt(c)
				if _, err := n.Collector.collect(t.Context(), 0); err == nil {
					t.Error("the collection succeeded")
				}
				c.wantAt("the block", b, 1, 2, 3)
				c.volume(0).down, c.fencing, n.cfg.Kept, n.cfg.Hold = false, nil, nil, nil
				c.collect(2)
				c.wantAt("afterwards, the block", b, 1, 3)
			})
		})
	}
}

// A volume that is down keeps its blocks and stops no other, and a deleted one needs no leader.
func TestVolumesAreCollectedSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.run()()
		own, shared, other, bystander := c.write(1, 1), c.write(1, 2), c.write(2, 3), c.write(3, 4)
		c.write(2, 2)
		time.Sleep(2*defaultTimes.later + defaultTimes.tick/2) // no collection starts between two ticks
		c.unreference(1, own)
		synctest.Wait()
		c.locked(func() { c.volume(1).down, c.volume(3).questions = true, 0 })
		c.unreference(2, shared, other)
		time.Sleep(2 * defaultTimes.later)
		c.wantAt("a released block of the volume that is down", own, 1, 2, 3)
		c.wantAt("a block that it shares", shared, 1, 2, 3)
		c.wantAt("another volume's released block", other)
		c.locked(func() {
			if asked := c.volume(3).questions; asked > 0 {
				t.Errorf("an idle volume was asked %d times", asked)
			}
			c.volume(1).deleted = true
		})
		for _, id := range c.replicas {
			c.nodes[id].Journals.VolumeDeleted(1)
			c.nodes[id].Journals.VolumeDeleted(3) // not confirmed
		}
		time.Sleep(defaultTimes.later)
		c.wantAt("a deleted volume's block", shared)
		c.wantAt("its released block", own)
		c.wantAt("the idle volume's block", bystander, 1, 2, 3)
	})
}

// A volume keeps its blocks while the cluster state does not know it, and while it is listed as lost.
func TestDiscardedVolumeKeepsItsBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.nodes[1]
		n.times.poll = defaultTimes.later
		defer c.run()()
		settled, shared := c.write(1, 1), c.write(1, 2)
		c.write(2, 2)
		time.Sleep(time.Minute)
		c.locked(func() { c.volume(1).discarded = true })
		queued := c.write(1, 3)
		time.Sleep(3 * defaultTimes.later)
		c.wantAt("a settled block of an unknown volume", settled, 1)
		c.wantAt("a queued block of an unknown volume", queued, 1)

		c.locked(func() { c.volume(1).discarded, c.volume(1).down = false, true })
		time.Sleep(3 * defaultTimes.later)
		c.wantAt("a settled block of a lost volume", settled, 1)
		c.wantAt("a queued block of a lost volume", queued, 1)

		c.locked(func() { c.volume(1).deleted = true })
		n.Journals.VolumeDeleted(1)
		time.Sleep(3 * defaultTimes.later)
		c.wantAt("a settled block after the deletion", settled)
		c.wantAt("a queued block after the deletion", queued)
		if c.wantAt("a block of another volume too", shared, 1); !n.Repair.Whole() {
			t.Error("the node is not whole")
		}
	})
}

// Pieces whose claims are lost stay during a recovery, and afterwards until the lost volume is deleted.
func TestRecoveryHoldsUnclaimedPieces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		name := c.write(1, 1)
		c.volume(1).discarded = true
		n := c.restart(1, disk.NewMem())
		recovering := true
		n.cfg.Recovering = func() (is bool) { c.locked(func() { is = recovering }); return is }
		n.times.poll = defaultTimes.later
		defer c.run()()
		after := func(what string, change func(), holders ...ids.Node) {
			t.Helper()
			c.locked(change)
			time.Sleep(3 * defaultTimes.later)
			c.wantAt("the block "+what, name, holders...)
			if complete, err := n.claims.Complete(); err != nil || complete != (len(holders) == 0) {
				t.Errorf("%s, the claims are complete: %v, %v", what, complete, err)
			}
		}
		after("during the recovery", func() {}, 1)
		after("after the recovery", func() { c.volume(2).down, recovering = true, false }, 1)
		after("after the deletion", func() { c.volume(2).deleted = true })
	})
}

// A second volume's claim on a block survives a power loss right after its put.
func TestSharedClaimIsDurable(t *testing.T) {
	c := newCluster(t, 1)
	name := c.write(1, 1)
	c.collect(1)
	if _, err := c.nodes[100].Put(t.Context(), 2, data(1, 1000)); err != nil {
		t.Fatal(err)
	}
	n := c.restart(1, c.nodes[1].claimsDisk.Crash(0))
	c.unreference(1, name)
	if err := n.readVolumes(t.Context()); err != nil {
		t.Fatal(err)
	}
	if out, err := n.Collector.collect(t.Context(), 1); err != nil || out.released != 1 {
		t.Fatalf("%+v, %v", out, err)
	}
	c.wantAt("the block", name, 1)
}

// A copy of the claims from before a second volume's put does not make the first volume free the block.
func TestRestoredClaims(t *testing.T) {
	c := newCluster(t, 1)
	shared, own := c.write(1, 1), c.write(1, 2)
	c.collect(1)
	if err := c.nodes[1].claims.Sync(); err != nil {
		t.Fatal(err)
	}
	old := c.nodes[1].claimsDisk.Clone()
	c.write(2, 1)
	n := c.restart(1, old)
	c.unreference(1, shared, own)
	if err := n.Journals.follow(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Collector.collect(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	c.wantAt("the shared block", shared, 1)
	if err := n.Inventory.runOnce(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	c.collect(1, 1)
	c.wantAt("after all volumes have answered, the shared block", shared, 1)
	c.wantAt("the other block", own)
}

// Without claims, as after an upgrade or with a lost database, a node keeps everything until all volumes have answered.
func TestUnknownClaims(t *testing.T) {
	for _, garbage := range []int{1, claims.PageSize + 1} { // the node asks about its pieces, or lists the volumes
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			one, two, reused := c.write(1, 1), c.write(2, 2), c.write(2, 3)
			var useless []segment.Block
			for i := range garbage {
				useless = append(useless, segment.Block{Name: someName(i), Data: []byte{1}})
			}
			useless = append(useless, segment.Block{Name: erasure.Kind{Form: 2}.Name(someName(-1)), Data: []byte{1}})
			if err := c.nodes[1].store.PutBatch(useless); err != nil {
				t.Fatal(err)
			}
			n := c.restart(1, disk.NewMem())
			c.volume(2).down, c.volume(2).trimmed = true, 1
			defer c.run()()
			c.unreference(1, c.write(1, 3))
			time.Sleep(4 * defaultTimes.later)
			if blocks := n.store.Stats().Blocks; blocks != 3+len(useless) || !n.Repair.Behind() {
				t.Errorf("with a volume down, %d of %d pieces are left; behind: %v", blocks, 3+len(useless), n.Repair.Behind())
			}
			c.locked(func() { c.volume(2).down = false })
			time.Sleep(4 * defaultTimes.later)
			for _, name := range []ids.BlockName{one, two, reused} {
				c.wantAt("a referenced block", name, 1)
				if r, err := n.claims.Get(name); err != nil || len(r.Claims) != 1 || r.Claims[0].Queued {
					t.Errorf("its claims are %+v: %v", r.Claims, err)
				}
			}
			if blocks := n.store.Stats().Blocks; blocks != 3 || !n.Repair.Whole() {
				t.Errorf("%d pieces are left; whole: %v", blocks, n.Repair.Whole())
			}
		})
	}
}

// A recovery brings a deleted file back after its volume has answered. The block stays, so that it does not vanish after
// unum recover has found the file complete.
func TestRecoveryVoidsAnswers(t *testing.T) {
	for _, claimant := range []ids.Volume{1, claims.Unknown} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1)
			n, name := c.nodes[1], c.write(1, 1)
			c.unreference(1, name)
			undo := func() {
				n.Collector.Recovering()
				c.reference(1, name)
				c.answered, c.volume(0).down = nil, false
			}
			if claimant == claims.Unknown { // its collection waits for another volume, which the recovery revives
				n = c.restart(1, disk.NewMem())
				if err := n.Inventory.runOnce(t.Context(), false); err != nil {
					t.Fatal(err)
				}
				c.volume(0).down = true
			} else {
				c.answered = func(a claims.Answer) {
					if a.Collections == claims.StoredFor {
						undo()
					}
				}
			}
			if _, err := n.Collector.collect(t.Context(), claimant); err == nil {
				t.Error("the first collection succeeded")
			}
			undo()
			if _, err := n.Collector.collect(t.Context(), claimant); err != nil {
				t.Error(err)
			}
			c.wantAt("the block", name, 1)
		})
	}
}

// A node that was away catches up from the journal, or by a comparison if that has moved on or gone back.
func TestBackAfterAWeek(t *testing.T) {
	for _, journal := range []string{"kept", "trimmed", "rolled back"} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3)
			defer c.run()()
			var blocks []ids.BlockName
			for i := range 6 {
				blocks = append(blocks, c.write(0, i))
			}
			time.Sleep(2 * defaultTimes.later)
			set(c, c.dead, 3, true)
			c.unreference(0, blocks[:4]...)
			time.Sleep(2 * defaultTimes.later)
			c.wantAt("a removed block", blocks[0], 3)
			c.write(0, 3)
			blocks = append(blocks, c.write(0, 6))
			synctest.Wait()
			c.locked(func() {
				if vol := c.volume(0); journal == "trimmed" {
					vol.trimmed = len(vol.journal)
				} else if journal == "rolled back" {
					vol.journal = vol.journal[:1]
				}
			})
			set(c, c.dead, 3, false)
			time.Sleep(defaultTimes.later)
			for i, b := range blocks {
				if what := fmt.Sprintf("with the journal %s, block %d", journal, i); i < 3 {
					c.wantAt(what, b)
				} else {
					c.wantAt(what, b, 1, 2, 3)
				}
			}
		})
	}
}

// The routine comparison corrects what the journal has not told, and a poll makes up for a lost hint.
func TestComparisonCorrects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := c.nodes[1]
		n.times.poll, n.times.compare = 10*time.Minute, 2*time.Hour
		defer c.run()()
		unheard, untold := c.write(0, 1), c.write(0, 2)
		time.Sleep(2 * defaultTimes.later)
		c.locked(func() {
			vol := c.volume(0)
			vol.sizes[unheard], vol.sizes[untold], vol.journal = 0, 0, append(vol.journal, unheard)
		})
		time.Sleep(2 * n.times.poll)
		c.wantAt("a block whose hint was lost", unheard)
		c.wantAt("a block that is missing from the journal", untold, 1)
		time.Sleep(n.times.compare)
		c.wantAt("after a comparison, that block", untold)
	})
}

// After CatchUp, Whole covers references of which the node has had no hint.
func TestCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		defer c.run()()
		time.Sleep(time.Minute)
		c.locked(func() {
			vol := c.volume(1)
			vol.sizes[someName(1)], vol.journal, vol.down = 1, []ids.BlockName{someName(1)}, true
		})
		n := c.nodes[2]
		before := n.Repair.Whole()
		if err := c.nodes[1].Journals.CatchUp(t.Context(), 2); err != nil || !before || n.Repair.Whole() {
			t.Fatalf("whole: %v, then %v: %v", before, n.Repair.Whole(), err)
		}
		c.locked(func() { c.volume(1).down = false })
		time.Sleep(time.Minute)
		if n.Repair.Missing() != 1 || n.Repair.Whole() {
			t.Errorf("%d blocks are missing", n.Repair.Missing())
		}
	})
}

// headless hears of no volume from its peers.
type headless struct{ Volumes }

func (headless) Heads(context.Context, ids.Node) (map[ids.Volume]uint64, error) { return nil, nil }

// A node that begins to hold blocks reads the volumes of which it has had no hint.
func TestNewHolderReadsAllVolumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		all := c.replicas
		c.replicas = all[:1]
		c.nodes[2].cfg.Volumes = headless{c.nodes[2].cfg.Volumes}
		defer c.run()()
		time.Sleep(time.Minute)
		name, err := c.nodes[1].Put(t.Context(), 1, data(1, 1000))
		if err != nil {
			t.Fatal(err)
		}
		c.locked(func() {
			c.volume(1).sizes[name], c.volume(1).journal, c.replicas = 1, []ids.BlockName{name}, all
		})
		time.Sleep(time.Minute)
		c.wantAt("the block", name, 1, 2)
	})
}

// A write that lacks space does not wait for the schedule, or for the hint of the deletion.
func TestReclaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		defer c.run()()
		name := c.write(0, 1)
		time.Sleep(time.Minute)
		c.locked(func() { c.volume(0).sizes[name], c.volume(0).journal = 0, append(c.volume(0).journal, name) })
		began := time.Now()
		c.nodes[1].Collector.Reclaim(t.Context(), func() bool { return false })
		if c.wantAt("the block", name); time.Since(began) > time.Second {
			t.Errorf("it took %v", time.Since(began))
		}
		last := c.nodes[1].Collector.Collected(0)
		if c.nodes[1].Collector.Reclaim(t.Context(), func() bool { return false }); c.nodes[1].Collector.Collected(0) != last {
			t.Error("a collection ran without garbage")
		}
	})
}

// A restart, a peer's return and idleness ask no volume anything, and a new placement lists only what has moved.
func TestRepairReadsWhatMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 400
		c := newCluster(t, 5)
		all := c.replicas
		c.copies, c.replicas = 2, all[:4]
		stop := c.run()
		var names []ids.BlockName
		for i := range blocks {
			names = append(names, c.write(0, i))
		}
		time.Sleep(2 * defaultTimes.later)
		stop()
		vol, was := c.volume(0), c.placement()
		vol.questions, vol.keys = 0, 0
		c.restart(1, c.nodes[1].claimsDisk)
		for _, id := range append(all[1:], 100) {
			c.nodes[id].Store = c.client(c.nodes[id])
		}
		defer c.run()()
		time.Sleep(time.Minute)
		set(c, c.dead, 2, true)
		time.Sleep(time.Minute)
		set(c, c.dead, 2, false)
		time.Sleep(2 * defaultTimes.later)
		c.locked(func() {
			if vol.keys > 0 || vol.questions > 0 {
				t.Errorf("%d questions for %d keys", vol.questions, vol.keys)
			}
			c.replicas, vol.trimmed = all, len(vol.journal)
		})
		time.Sleep(2 * defaultTimes.later)
		moved := 0
		for _, name := range names {
			want := c.placement().Of(0, name)
			if c.wantAt("a block", name, slices.Sorted(slices.Values(want))...); !slices.Equal(want, was.Of(0, name)) {
				moved++
			}
		}
		// The new holder lists a moved block once. The old one asks about it until it can drop it.
		c.locked(func() {
			if moved == 0 || vol.keys > 3*moved {
				t.Errorf("%d keys were read for %d moved blocks", vol.keys, moved)
			}
		})
	})
}

// Where nobody is to keep a block, this node does: a placement without nodes says nothing.
func TestCollectWithoutPlacement(t *testing.T) {
	c := newCluster(t, 3)
	b := c.write(0, 1)
	none := placement.NewMap(placement.Table{})
	c.nodes[2].cfg.Placement = func() *placement.Map { return none }
	c.collect(2)
	c.wantAt("a referenced block", b, 1, 2, 3)
}

// A block that a collection left for the node's own use goes when that use ends, although nothing else is freed.
// Until then it causes no collection.
func TestSparedBlockIsCollectedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n, name := c.nodes[1], c.put(1, data(1, 1000))
		var released atomic.Bool
		n.cfg.Kept = func(yield func(ids.BlockName) bool) error {
			_ = released.Load() || yield(name)
			return nil
		}
		defer c.run()()
		time.Sleep(2 * defaultTimes.later)
		first := n.Collector.Collected(0)
		time.Sleep(4 * defaultTimes.later)
		if c.wantAt("the block", name, 1); first == 0 || n.Collector.Collected(0) != first {
			t.Errorf("collections at %v and %v", first, n.Collector.Collected(0))
		}
		released.Store(true)
		time.Sleep(2 * defaultTimes.again)
		c.wantAt("the released block", name)
	})
}

// A copy whose name looks like a shard's is not mistaken for an unreferenced shard.
func TestCopyThatLooksLikeAShard(t *testing.T) {
	c := newCluster(t, 1)
	n, name := c.nodes[1], erasure.Kind{Form: 2}.Name(someName(1))
	if err := n.reader.local.writeCopy(0, name, []byte{1}, false); err != nil {
		t.Fatal(err)
	}
	c.reference(0, name)
	if err := n.Inventory.runOnce(context.Background(), false); err != nil {
		t.Fatal(err)
	}
	c.collect(1, 1)
	c.wantAt("the copy", name, 1)
}

// someName returns one of many names, without a block.
func someName(i int) ids.BlockName {
	return sha256.Sum256(binary.LittleEndian.AppendUint64(nil, uint64(i)))
}
