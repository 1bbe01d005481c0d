package block

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

var fourTwo, twoOne = erasure.Layout{K: 4, M: 2}, erasure.Layout{K: 2, M: 1}

// striped is a cluster on disks that can fill up and lose power.
type striped struct {
	*cluster
	mems    map[ids.Node]*disk.Mem
	faults  map[ids.Node]*disk.Failing
	refs    []ref              // in the order of writing
	sizes   map[ids.Node]int64 // of the disks that fill up with their content, if not nil
	content map[ids.BlockName][]byte
	crashes uint64
}

func newStriped(t *testing.T, nodes int) *striped {
	s := &striped{cluster: newCluster(t, 0), mems: map[ids.Node]*disk.Mem{}, faults: map[ids.Node]*disk.Failing{}, content: map[ids.BlockName][]byte{}}
	s.copies = 3
	for i := range nodes {
		s.replicas = append(s.replicas, ids.Node(i+1))
	}
	for _, id := range s.replicas {
		s.boot(id, disk.NewMem())
	}
	return s
}

func (s *striped) boot(id ids.Node, mem *disk.Mem) {
	s.mems[id], s.faults[id] = mem, disk.NewFailing(mem, disk.Fault{})
	store, err := segment.Open(segment.Config{Dir: "/s", FS: fillingDisk{s.faults[id], s, id}, SegmentSize: 64 << 10, Reserve: -1})
	if err != nil {
		s.t.Fatal(err)
	}
	n, claimsDisk := &testNode{id: id, store: store}, disk.NewMem()
	if old := s.nodes[id]; old != nil {
		n.claims, claimsDisk = old.claims, old.claimsDisk.Crash(s.crashes)
		s.crashes++
	}
	n.openClaims(s.t, claimsDisk)
	n.Store, s.nodes[id] = s.client(n), n
	if n.store.Stats().Blocks > 0 || s.crashes > 0 {
		if err := cmp.Or(n.resume(), n.Inventory.runOnce(s.t.Context(), false)); err != nil {
			s.t.Fatal(err)
		}
	}
}

// fillingDisk counts each byte of a node's pieces as magnified bytes, so that little data outweighs the reserves.
type fillingDisk struct {
	disk.FS
	s  *striped
	id ids.Node
}

const magnified = 64 << 10

func (s *striped) used(id ids.Node) int64 { return magnified * s.nodes[id].store.Stats().Bytes }

func (d fillingDisk) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	if size := d.s.sizes[d.id]; size > 0 {
		return vfs.DiskUsage{TotalBytes: uint64(size), AvailBytes: uint64(max(size-d.s.used(d.id), 0))}, nil
	}
	return d.FS.GetDiskUsage(path)
}

func (s *striped) layout(l erasure.Layout, compress bool) {
	s.locked(func() { s.volumes = []placement.Volume{{Copies: 3, EC: l, Compressed: compress}} })
}

// remove removes nodes permanently.
func (s *striped) remove(nodes ...ids.Node) {
	s.locked(func() {
		for _, n := range nodes {
			s.dead[n] = true
		}
		s.replicas = slices.DeleteFunc(s.replicas, func(n ids.Node) bool { return s.dead[n] })
	})
}

func (s *striped) write(v ids.Volume, b []byte) ids.BlockName {
	name, err := s.nodes[100].Put(s.t.Context(), v, b)
	if err != nil {
		s.t.Fatal(err)
	}
	s.locked(func() { s.refs, s.content[name] = append(s.refs, ref{v, name}), b })
	s.reference(v, name)
	return name
}

func (s *striped) fill(blocks, size int) {
	for range blocks {
		s.write(0, data(len(s.content), size))
	}
}

// stored returns what the stores really have.
func (s *striped) stored(name ids.BlockName) (h holdings) {
	for _, id := range s.replicas {
		for _, form := range []erasure.Form{0, 2, 3, 4, 0x82, 0x83, 0x84} {
			if k := (erasure.Kind{Form: form, Row: erasure.Row(id)}); s.nodes[id].store.Has(k.Name(name)) {
				h.pieces = append(h.pieces, piece{id, k})
			}
		}
	}
	return h
}

func (s *striped) readAll(from ids.Node) {
	s.t.Helper()
	for name, want := range s.content {
		if got, err := s.nodes[from].reader.find(s.t.Context(), name, new([ids.MaxBlock]byte)); err != nil || !bytes.Equal(got.data, want) {
			s.t.Fatalf("read at %v: %v", from, err)
		}
	}
}

// expect checks every block's pieces and content.
func (s *striped) expect(copies, shards int) {
	s.t.Helper()
	for name := range s.content {
		if h := s.stored(name); h.count(0) != copies || len(h.pieces) != copies+shards {
			s.t.Fatalf("a block has %v, want %d copies and %d shards", h.pieces, copies, shards)
		}
	}
	s.readAll(s.replicas[0])
}

// build does a node's conversion and repair once, without Run. Faults may make it fail.
func (s *striped) build(id ids.Node) {
	n, ctx := s.nodes[id], s.t.Context()
	place := n.cfg.Placement()
	n.readVolumes(ctx)
	n.Converter.age(0)
	found, _ := n.Converter.scan(ctx, place)
	n.Converter.convertSome(ctx, place, found.todo, time.Now().Add(time.Hour))
	s.repair(id)
}

// repair is build without the conversion.
func (s *striped) repair(id ids.Node) {
	n, ctx := s.nodes[id], s.t.Context()
	n.readVolumes(ctx)
	n.repairer.walk(ctx)
	due, _ := n.repairer.list.popDue(time.Now().Add(time.Hour))
	n.repairer.rank(ctx, due)
	for w, _ := n.repairer.list.popReady(); w != nil; w, _ = n.repairer.list.popReady() {
		none, err := n.repairer.repairPiece(ctx, w)
		n.repairer.finish(w, none, err)
	}
}

func (s *striped) sweep(id ids.Node) { s.nodes[id].collectAll(s.t.Context()) }

func (s *striped) converge() {
	for _, step := range []func(ids.Node){s.build, s.build, s.sweep, s.sweep} {
		for _, id := range s.replicas {
			step(id)
		}
	}
}

// inBubble runs a test with a simulated clock, so sleeping takes no time.
func inBubble(t *testing.T, nodes int, test func(*testing.T, *striped)) {
	synctest.Test(t, func(t *testing.T) { test(t, newStriped(t, nodes)) })
}

func TestStripesLifeCycle(t *testing.T) {
	inBubble(t, 7, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		defer s.run()()
		s.fill(8, 5001)
		s.fill(1, 1)
		text := s.write(0, bytes.Repeat([]byte("text "), 4000))
		time.Sleep(defaultTimes.cold / 2)
		s.expect(3, 0)
		before := s.nodes[1].Converter.Unconverted(0, fourTwo)
		time.Sleep(3 * time.Minute)
		s.expect(0, 6)
		if after := s.nodes[1].Converter.Unconverted(0, fourTwo); before != 1 || after != 0 || !s.nodes[1].Repair.Whole() {
			t.Errorf("unconverted: %v, then %v; whole: %v", before, after, s.nodes[1].Repair.Whole())
		}
		s.remove(7)
		time.Sleep(time.Minute)
		s.expect(0, 6)
		s.layout(twoOne, true)
		time.Sleep(4 * time.Minute)
		s.expect(0, 3)
		if sizes, err := s.nodes[100].Sizes(t.Context(), []ids.BlockName{text}); err != nil || sizes[0] == 0 || sizes[0] > 200 {
			t.Errorf("compressed text takes %v: %v", sizes, err)
		}
		s.layout(erasure.Layout{}, false)
		time.Sleep(4 * time.Minute)
		s.expect(3, 0)
	})
}

func TestStripesShareBlocksAndAreCollected(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.volumes = []placement.Volume{{Copies: 3, EC: fourTwo}, {ID: 1, Copies: 3, EC: twoOne}}
		defer s.run()()
		for v := range ids.Volume(3) {
			s.write(v, data(1, 999))
		}
		for _, want := range [][2]int{{3, 9}, {0, 9}, {0, 6}} {
			time.Sleep(3 * time.Minute)
			s.expect(want[0], want[1])
			last := s.refs[len(s.refs)-1]
			s.refs = s.refs[:len(s.refs)-1]
			s.unreference(last.of, last.name)
			synctest.Wait() // a collection before the journal is read would leave so few bytes for times.later
			for _, id := range s.replicas {
				s.nodes[id].schedule.hurry(last.of)
			}
		}
		time.Sleep(time.Minute)
		if n := s.nodes[1].store.Stats().Blocks; n != 0 {
			t.Errorf("%d unreferenced shards", n)
		}
	})
}

// Blocks that cannot get a complete stripe are repaired as copies, even if some shards exist.
func TestStripesRepairUnconvertedBlocks(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		s.fill(20, 999)
		s.build(1)
		s.build(2)
		defer s.run()()
		s.remove(5, 6)
		time.Sleep(15 * time.Second)
		s.expect(3, 2)
		time.Sleep(3 * time.Minute)
		s.expect(3, 2)
	})
}

func TestStripesWithNodesLost(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		s.fill(10, 999)
		s.converge()
		s.expect(0, 6)
		set(s.cluster, s.silent, 5, true)
		set(s.cluster, s.silent, 6, true)
		s.readAll(2)
		synctest.Wait()
		began := time.Now()
		s.nodes[1].cfg.Alive = func(n ids.Node) bool { return n < 5 }
		if s.readAll(1); time.Since(began) > 0 {
			t.Errorf("reads waited %v for nodes that are known to be dead", time.Since(began))
		}
		set(s.cluster, s.dead, 4, true)
		if _, err := s.nodes[1].Get(t.Context(), s.refs[0].name); !errs.Has(err, errs.Unavailable) {
			t.Errorf("with three nodes down: %v", err)
		}
		s.remove(4, 5, 6)
		s.converge()
		_, err := s.nodes[1].Get(t.Context(), s.refs[0].name)
		if lost, _ := s.nodes[1].Repair.LostFor(); lost != 10 || !errs.Has(err, errs.IO) || len(s.stored(s.refs[0].name).pieces) != 3 {
			t.Errorf("with three nodes lost: %d blocks lost, %v", lost, err)
		}
	})
}

// A second node is lost while the first one's shards are rebuilt. Stripes without parity then come first.
func TestStripesLoseNodesDuringRepair(t *testing.T) {
	inBubble(t, 9, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		s.fill(60, 999)
		s.converge()
		s.remove(9)
		s.build(1)
		s.remove(8)
		s.readAll(100)
		n := s.nodes[2]
		n.readVolumes(t.Context())
		n.repairer.walk(t.Context())
		due, _ := n.repairer.list.popDue(time.Now().Add(time.Hour))
		n.repairer.rank(t.Context(), due)
		var left []int
		for w, _ := n.repairer.list.popReady(); w != nil; w, _ = n.repairer.list.popReady() {
			left = append(left, len(s.stored(w.block()).pieces))
			n.repairer.finish(w, false, nil)
		}
		if !slices.Equal(slices.Compact(slices.Clone(left)), []int{4, 5}) {
			t.Errorf("repair takes stripes with %v shards", left)
		}
		s.converge()
		s.expect(0, 6)
	})
}

// M nodes are lost at once while repair moves shards to new nodes.
func TestStripesLoseParityDuringMove(t *testing.T) {
	inBubble(t, 8, func(t *testing.T, s *striped) {
		all := slices.Clone(s.replicas)
		s.replicas = all[:6]
		s.layout(fourTwo, false)
		s.fill(12, 999)
		s.converge()
		s.locked(func() { s.replicas = all })
		s.build(7)
		for _, id := range all {
			s.sweep(id)
		}
		s.remove(1, 7)
		s.readAll(100)
		s.converge()
		s.expect(0, 6)
	})
}

func TestStripesFlippedBit(t *testing.T) {
	for _, finder := range []string{"read", "scrub", "hash"} {
		inBubble(t, 3, func(t *testing.T, s *striped) {
			s.layout(twoOne, false)
			defer s.run()()
			b := data(1, 999)
			name, n, kind := s.write(0, b), s.nodes[1], erasure.Kind{Form: 2}
			time.Sleep(3 * time.Minute)
			good := s.flip(1, name, finder == "hash")
			if finder == "scrub" {
				d := n.cfg.Local.Disks()[0]
				n.Scrubber.verify(t.Context(), d, d.Stats().Segments, 0)
			} else {
				s.readAll(1)
			}
			time.Sleep(time.Minute)
			got, _ := n.store.Get(kind.Name(name), nil)
			if finder != "hash" && !bytes.Equal(got, good) || finder == "scrub" && n.Scrubber.damage.mended.Load() != 1 {
				t.Errorf("the %s has not replaced the shard", finder)
			}
		})
	}
}

// Conversion waits for a full disk, and then needs much less free space than the shards take.
func TestStripesFullDisk(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.fill(60, 30_000)
		leave := func(id ids.Node, free int64) {
			s.mems[id].SetSize(1 << 30)
			s.mems[id].SetSize(uint64(1<<30 - s.nodes[id].reader.local.convertSpace() + free))
		}
		leave(1, 200_000)
		leave(2, 200_000)
		leave(3, -convertReserve)
		s.layout(twoOne, false)
		defer s.run()()
		time.Sleep(time.Minute)
		s.expect(3, 0)
		leave(3, 200_000)
		time.Sleep(10 * time.Minute)
		s.expect(0, 3)
	})
}

// With a tenth of the disks free, the holders must spend their space on the same blocks, or no old shard is freed.
func TestStripesChangeLayoutInRounds(t *testing.T) {
	inBubble(t, 5, func(t *testing.T, s *striped) {
		s.layout(twoOne, false)
		s.fill(150, 1000)
		s.converge()
		s.converge()
		s.sizes = map[ids.Node]int64{}
		for _, id := range s.replicas {
			s.sizes[id] = s.used(id) * (110 + int64(id)) / 100
			set(s.cluster, s.delay, id, time.Duration(id)*time.Millisecond)
		}
		s.layout(erasure.Layout{K: 3, M: 1}, false)
		defer s.run()()
		time.Sleep(6 * time.Minute)
		for _, id := range s.replicas {
			if n := s.nodes[id]; !n.Repair.Whole() {
				t.Errorf("%v lacks %d shards, and has %d MiB free", id, n.Repair.Missing(), n.reader.local.convertSpace()>>20)
			}
		}
	})
}

// One disk fails at each operation of a conversion or a repair in turn, while the other nodes continue. Then all lose power.
func TestStripesPowerLoss(t *testing.T) {
	for _, repair := range []bool{false, true} {
		for at, fired := int64(1), true; fired && !t.Failed(); at++ {
			inBubble(t, 3, func(t *testing.T, s *striped) {
				s.fill(3, 30_000)
				s.layout(twoOne, false)
				least := 2
				if repair {
					s.converge()
					for _, id := range s.replicas { // or dropped copies would reappear
						if err := s.nodes[id].store.Put(segment.Name{1}, make([]byte, 64<<10)); err != nil {
							t.Fatal(err)
						}
						s.nodes[id].store.CleanThoroughly(t.Context())
					}
					s.boot(1, disk.NewMem())
					least = 1
				}
				s.faults[1].Set(disk.Fault{At: at, Err: []error{syscall.EIO, syscall.ENOSPC}[at%2]})
				s.converge()
				if fired = s.faults[1].Fired() != ""; !fired && at < 3 {
					t.Fatal("the fault never happened")
				}
				synctest.Wait()
				for _, id := range s.replicas {
					s.boot(id, s.mems[id].Crash(uint64(at)))
				}
				for name := range s.content {
					if h := s.stored(name); h.strength() < least {
						t.Fatalf("operation %d leaves %v", at, h.pieces)
					}
				}
				s.readAll(1)
				s.converge()
				s.expect(0, 3)
			})
		}
	}
}

func TestConversionYieldsToPrograms(t *testing.T) {
	made := map[string]uint64{}
	for _, activity := range []string{"none", "metadata", "put"} {
		inBubble(t, 6, func(t *testing.T, s *striped) {
			s.fill(60, 999)
			s.layout(fourTwo, false)
			n := s.nodes[1]
			n.readVolumes(t.Context())
			n.Converter.busy()
			time.Sleep(time.Minute)
			n.Converter.age(0)
			switch activity { // just before the round of conversion begins
			case "metadata":
				n.cfg.Changes = func() uint64 { return 1 }
			case "put":
				s.fill(10, 999)
			}
			for _, id := range s.replicas {
				set(s.cluster, s.delay, id, 20*time.Millisecond)
			}
			found, _ := n.Converter.scan(t.Context(), s.placement())
			n.Converter.convertSome(t.Context(), s.placement(), found.todo, time.Now().Add(time.Second))
			if made[activity] = n.Converter.convertedBytes.Load(); made[activity] == 0 || activity != "none" && made[activity] > made["none"]/3 {
				t.Errorf("converted bytes by activity: %v", made)
			}
		})
	}
}

// Nodes learn of new layouts and placements arbitrarily late, and act between the questions of each other's
// collections. No block ever tolerates fewer than the two losses that all these layouts promise.
func TestStripesKeepRedundancy(t *testing.T) {
	seeds := uint64(1)
	if testenv.Runs(testenv.Torture) {
		seeds = 200
	} else if testenv.Runs(testenv.Full) {
		seeds = 4
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, 7, func(t *testing.T, s *striped) { keepRedundancy(t, s, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func keepRedundancy(t *testing.T, s *striped, rng *rand.Rand) {
	for i := range 8 { // four blocks are in both volumes
		s.write(0, data(i, 100))
		s.write(1, data(i+4, 100))
	}
	tables := []*placement.Map{s.placement()}
	var knows [8]int
	sweeping := map[ids.Node]bool{}
	step := func() {
		id := s.replicas[rng.IntN(7)]
		if rng.IntN(2) == 0 {
			knows[id] += rng.IntN(len(tables) - knows[id])
		}
		if sweeping[id] || rng.IntN(2) == 0 {
			s.build(id)
		} else {
			sweeping[id] = true
			s.sweep(id)
			delete(sweeping, id)
		}
		for name := range s.content {
			if h := s.stored(name); h.strength() < 3 {
				t.Fatalf("a step of %v leaves %v", id, h.pieces)
			}
		}
	}
	for _, id := range s.replicas {
		n := s.nodes[id]
		n.cfg.Placement = func() *placement.Map { return tables[knows[id]] }
		n.cfg.Holders = func() []ids.Node { return s.replicas }
		n.cfg.RPC = asking{n.cfg.RPC, func() {
			if len(sweeping) < 3 && rng.IntN(5) == 0 {
				step()
			}
		}}
	}
	for range 8 {
		next := placement.Table{Copies: 3}
		for v := range ids.Volume(2) {
			l := []erasure.Layout{{}, {}, fourTwo, {K: 3, M: 2}, {K: 2, M: 2}}[rng.IntN(5)]
			next.Volumes = append(next.Volumes, placement.Volume{ID: v, Copies: 3, EC: l, Compressed: rng.IntN(4) == 0})
		}
		for _, i := range rng.Perm(7)[:5+rng.IntN(3)] {
			next.Nodes = append(next.Nodes, placement.Node{ID: s.replicas[i], Weight: uint32(10 + rng.IntN(90)), Away: rng.IntN(8) == 0})
		}
		tables = append(tables, placement.NewMap(next))
		dead := ids.Node(rng.IntN(20))
		set(s.cluster, s.dead, dead, true)
		for range 40 {
			step()
		}
		set(s.cluster, s.dead, dead, false)
	}
	s.volumes = []placement.Volume{{Copies: 3, EC: fourTwo}, {ID: 1, Copies: 3, EC: fourTwo}}
	tables, knows = []*placement.Map{s.placement()}, [8]int{}
	s.converge()
	s.converge()
	s.expect(0, 6)
}

func FuzzParsePieces(f *testing.F) {
	f.Add([]byte{1, 0, 0, 0, 9, 2, 0, 0, 4, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		if all, _, err := parsePieces(1, b, 1); err == nil && all[0].strength() > len(all[0].pieces) {
			t.Fatal(all)
		}
	})
}

func TestOfflineCombinesShards(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, false)
		name := s.write(0, data(1, 999))
		s.converge()
		var o Offline
		o.Add(s.nodes[3].cfg)
		if _, _, err := o.Borrow(t.Context(), name, true); !errs.Has(err, errs.NotFound) {
			t.Errorf("from one store: %v", err)
		}
		o.Add(s.nodes[1].cfg)
		if got, _, err := o.Borrow(t.Context(), name, true); err != nil || !bytes.Equal(got, s.content[name]) {
			t.Errorf("from two stores: %v", err)
		}
	})
}

// A stripe replaces the copy under a write lease, but not one that lost changes need.
func TestStripesAndKeptBlocks(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, s *striped) {
		s.layout(twoOne, false)
		leased, lost, n := s.write(0, data(1, 999)), s.write(0, data(2, 999)), s.nodes[1]
		n.Ledger.Keep([]ids.BlockName{lost})
		n.cfg.Kept = func(yield func(ids.BlockName) bool) error {
			_ = yield(leased) && yield(lost)
			return nil
		}
		if s.converge(); n.store.Has(leased) || !n.store.Has(lost) {
			t.Errorf("copies: leased %v, lost %v", n.store.Has(leased), n.store.Has(lost))
		}
	})
}

// A stray copy, such as one that reappears after a restart, does not make up for a lost shard.
func TestStripesAreRepairedDespiteOneCopy(t *testing.T) {
	inBubble(t, 6, func(t *testing.T, s *striped) {
		s.layout(fourTwo, false)
		name := s.write(0, data(1, 999))
		s.converge()
		stripe := s.placement().Stripe(0, name)
		if err := s.nodes[stripe.Holders[0]].store.Put(name, s.content[name]); err != nil {
			t.Fatal(err)
		}
		set(s.cluster, s.dead, stripe.Holders[4], true) // so conversion waits
		n := s.nodes[stripe.Holders[5]]
		shard := stripe.Kind(n.id).Name(name)
		n.store.Forget(shard)
		n.Inventory.runOnce(t.Context(), false)
		if s.build(n.id); !n.store.Has(shard) {
			t.Errorf("the shard was not rebuilt; whole: %v, behind: %v", n.Repair.Whole(), n.Repair.Behind())
		}
	})
}

// onTwoDisks returns a client that has the same piece in /data/blocks and on an extra disk, as after a failed disk returns.
func onTwoDisks(t *testing.T, mem *disk.Mem, name segment.Name, piece []byte) *Store {
	open := func(dir string) *segment.Store {
		store, err := segment.Open(segment.Config{Dir: dir, FS: mem, Reserve: -1})
		if err == nil {
			err = store.Put(name, piece)
		}
		if err != nil {
			t.Fatal(err)
		}
		return store
	}
	if err := open("/extra/unum/blocks").Close(); err != nil {
		t.Fatal(err)
	}
	local, err := disks.Open(open("/data/blocks"),
		disks.Config{Dir: "/data", Add: []string{"/extra"}, Owner: disks.Owner{Cluster: "c", Node: 1}, Rescue: true, FS: mem})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { local.Close() })
	c := New(Config{})
	c.cfg.Local = local
	return c
}

func TestDamagedShardLeavesItsDuplicate(t *testing.T) {
	mem, name, kind := disk.NewMem(), ids.BlockName{2}, erasure.Kind{Form: 2, Row: 1}
	shard := erasure.NewPayload(kind.Form, data(1, 999)).Shard(name, kind.Row)
	c := onTwoDisks(t, mem, kind.Name(name), shard)
	files, _ := mem.List("/data/blocks")
	for _, file := range files {
		if f, err := disk.OpenReadWrite(mem, "/data/blocks/"+file); err == nil {
			b := make([]byte, 64<<10)
			f.ReadAt(b, 0)
			if at := bytes.Index(b, shard); at >= 0 {
				f.WriteAt([]byte{^shard[100]}, int64(at)+100)
			}
			f.Close()
		}
	}
	got, _ := c.reader.local.readShard(name, kind)
	if st := c.cfg.Local.Stats(); !bytes.Equal(got, shard) || st.Blocks != 1 || st.Damaged != 1 {
		t.Errorf("read %d bytes; %d shards are left, and %d counted as damaged", len(got), st.Blocks, st.Damaged)
	}
}
