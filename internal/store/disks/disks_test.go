package disks

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

// machine has the file systems /data, /a and /b in memory, and is the Repairer of its Set.
type machine struct {
	*disk.Failing
	t       *testing.T
	cfg     Config
	set     *Set
	stop    func()
	devices map[string]uint64
	free    sync.Map // file system to bytes

	unattended bool // the Set's background work does not run

	rechecks, asked atomic.Int32
	whole, readOnly atomic.Bool
	unmarkInProbe   atomic.Bool // the marker of /a disappears after a probe has read it
}

func (m *machine) Recheck() error { m.rechecks.Add(1); return nil }
func (m *machine) Whole() bool    { m.asked.Add(1); return m.whole.Load() }

func top(path string) string { return "/" + strings.Split(filepath.Clean(path), "/")[1] }

func (m *machine) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	free, _ := m.free.LoadOrStore(top(path), 100<<30)
	return vfs.DiskUsage{TotalBytes: 1 << 40, AvailBytes: uint64(free.(int))}, nil
}

func (m *machine) OpenReadWrite(path string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (disk.File, error) {
	if top(path) == "/a" && m.readOnly.Load() {
		return nil, syscall.EROFS
	}
	if filepath.Dir(path) == "/a/unum" && m.unmarkInProbe.Swap(false) {
		if err := m.Remove("/a/unum/disk.json"); err != nil {
			return nil, err
		}
	}
	return m.Failing.OpenReadWrite(path, c, opts...)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newMachine(t *testing.T, add ...string) *machine {
	m := &machine{Failing: disk.NewFailing(disk.NewMem(), disk.Fault{}), t: t, stop: func() {}, devices: map[string]uint64{"/data": 1, "/a": 2, "/b": 3}}
	m.cfg = Config{Dir: "/data", Owner: Owner{"c", 1}, Add: add, Reserve: 96 << 20, FS: m, Log: slog.New(slog.DiscardHandler),
		probeEvery: 5 * time.Millisecond, device: func(p string) (uint64, error) { return m.devices[top(p)], nil }}
	t.Cleanup(func() { m.stop() })
	return m
}

// restart opens and runs the Set, after stopping the last one.
func (m *machine) restart() error {
	m.stop()
	primary, err := segment.Open(segment.Config{Dir: "/data/blocks", FS: m})
	must(m.t, err)
	s, err := Open(primary, m.cfg)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	if !m.unattended {
		wg.Go(func() { _ = s.Run(ctx, m) })
	}
	m.set, m.stop = s, sync.OnceFunc(func() { cancel(); wg.Wait(); must(m.t, s.Close()) })
	return nil
}

// fault applies f to /a alone.
func (m *machine) fault(f disk.Fault) {
	f.At, f.Spare = 1, func(_ disk.Kind, p string) bool { return top(p) != "/a" }
	m.Set(f)
}

func (m *machine) exists(path string) bool {
	is, err := disk.Exists(m, path)
	must(m.t, err)
	return is
}

func (m *machine) awaitProblem(text string) {
	m.t.Helper()
	testenv.Await(m.t, text, func() bool { return strings.Contains(fmt.Sprint(m.set.Problems()), text) })
}

func (m *machine) on(path string) int {
	return m.set.members[slices.IndexFunc(m.set.members, func(d *member) bool { return d.path == path })].store.Stats().Blocks
}

const blocks = 200

func block(i int) (segment.Name, []byte) {
	data := bytes.Repeat(fmt.Append(nil, i, " "), 2000)
	return sha256.Sum256(data), data
}

func (m *machine) fill() {
	m.t.Helper()
	for i := range blocks {
		must(m.t, m.set.PutPacked(block(i)))
	}
}

// expect checks that all ways of asking agree on which blocks there are.
func (m *machine) expect(want int) {
	m.t.Helper()
	s, got := m.set, 0
	for i := range blocks {
		name, data := block(i)
		read, err := s.Get(name, nil)
		has := err == nil
		if has != bytes.Equal(read, data) || has != s.Has(name) || has != s.Claim(name) || has != (s.Size(name) > 0) {
			m.t.Fatalf("the answers about block %d differ; Get: %v", i, err)
		}
		if has {
			got++
		}
	}
	if got != want {
		m.t.Fatalf("%d blocks, want %d", got, want)
	}
}

func filled(t *testing.T, add ...string) *machine {
	m := newMachine(t, add...)
	must(t, m.restart())
	m.fill()
	return m
}

func TestSingleDiskStoresNothingMore(t *testing.T) {
	m := filled(t)
	m.expect(blocks)
	if names, _ := m.List("/data"); !slices.Equal(names, []string{"blocks"}) {
		t.Errorf("the data directory has %v", names)
	}
}

func TestSpreadsByFreeSpace(t *testing.T) {
	m := newMachine(t, "/a", "/b")
	m.free.Store("/data", 1<<30) // within its headroom
	m.free.Store("/b", 500<<30)
	must(t, m.restart())
	m.fill()
	if a := m.on("/a"); m.on("/data") != 0 || a < 5 || a > 70 {
		t.Errorf("%d, %d and %d blocks, want 0, about 33 and the rest", m.on("/data"), a, m.on("/b"))
	}
	if free, _ := m.set.Free(); free < 600<<30 {
		t.Errorf("%d bytes are free", free)
	}
	m.free.Store("/data", 90<<20)
	if free, _ := m.set.Free(); free > m.cfg.Reserve || m.set.Extra().Free != 0 {
		t.Errorf("%d bytes are free without space for metadata", free)
	}
}

func TestExtraOnly(t *testing.T) {
	m := filled(t, "/a")
	m.cfg.ExtraOnly = true
	must(t, m.restart())
	testenv.Await(t, "the blocks have moved", func() bool { m.expect(blocks); return m.on("/data") == 0 })
	must(t, m.set.Put(block(blocks)))
	if free, _ := m.set.Free(); m.on("/a") != blocks+1 || free > 100<<30 {
		t.Errorf("%d blocks are on the extra disk, and %d bytes free", m.on("/a"), free)
	}
	m.free.Store("/a", 1<<20)
	var err error
	for i := byte(0); i < 5 && err == nil; i++ { // beyond what the segment has allocated
		err = m.set.Put(segment.Name{i}, make([]byte, segment.MaxData))
	}
	if !errs.Has(err, errs.NoSpace) || m.on("/data") > 0 {
		t.Errorf("with the extra disk full: %v, and %d blocks on the primary one", err, m.on("/data"))
	}

	m.readOnly.Store(true)
	m.awaitProblem("/a true")
	m.fill()
	if free, _ := m.set.Free(); m.on("/data") != blocks || free < 99<<30 {
		t.Errorf("without an extra disk, %d blocks are on the primary one, and %d bytes free", m.on("/data"), free)
	}
}

// A block that was claimed on one disk survives the sweep on the disk that takes it over.
func TestHandOverKeepsClaims(t *testing.T) {
	m := newMachine(t, "/a")
	must(t, m.restart())
	s := m.set
	name, data := block(0)
	for _, d := range s.members {
		must(t, d.store.Put(name, data))
	}
	w := s.Sweep()
	s.Claim(name)
	must(t, s.handOver(s.members[0], []segment.Name{name}, s.members[1:]))
	if n, _, err := w.DropNames([]segment.Name{name}); n != 0 || err != nil || m.on("/data") != 0 {
		t.Errorf("%d dropped: %v", n, err)
	}
	m.expect(1)
}

func TestFullDiskStaysIn(t *testing.T) {
	m := newMachine(t, "/a")
	must(t, m.restart())
	m.fault(disk.Fault{Kinds: disk.OpCreate, Err: syscall.ENOSPC})
	m.fill()
	m.expect(blocks)
	if p := m.set.Problems(); p != nil {
		t.Error(p)
	}
}

func TestFailureCostsOneDisk(t *testing.T) {
	for cause, fail := range map[string]func(*machine){
		"input/output":      func(m *machine) { m.fault(disk.Fault{Kinds: disk.OpRead, Err: syscall.EIO}) },
		"read-only":         func(m *machine) { m.readOnly.Store(true) },
		"marker is gone":    func(m *machine) { m.unmarkInProbe.Store(true) },
		"no longer mounted": func(m *machine) { must(m.t, m.Remove("/a/unum/disk.json")) },
	} {
		t.Run(cause, func(t *testing.T) {
			m := filled(t, "/a", "/b")
			lost := m.on("/a")
			testenv.Await(t, "repair is told of three new stores", func() bool { return m.rechecks.Load() == 3 })
			fail(m)
			m.awaitProblem(cause)
			m.expect(blocks - lost)
			testenv.Await(t, "repair is told", func() bool { return m.rechecks.Load() == 4 })
			m.fill()
			m.expect(blocks)
		})
	}
}

// An idle disk is written to every ten minutes, which is when a fault that only writes reveal is noticed.
func TestIdleDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "/a")
		m.cfg.probeEvery = probeEvery
		must(t, m.restart())
		m.fill()
		m.fault(disk.Fault{Kinds: disk.OpSync})
		time.Sleep(time.Hour + time.Second)
		if n := m.Count(); n != 6 {
			t.Errorf("%d syncs in an idle hour", n)
		}
		m.fault(disk.Fault{Kinds: disk.OpSync, Err: syscall.EIO})
		time.Sleep(10 * time.Minute)
		if p := m.set.Problems(); len(p) != 1 || !p[0].Failed {
			t.Errorf("problems: %v", p)
		}
		m.stop()
	})
}

func TestHangingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "/a")
		m.cfg.probeEvery = time.Hour
		must(t, m.restart())
		hang := make(chan struct{})
		defer close(hang)
		m.fault(disk.Fault{Kinds: disk.OpSync, Do: func() { <-hang }})
		m.fill()
		m.expect(blocks)
		m.awaitProblem("/a true false it did not respond")
		m.stop()

		m = filled(t, "/a")
		m.stop()
		m.cfg.probeEvery = time.Hour
		m.fault(disk.Fault{Kinds: disk.OpRead, Do: func() { <-hang }})
		must(t, m.restart())
		m.awaitProblem("/a true false it did not respond")
	})
}

func TestMissingDiskReturns(t *testing.T) {
	m := filled(t, "/a", "/b")
	lost := m.on("/a")
	m.cfg.Add, m.devices["/a"] = nil, 0 // the manifest remembers both
	must(t, m.restart())
	m.awaitProblem("/a true false no separate file system")
	m.expect(blocks - lost)
	m.fill()
	m.devices["/a"] = 2
	must(t, m.restart())
	testenv.Await(t, "the second copies are dropped", func() bool { return m.set.Stats().Blocks == blocks })
	m.expect(blocks)
}

// While a disk loads, its blocks are unknown and not absent, the others serve, and the node's size stays.
func TestSlowDiskLoadsInBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "/a")
		m.cfg.probeEvery = probeEvery
		must(t, m.restart())
		m.fill()
		onA := m.on("/a")
		m.stop()
		release := make(chan struct{})
		m.Set(disk.Fault{Kinds: disk.OpRead, At: 1, Do: func() { <-release },
			Spare: func(_ disk.Kind, p string) bool { return top(p) != "/a" || filepath.Ext(p) != ".seg" }})
		must(t, m.restart())
		time.Sleep(2 * hangAfter)
		m.awaitProblem("/a false true reading the block index")
		unknown := 0
		for i := range blocks {
			name, _ := block(i)
			_, lookup := m.set.Lookup(name)
			if _, err := m.set.Get(name, nil); errs.Has(err, errs.Unavailable) && errs.Has(lookup, errs.Unavailable) {
				unknown++
			} else {
				must(t, errors.Join(err, lookup))
			}
		}
		if _, err := m.set.Names(segment.Name{}, 1); unknown != onA || err == nil || m.set.Ready() == nil || m.set.Stats().Disk < 900<<30 {
			t.Errorf("%d of %d blocks are unknown; Names: %v; %+v", unknown, onA, err, m.set.Stats())
		}
		must(t, m.set.Put(block(blocks)))
		m.free.Store("/data", 1<<30) // within its headroom
		if err := m.set.Put(block(blocks + 1)); !errs.Has(err, errs.Unavailable) {
			t.Errorf("a put that only the loading disk has space for: %v", err)
		}
		close(release)
		must(t, m.set.Await(t.Context()))
		m.expect(blocks)
		m.awaitProblem("[]")
		m.stop()
	})
}

// Repair hears of a disk that is new, has failed or has returned, and not of an ordinary restart.
func TestRecheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "/a")
		for _, c := range []struct {
			device uint64
			want   int32
		}{{2, 2}, {2, 0}, {0, 1}, {2, 1}, {2, 0}} {
			m.devices["/a"] = c.device
			must(t, m.restart())
			synctest.Wait()
			if got := m.rechecks.Swap(0); got != c.want {
				t.Errorf("%+v: %d", c, got)
			}
		}
		m.stop()
	})
}

func TestReplacementSurvivesRestart(t *testing.T) {
	m := newMachine(t, "/a")
	must(t, m.restart())
	name, data := block(1)
	must(t, m.set.primary.Put(name, []byte("wrong")))
	m.free.Store("/data", 1<<30) // within its headroom, so new blocks go to /a
	must(t, m.set.Replace(name, data))
	must(t, m.restart())
	if got, err := m.set.Get(name, nil); !bytes.Equal(got, data) {
		t.Errorf("read %q: %v", got, err)
	}
}

func TestScrubAndSweepCoverAllDisks(t *testing.T) {
	m, seen := filled(t, "/a", "/b"), 0
	for _, d := range m.set.Disks() {
		_, err := d.Verify(t.Context(), d.Next(0), segment.Verifier{Is: func(segment.Name, []byte) bool { seen++; return true }, Pace: func(int64, error) error { return nil }})
		must(t, err)
	}
	if seen != blocks {
		t.Errorf("%d blocks scrubbed", seen)
	}
	w := m.set.Sweep()
	for i := range 30 {
		must(t, m.set.Put(block(i)))
	}
	names, err := m.set.Names(segment.Name{}, blocks)
	must(t, err)
	_, _, err = w.DropNames(names)
	must(t, err)
	m.expect(30)
}

func TestNamesAndDropsCoverAllDisks(t *testing.T) {
	m := newMachine(t, "/a", "/b")
	m.unattended = true // or the second copy of the shard could be dropped as a duplicate
	must(t, m.restart())
	must(t, m.set.Await(t.Context()))
	m.fill()
	kind := erasure.Kind{Form: 4, Row: 2}
	shard := kind.Name([32]byte{7})
	for _, d := range m.set.members[1:] {
		must(t, d.store.Put(shard, []byte("on two disks")))
	}
	if got := m.set.Kinds(); !slices.Equal(got, []erasure.Kind{kind}) {
		t.Errorf("kinds %v", got)
	}
	var all []segment.Name
	for from := (segment.Name{}); ; {
		names, err := m.set.Names(from, 7)
		must(t, err)
		if all = append(all, names...); len(names) < 7 {
			break
		}
		from, _ = segment.After(names[6])
	}
	if len(all) != blocks+1 || !slices.IsSortedFunc(all, segment.Compare) {
		t.Fatalf("%d names, or not in order", len(all))
	}
	w := m.set.Sweep()
	must(t, m.set.Put(block(3)))
	if n, _, err := w.DropNames(all); n != blocks+1 || err != nil {
		t.Errorf("%d dropped: %v", n, err)
	}
	must(t, m.set.Put(block(4)))
	w.End()
	m.expect(2)
	if has, err := m.set.Lookup(shard); has || err != nil {
		t.Errorf("the dropped shard: %v, %v", has, err)
	}
}

func TestRefusals(t *testing.T) {
	file := func(name string, v any) func(*machine) {
		return func(m *machine) {
			must(t, m.MkdirAll("/b/unum", 0o700))
			must(t, writeJSON(m, "/b/unum/"+name, v))
		}
	}
	path := func(p string) func(*machine) { return func(m *machine) { m.cfg.Add[1] = p } }
	for cause, change := range map[string]func(*machine){
		"not an absolute":           path("b"),
		"given twice":               path("/a"),
		"/a/x are nested":           path("/a/x"),
		"/data are nested":          path("/data/x"),
		"no separate file system":   path("/c"),
		"same file system as /a":    func(m *machine) { m.devices["/b"] = 2 },
		"same file system as /data": func(m *machine) { m.devices["/b"] = 1 },
		"node n2":                   file(fileMarker, Owner{"c", 2}),
		"another cluster":           file(fileMarker, Owner{"d", 1}),
		"cannot unmarshal":          file(fileMarker, 7),
		"other files":               file("node.json", 7),
	} {
		m := newMachine(t, "/a", "/b")
		change(m)
		if err := m.restart(); err == nil || !strings.Contains(err.Error(), cause) || m.exists("/a/unum") {
			t.Errorf("want %q and no change, got %v", cause, err)
		}
	}
}

func TestSuccessorKeepsDisksAndWipesItsOwn(t *testing.T) {
	m := filled(t, "/a", "/b")
	m.cfg.Owner.Node = 5
	must(t, m.restart())
	m.expect(blocks)
	m.stop()
	must(t, writeJSON(m, "/b/unum/disk.json", Owner{"c", 9}))
	must(t, Wipe(m, "/data", m.cfg.Log))
	if m.exists("/a/unum") || m.exists("/data/disks.json") || !m.exists("/b/unum/blocks") {
		t.Error("Wipe must erase this node's disks and no other")
	}
}

func TestRetireWaitsForSpace(t *testing.T) {
	m := filled(t, "/a")
	stored := m.set.Stats().Bytes
	m.cfg.Retire = []string{"/a"}
	m.free.Store("/data", 150<<20)
	must(t, m.restart())
	m.awaitProblem("other disks are full")
	m.expect(blocks)
	m.free.Store("/data", 10<<30)
	m.awaitProblem("[]")
	must(t, m.restart())
	m.expect(blocks)
	m.awaitProblem("no such disk")
	if m.exists("/a/unum/blocks") || m.set.Stats().Bytes != stored {
		t.Errorf("the disk was not erased, or %d bytes became %d", stored, m.set.Stats().Bytes)
	}
}

// The power fails at each operation of a retirement. No block is lost, and the retirement resumes.
func TestRetirePowerLoss(t *testing.T) {
	const few = 2
	for at, fired := int64(1), true; fired && !t.Failed(); at++ {
		seeds := []uint64{0} // drops everything that is not synced
		if testenv.Runs(testenv.Torture) {
			seeds = append(seeds, uint64(at), uint64(at)+1000)
		}
		for _, seed := range seeds {
			synctest.Test(t, func(t *testing.T) {
				m, mem := newMachine(t, "/a"), disk.NewMem()
				must(t, errors.Join(mem.MkdirAll("/data", 0o700), mem.MkdirAll("/a", 0o700), disk.SyncDir(mem, "/")))
				m.Failing, m.cfg.probeEvery = disk.NewFailing(mem, disk.Fault{}), time.Hour
				m.free.Store("/data", 1<<30) // within its headroom, so all blocks go to /a
				must(t, m.restart())
				for i := range few {
					must(t, m.set.Put(block(i)))
				}
				m.stop()
				var crashed *disk.Mem
				m.cfg.Retire = []string{"/a"}
				m.Set(disk.Fault{At: at, Do: func() { crashed = mem.Crash(seed) }})
				must(t, m.restart())
				synctest.Wait()
				m.stop()
				if fired = crashed != nil; !fired {
					if at < 10 {
						t.Fatalf("retiring took only %d operations", at)
					}
					crashed = mem.Crash(seed)
				}
				m.Failing = disk.NewFailing(crashed, disk.Fault{})
				must(t, m.restart())
				synctest.Wait()
				m.expect(few)
				if known, err := readManifest(m, "/data"); err != nil || len(known) > 0 || m.on("/data") != few {
					t.Errorf("operation %d: the manifest has %v (%v); problems: %v", at, known, err, m.set.Problems())
				}
			})
		}
	}
}

func TestRetireFailedDiskWaitsForRepair(t *testing.T) {
	m := filled(t, "/a")
	m.cfg.Retire, m.devices["/a"] = []string{"/a"}, 0
	must(t, m.restart())
	testenv.Await(t, "repair is asked twice", func() bool { return m.asked.Load() > 1 })
	m.awaitProblem("/a true")
	m.whole.Store(true)
	m.awaitProblem("[]")
	if !m.exists("/a/unum/blocks") {
		t.Error("the failed disk was erased")
	}
}
