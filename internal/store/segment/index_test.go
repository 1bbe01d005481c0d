package segment

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/store/erasure"
)

// journal keeps a store's log.
type journal struct {
	mu   sync.Mutex
	text strings.Builder
}

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(b)
}

func (j *journal) has(text string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Contains(j.text.String(), text)
}

// logged gives cfg a journal.
func logged(cfg *Config) *journal {
	j := &journal{}
	cfg.Log = slog.New(slog.NewTextHandler(j, nil))
	return j
}

// noWarnings fails the test for each warning, such as that of a needless rebuild.
type noWarnings struct{ t *testing.T }

func (w noWarnings) Write(b []byte) (int, error) {
	w.t.Errorf("%s", b)
	return len(b), nil
}

// large configures a store that has a database from its third segment on, and builds it in runs of 16 blocks.
func large(t *testing.T, d disk.FS) Config {
	return Config{Dir: "/s", SegmentSize: minSegment, MaxOpen: 2, FS: d, IndexCache: 16 * savedEntry, checkpointBytes: 2 * minSegment, checkpointEntries: 16,
		Log: slog.New(slog.NewTextHandler(noWarnings{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))}
}

// consistent checks that the usage and the totals agree with the index, and returns the number of blocks.
func consistent(t *testing.T, s *Store, what string) int {
	t.Helper()
	live, want := map[uint32]int64{}, Stats{}
	for from := (Name{}); ; {
		places, err := s.entries(from, 7)
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		for _, p := range places {
			if Compare(p.name, from) < 0 {
				t.Fatalf("%s: %s is out of order", what, short(p.name))
			}
			from, _ = After(p.name)
			live[p.at.segment] += p.at.span()
			want.Blocks, want.Bytes, want.Live = want.Blocks+1, want.Bytes+int64(p.at.len.bytes()), want.Live+p.at.span()
		}
		if len(places) < 7 {
			break
		}
	}
	st := s.Stats()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for u := range s.usage.from(0) {
		if want.Files, want.Disk = want.Files+1, want.Disk+int64(u.size); int64(u.live) != live[u.num] {
			t.Fatalf("%s: %d bytes live in segment %d, counted %d", what, live[u.num], u.num, u.live)
		}
	}
	if got := (Stats{Blocks: st.Blocks, Bytes: st.Bytes, Live: st.Live, Files: st.Files, Disk: st.Disk}); got != want {
		t.Fatalf("%s: the totals are %+v, want %+v", what, got, want)
	}
	return want.Blocks
}

const blockSize = 15_000 // four to a segment

// intact opens a store, and checks that it has the wanted blocks and can read all that it names.
func intact(t *testing.T, cfg Config, want []Block, what string) {
	t.Helper()
	s, err := Open(cfg)
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
	defer s.Close()
	for _, b := range want {
		if got, err := s.Get(b.Name, nil); err != nil || !bytes.Equal(got, b.Data) {
			t.Fatalf("%s: block %s: %v", what, short(b.Name), err)
		}
	}
	names, _ := s.Names(Name{}, 1000)
	for _, name := range names {
		if _, err := s.Get(name, nil); err != nil {
			t.Fatalf("%s: the index names a block that is not there: %v", what, err)
		}
	}
	consistent(t, s, what)
	files, _ := cfg.FS.List(cfg.Dir)
	if files = slices.DeleteFunc(files, func(n string) bool { return filepath.Ext(n) != ".seg" }); len(files) != s.Stats().Files {
		t.Fatalf("%s: %d segments are known of %v", what, s.Stats().Files, files)
	}
	if d := s.Damage(); len(d) > 0 {
		t.Fatalf("%s: %v", what, d)
	}
	put(t, s, block(1000, 77))
}

// released returns a store without a database, as releases wrote them. It has two records of its first block.
func released(t *testing.T, n int) (*disk.Mem, []Block) {
	m := disk.NewMem()
	s := open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: m})
	put(t, s, Block{block(0, 0).Name, []byte("an earlier record")})
	all := []Block{block(0, blockSize)}
	for i := 1; i < n; i++ {
		all = append(all, block(i, blockSize))
	}
	put(t, s, all[1:n-5]...)
	s.Forget(all[0].Name)
	put(t, s, all...)
	s.Close()
	return m, all
}

// life converts a store, and then puts, drops and cleans. needed holds what must survive at each moment.
func life(cfg Config, needed *sync.Map) (err error) {
	for round := range 2 {
		s, oerr := Open(cfg)
		if err = errors.Join(err, oerr); oerr != nil {
			continue
		}
		for i := range 10 {
			b := block(100+10*round+i, blockSize)
			if perr := s.Put(b.Name, b.Data); perr == nil {
				needed.Store(b.Name, b)
			} else {
				err = errors.Join(err, perr)
			}
		}
		var dead []Name
		for i := range 12 {
			if b := block(1+12*round+i, 0); i != 9 {
				needed.Delete(b.Name)
				dead = append(dead, b.Name)
			}
		}
		_, _, derr := s.Sweep().DropNames(dead)
		_, cerr := s.CleanThoroughly(context.Background())
		err = errors.Join(err, derr, cerr, s.Close())
	}
	return err
}

func neededOf(all []Block) (needed *sync.Map, list func() []Block) {
	needed = &sync.Map{}
	for _, b := range all {
		needed.Store(b.Name, b)
	}
	return needed, func() (out []Block) {
		for _, b := range needed.Range {
			out = append(out, b.(Block))
		}
		return out
	}
}

// The power fails, or the process is killed, before each change while the index is built and checkpointed. Nothing is
// lost, and an index that was valid stays so.
func TestIndexSurvivesCrashes(t *testing.T) {
	m, all := released(t, 40)
	needed, list := neededOf(all)
	type crash struct {
		what string
		disk *disk.Mem
		want []Block
	}
	var crashes []crash
	k, stride := uint64(0), uint64(testenv.Pick(7, 1, 1))
	if testing.Short() { // under the race detector
		stride *= 3
	}
	first := uint64(testenv.Seed(t)) % stride
	d := disk.NewFailing(m, disk.Fault{Spare: func(kind disk.Kind, path string) bool {
		if k++; k%stride == first {
			want, left := list(), m.Clone()
			if seed := []uint64{0, k, 0}[k/stride%3]; k/stride%3 < 2 {
				left = m.Crash(seed)
			}
			now := list() // a drop may have begun meanwhile
			want = slices.DeleteFunc(want, func(b Block) bool { return !slices.ContainsFunc(now, func(o Block) bool { return o.Name == b.Name }) })
			crashes = append(crashes, crash{fmt.Sprintf("before change %d, %v %s", k, kind, path), left, want})
		}
		return true
	}})
	if err := life(large(t, d), needed); err != nil || k < 300 {
		t.Fatalf("%d changes: %v", k, err)
	}
	for _, c := range crashes {
		cfg := large(t, c.disk)
		j := logged(&cfg)
		intact(t, cfg, c.want, c.what)
		if j.has("level=WARN") || j.has("level=ERROR") {
			t.Fatalf("%s: %s", c.what, &j.text)
		}
		intact(t, large(t, c.disk.Crash(0)), c.want, c.what+", and again")
	}
}

// One change of the index's files fails, or all from one on. The store works as if nothing had happened.
func TestIndexSurvivesFailedWrites(t *testing.T) {
	base, all := released(t, 40)
	stride := int64(testenv.Pick(41, 5, 1))
	if testing.Short() { // under the race detector
		stride *= 3
	}
	for k, fired := 1+int64(testenv.Seed(t)%1000)%stride, true; fired; k += stride {
		for _, fault := range []disk.Fault{{Err: syscall.EIO, Once: true}, {Err: syscall.ENOSPC}} {
			m := base.Clone()
			fault.At, fault.Spare = k, func(kind disk.Kind, path string) bool {
				needsNoSpace := kind == disk.OpRemove || filepath.Base(path) == "LOCK"
				return !strings.HasPrefix(path, "/s/index") && path != "/s/"+stampFile || needsNoSpace && fault.Err == syscall.ENOSPC
			}
			d := disk.NewFailing(m, fault)
			cfg := large(t, d)
			logged(&cfg)
			needed, list := neededOf(all)
			err := life(cfg, needed)
			what := fmt.Sprintf("%v at %d, %s", fault.Err, k, d.Fired())
			if fired = d.Fired() != ""; err != nil && d.Fired() != "remove /s/"+stampFile {
				t.Fatalf("%s: %v", what, err)
			}
			cfg.FS = m.Crash(uint64(k))
			intact(t, cfg, list(), what)
		}
	}
}

// converted returns a closed store with a database.
func converted(t *testing.T, n int) (*disk.Mem, []Block) {
	m, all := released(t, n)
	open(t, large(t, m)).Close()
	return m, all
}

// touched counts the operations on segments and their index files, and fails the test if the directory is listed.
type touched struct {
	*disk.Failing
	t *testing.T
}

func countTouches(t *testing.T, m *disk.Mem) touched {
	return touched{disk.NewFailing(m, disk.Fault{Kinds: disk.OpOpen | disk.OpRead, Spare: func(_ disk.Kind, path string) bool {
		return filepath.Ext(path) != ".seg" && filepath.Ext(path) != ".idx"
	}}), t}
}

func (d touched) List(dir string) ([]string, error) {
	if dir == "/s" {
		d.t.Error("the segments were listed")
	}
	return d.Failing.List(dir)
}

// Opening a store, and cleaning one segment, costs the same in a store of ten times the size.
func TestCostFollowsChanges(t *testing.T) {
	var costs [2][2]int64
	for i, n := range []int{40, 400} {
		m, all := converted(t, n)
		d := countTouches(t, m)
		cfg := large(t, d)
		cfg.IndexCache = 1 << 20
		s := open(t, cfg)
		costs[i][0] = d.Count()
		if st := s.Stats(); st.Blocks != n || len(s.index.recent) > 4 {
			t.Errorf("%d entries are in memory: %+v", len(s.index.recent), st)
		}
		victim := s.at(all[10].Name).segment
		if err := s.evacuate(t.Context(), victim); err != nil || s.Next(victim) == victim {
			t.Fatalf("not removed: %v", err)
		}
		costs[i][1] = d.Count() - costs[i][0]
		wantBlock(t, s, all[10])
	}
	if costs[0] != costs[1] {
		t.Errorf("operations to open and to clean: %v, and %v at ten times the size", costs[0], costs[1])
	}
}

// copyDir replaces the files of a directory by those that it has on another disk.
func copyDir(t *testing.T, from, to *disk.Mem, dir string) {
	t.Helper()
	old, _ := to.List(dir)
	names, err := from.List(dir)
	for _, name := range old {
		if name != "index" {
			err = errors.Join(err, to.Remove(filepath.Join(dir, name)))
		}
	}
	for _, name := range names {
		if name == "index" {
			continue
		}
		in, _ := from.Open(filepath.Join(dir, name))
		out, _ := disk.Create(to, filepath.Join(dir, name))
		_, cerr := io.Copy(out, in)
		err = errors.Join(err, cerr)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// largestTable returns the path of the table that has most names.
func largestTable(m *disk.Mem) (path string) {
	names, _ := m.List("/s/index")
	var most int64
	for _, name := range names {
		if st, _ := m.Stat("/s/index/" + name); filepath.Ext(name) == ".sst" && st.Size() > most && !holdsCheckpoint(m, "/s/index/"+name) {
			path, most = "/s/index/"+name, st.Size()
		}
	}
	return path
}

func holdsCheckpoint(m *disk.Mem, path string) bool {
	f, _ := m.Open(path)
	b, _ := io.ReadAll(f)
	seg, _ := m.Open("/s/0000000000000001.seg")
	header := make([]byte, headerBytes)
	seg.ReadAt(header, 0)
	return bytes.Contains(b, header[16:32]) // the store's ID
}

func TestWrongIndexIsRebuilt(t *testing.T) {
	before, all := converted(t, 40)
	after, later := before.Clone(), slices.Clone(all[20:])
	s := open(t, large(t, after))
	for i := range 3 {
		later = append(later, block(100+i, blockSize))
		put(t, s, block(100+i, blockSize))
	}
	s.Close()
	oneLater, withThree := after.Clone(), slices.Concat(all[:20], later)
	s = open(t, large(t, after))
	drop(s, later, func(int) bool { return true })
	clean(t, s)
	s.Close()
	other, others := converted(t, 30)

	for name, c := range map[string]struct {
		disk   *disk.Mem
		change func(*disk.Mem)
		want   []Block
	}{
		"missing":                  {after, func(m *disk.Mem) { m.RemoveAll("/s/index") }, later},
		"a table is missing":       {before, func(m *disk.Mem) { m.Remove(largestTable(m)) }, all},
		"older than the disk":      {after, func(m *disk.Mem) { copyDir(t, oneLater, m, "/s/index") }, later},
		"newer than the disk":      {after, func(m *disk.Mem) { copyDir(t, before, m, "/s") }, all},
		"newer by one checkpoint":  {oneLater, func(m *disk.Mem) { copyDir(t, before, m, "/s") }, all},
		"of another disk":          {after, func(m *disk.Mem) { copyDir(t, other, m, "/s") }, others},
		"the stamp is damaged":     {oneLater, func(m *disk.Mem) { flipIn(t, m, "/s/"+stampFile, 12) }, withThree},
		"the last segment is gone": {oneLater, func(m *disk.Mem) { m.Remove(s.segmentPath(11)) }, all[1:35]},
	} {
		m := c.disk.Clone()
		c.change(m)
		cfg := large(t, m)
		j := logged(&cfg)
		intact(t, cfg, c.want, name)
		if !j.has("block index unusable") {
			t.Errorf("%s: not noticed", name)
		}
		intact(t, large(t, m), c.want, name+", rebuilt")
	}
}

// Damage that a lookup finds makes blocks unknown, never absent, until the running store has rebuilt its index.
func TestDamagedIndexIsRebuiltWhileRunning(t *testing.T) {
	m, all := converted(t, 200)
	cfg := large(t, m)
	j := logged(&cfg)
	s := open(t, cfg)
	w := s.Sweep()
	flipIn(t, m, largestTable(m), 40)
	var unknown []Name
	for _, b := range all {
		if _, err := s.Get(b.Name, nil); errs.Has(err, errs.Unavailable) {
			s.Claim(b.Name)
			unknown = append(unknown, b.Name)
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if len(unknown) == 0 {
		t.Fatal("the damage was not met")
	}
	testenv.Await(t, "the index is rebuilt", func() bool { return j.has("block index built") && s.Status().Loading == "" })
	if n, _, err := w.DropNames(unknown); n != 0 || err != nil {
		t.Errorf("%d claimed blocks dropped: %v", n, err)
	}
	for _, b := range all {
		wantBlock(t, s, b)
	}
	put(t, s, block(1001, 10))
	s.Close()
	intact(t, large(t, m), append(all, block(1001, 10)), "afterwards")
}

// A store that builds its index says how far it is, answers "unknown", and continues where Close has interrupted it.
func TestBuildIsInterruptible(t *testing.T) {
	m, all := released(t, 200)
	shard := Block{erasure.Kind{Form: 4, Row: 2}.Name(Name{9}), []byte("shard")}
	s := open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: m})
	put(t, s, append([]Block{shard}, block(300, 60_000), block(301, 60_000))...)
	s.Close()
	var opened atomic.Int64
	held, release := make(chan struct{}), make(chan struct{})
	hook := &openHook{FS: m, f: func(path string) {
		if filepath.Ext(path) == ".idx" && opened.Add(1) == 40 {
			close(held)
			<-release
		}
	}}
	s, err := Start(large(t, hook))
	if err != nil {
		t.Fatal(err)
	}
	<-held
	_, lookup := s.Lookup(all[1].Name)
	_, get := s.Get(all[1].Name, nil)
	_, names := s.Names(Name{}, 1)
	for _, err := range []error{lookup, get, names, s.Put(all[1].Name, all[1].Data)} {
		if !errs.Has(err, errs.Unavailable) || !strings.Contains(err.Error(), "step 1 of 3, reading segments, 7") {
			t.Errorf("while building: %v", err)
		}
	}
	closed := make(chan error)
	go func() { closed <- s.Close() }()
	testenv.Await(t, "Close has begun", func() bool { return s.interruption() != nil })
	close(release)
	if err := <-closed; err != nil {
		t.Fatal(err)
	}
	open(t, large(t, hook)).Close()
	if n := opened.Load(); n > 58 {
		t.Errorf("%d index files were read of 52", n)
	}
	intact(t, large(t, m), append(all, shard), "afterwards")
	if kinds := open(t, large(t, m)).Kinds(); !slices.Equal(kinds, []erasure.Kind{{Form: 4, Row: 2}}) {
		t.Errorf("kinds: %v", kinds)
	}
}

type openHook struct {
	disk.FS
	f func(path string)
}

func (d *openHook) Open(path string, opts ...vfs.OpenOption) (disk.File, error) {
	d.f(path)
	return d.FS.Open(path, opts...)
}

// Blocks that a failing disk did not give are not forgotten for ever by a checkpoint: they may be the only copies.
func TestUnreadableBlocksReturn(t *testing.T) {
	m, all := converted(t, 40)
	cfg := large(t, &badSector{FS: m, from: headerSize, to: 30_000})
	logged(&cfg)
	cfg.FS = &readsFailLater{FS: m, bad: cfg.FS}
	s := open(t, cfg)
	cfg.FS.(*readsFailLater).failing.Store(true)
	for _, b := range all {
		s.Get(b.Name, nil)
	}
	clean(t, s)
	if n := s.Stats().Blocks; n > 30 {
		t.Fatalf("%d blocks are left", n)
	}
	s.Close()
	intact(t, large(t, m), all, "when the disk has recovered")
}

type readsFailLater struct {
	disk.FS
	bad     disk.FS
	failing atomic.Bool
}

func (d *readsFailLater) Open(path string, opts ...vfs.OpenOption) (disk.File, error) {
	if d.failing.Load() {
		return d.bad.Open(path, opts...)
	}
	return d.FS.Open(path, opts...)
}

// The scrub finds the blocks of a segment without its index file, and even without the segment.
func TestVerifyWithoutFiles(t *testing.T) {
	m, all := converted(t, 40)
	cfg := large(t, m)
	logged(&cfg)
	s := open(t, cfg)
	if err := errors.Join(m.Remove(s.indexPath(3)), m.Remove(s.indexPath(5)), m.Remove(s.segmentPath(5))); err != nil {
		t.Fatal(err)
	}
	v, lost := verifier(all)
	if r := verifyAll(t, s, v); r.Damaged != 4 || *lost != 4 {
		t.Errorf("%d lost: %+v", *lost, r)
	}
	if _, _, _, recs, ok := s.readIndex(3); !ok || len(recs) != 4 {
		t.Errorf("the index file has %d records", len(recs))
	}
}

// Blocks that vanish without a caller to tell are reported, by this process and by the next, until that is acknowledged.
func TestAltered(t *testing.T) {
	base, all := converted(t, 40)
	s := open(t, large(t, base))
	if !s.Status().Altered || s.Acknowledge(func() error { return io.EOF }) == nil || !s.Status().Altered {
		t.Fatal("a conversion alters the store, and a failed acknowledgement leaves it so")
	}
	s.Acknowledge(func() error { return nil })
	at := s.at(all[10].Name)
	s.Close()
	for name, lose := range map[string]func(*disk.Mem, *Store) error{
		"cleaning": func(m *disk.Mem, s *Store) error {
			flipIn(t, m, s.segmentPath(at.segment), int64(at.off)+recordSize+9)
			return s.evacuate(t.Context(), at.segment)
		},
		"a missing segment": func(m *disk.Mem, s *Store) error {
			return errors.Join(m.Remove(s.segmentPath(at.segment)), s.FindMissing())
		},
		"the scrub meets another missing segment": func(m *disk.Mem, s *Store) error {
			err := errors.Join(m.Remove(s.segmentPath(at.segment)), m.Remove(s.segmentPath(at.segment+2)))
			v, _ := verifier(all)
			_, failed := s.Verify(t.Context(), at.segment+2, v)
			return errors.Join(err, failed)
		},
	} {
		m := base.Clone()
		cfg := large(t, m)
		logged(&cfg)
		s := open(t, cfg)
		if err := s.FindMissing(); err != nil || s.Status().Altered {
			t.Fatalf("altered by a restart: %v", err)
		}
		if err := lose(m, s); err != nil || s.Has(all[10].Name) || !s.Status().Altered {
			t.Errorf("%s: %v, %+v", name, err, s.Status())
		}
		if cfg.FS = m.Crash(0); !open(t, cfg).Status().Altered {
			t.Errorf("%s: forgotten in a crash", name)
		}
	}
}

// A lookup from before a removal does not count while the first checkpoint is written.
func TestFirstCheckpointOutdatesHints(t *testing.T) {
	var stale hint
	var s *Store
	b, checked := block(1, 100), false
	d := disk.NewFailing(disk.NewMem(), disk.Fault{At: 1, Spare: func(_ disk.Kind, path string) bool { return !strings.Contains(path, "part-") }, Do: func() {
		missing, _ := s.claimAll([]Block{b}, []hint{stale})
		checked = len(missing) == 1
	}})
	s = open(t, large(t, d))
	put(t, s, b)
	stale = s.peek(b.Name)
	if err := errors.Join(s.Discard([]Name{b.Name}), s.checkpoint()); err != nil || !checked {
		t.Errorf("a put would count on the removed block: %v", err)
	}
}

// A lack of file descriptors does not cost the index.
func TestShortageIsWaitedOut(t *testing.T) {
	m, all := converted(t, 40)
	synctest.Test(t, func(t *testing.T) {
		d := disk.NewFailing(m, disk.Fault{Kinds: disk.OpOpen, At: 1, Err: syscall.EMFILE, Spare: func(_ disk.Kind, path string) bool { return !strings.HasPrefix(path, "/s/index") }})
		cfg := large(t, d)
		j := logged(&cfg)
		s, err := Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		synctest.Wait()
		if st := s.Status(); !strings.Contains(st.Loading, "too many open files") {
			t.Errorf("%+v", st)
		}
		d.Set(disk.Fault{})
		if err := s.Await(t.Context()); err != nil || j.has("building") {
			t.Errorf("%v: %s", err, &j.text)
		}
		wantBlock(t, s, all[3])
	})
}

// A store opens, and is cleaned, on a disk that has no space for its database.
func TestIndexOnFullDisk(t *testing.T) {
	for name, store := range map[string]func(*testing.T, int) (*disk.Mem, []Block){"released": released, "converted": converted} {
		m, all := store(t, 40)
		m.SetSize(2 << 20)
		cfg := large(t, m)
		cfg.Reserve = -1
		logged(&cfg)
		s := open(t, cfg)
		drop(s, all, func(i int) bool { return i >= 20 })
		if freed := clean(t, s); freed < 15*blockSize {
			t.Errorf("%s: %d bytes freed", name, freed)
		}
		cfg.FS = m.Clone()
		intact(t, cfg, all[20:], name+", killed")

		m.SetSize(1 << 30)
		all = append(all[20:], block(50, 60_000), block(51, 60_000), block(52, 60_000))
		put(t, s, all...)
		s.Close()
		open(t, large(t, countTouches(t, m))).Close()
		intact(t, large(t, m), all, name+", with space again")
	}
}

// Reading a stopped node changes nothing, whether or not the store has been converted.
func TestIndexOnOverlay(t *testing.T) {
	for name, store := range map[string]func(*testing.T, int) (*disk.Mem, []Block){"released": released, "converted": converted} {
		m, all := store(t, 40)
		d := disk.NewFailing(m, disk.Fault{})
		intact(t, large(t, disk.Overlay(d)), all, name)
		if d.Count() != 0 {
			t.Errorf("%s: %d changes", name, d.Count())
		}
	}
}

// Victims are found among many pages as a search of all segments would find them.
func TestVictimsAmongPages(t *testing.T) {
	s := open(t, Config{Dir: "/s", FS: disk.NewMem()})
	const segments, size = 40 * pageSegments, 1 << 20
	want := map[uint32]bool{}
	for num := uint32(1); num <= segments; num++ {
		live := uint32(size * 8 / 10)
		if num%700 == 0 && len(want) < cleanStep {
			live, want[num] = size/100, true
		}
		s.usage.update(num, func(u *usage) { u.size, u.live = size, live })
	}
	s.stats.Segments = segments
	if got, empty, err := s.victims(nil, normal); err != nil || empty || !slices.Equal(got, slices.Sorted(maps.Keys(want))) {
		t.Errorf("victims %v, want %v: %v", got, want, err)
	}
	if n := len(slices.DeleteFunc(slices.Clone(s.usage.pages), func(p *page) bool { return p.summed })); n != 1 {
		t.Errorf("%d pages would be searched again", n)
	}
}

func TestIndexGolden(t *testing.T) {
	c := checkpoint{store: storeID{1, 2, 3}, id: checkpointID{4}, previous: checkpointID{5}, head: 7, length: 4416, blocks: 2, bytes: 10, kinds: []erasure.Kind{{Form: 4, Row: 1}}}
	got := ""
	for _, b := range [][]byte{c.encode(), pageKey(1), encodePage([]usage{{263, 4416, 256, true, false}, {264, 4096, 0, false, true}}),
		nameKey(Name{9}), entry{7, 4160, 5 | packedBit, 0x01020304}.encode(new([entrySize]byte))} {
		got += hex.EncodeToString(b) + "\n"
	}
	if want, err := os.ReadFile("testdata/database-v1.txt"); err != nil || got != string(want) {
		t.Fatalf("the format changed (%v):\n%s", err, got)
	}
}
