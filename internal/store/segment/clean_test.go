package segment

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// drop forgets the blocks that keep does not want.
func drop(s *Store, all []Block, keep func(i int) bool) {
	needed := map[Name]bool{}
	for i, b := range all {
		needed[b.Name] = keep(i)
	}
	s.Sweep().Drop(func(n Name) bool { return needed[n] })
}

func clean(t testing.TB, s *Store) int64 {
	t.Helper()
	n, err := s.Clean(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// fill puts n blocks of size bytes, one by one.
func fill(t testing.TB, s *Store, n, size int) (all []Block) {
	t.Helper()
	for i := range n {
		all = append(all, block(i, size))
		put(t, s, all[i])
	}
	return all
}

func TestClean(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentSize: 1 << 20}
	s := open(t, cfg)
	all := fill(t, s, 100, 100_000) // 10 segments
	for _, b := range all {         // all are open now
		wantBlock(t, s, b)
	}
	if n := clean(t, s); n != 0 || s.Stats().Moved != 0 {
		t.Fatalf("%d bytes given back of a store that is all live", n)
	}
	last := s.last
	drop(s, all, func(i int) bool { return i < 10 || i%10 == 0 })
	before := s.Stats()
	n := clean(t, s)
	st := s.Stats()
	if n < 7_000_000 || st.Disk > before.Disk-n+2*headerSize || st.Disk > st.Live+2<<20 {
		t.Fatalf("%d bytes given back: %+v, then %+v", n, before, st)
	}
	check := func(s *Store) {
		t.Helper()
		for i, b := range all {
			if i < 10 || i%10 == 0 {
				wantBlock(t, s, b)
			}
		}
		if d := s.Damage(); len(d) > 0 {
			t.Fatal(d)
		}
	}
	check(s)
	wantGone(t, s, all[11])

	// No file of a removed segment is left, in the directory or open.
	names, err := os.ReadDir(cfg.Dir)
	if err != nil || len(names) > 2*s.usage.count+1 {
		t.Fatalf("%d files of %d segments: %v", len(names), s.usage.count, err)
	}
	open1, err := filepath.Glob("/proc/self/fd/*")
	if err != nil || len(open1) == 0 {
		t.Fatal("cannot see what is open", err)
	}
	for _, fd := range open1 {
		if to, _ := os.Readlink(fd); strings.HasPrefix(to, cfg.Dir) && strings.HasSuffix(to, "(deleted)") {
			t.Errorf("%s is still open", to)
		}
	}
	s.Close()
	orphan := s.indexPath(5) // as a crash leaves it between two removals
	if err := os.WriteFile(orphan, nil, 0o600); err != nil || s.Next(5) == 5 {
		t.Fatal("segment 5 was not removed", err)
	}
	s = open(t, cfg)
	check(s)
	if _, err := os.Stat(orphan); err == nil {
		t.Fatal("the index of a removed segment is left")
	}

	// The newest segment stays, though nothing is left in it, and so do the numbers.
	drop(s, all, func(int) bool { return false })
	clean(t, s)
	if st := s.Stats(); s.usage.count != 1 || st.Blocks != 0 || st.Live != 0 || s.last < last {
		t.Fatalf("%d segments, %+v", s.usage.count, st)
	}
	last = s.last
	s.Close()
	if s = open(t, cfg); s.last != last {
		t.Fatalf("segment %d after %d", s.last, last)
	}
}

// What a commit has written to a segment that is full by now is not in the index
// before all of the commit is durable: the segment looks empty.
func TestCleanSparesWhatIsBeingWritten(t *testing.T) {
	var batch []Block
	for i := range 30 {
		batch = append(batch, block(i, 10_000))
	}
	story := func(do func(*Store), at int64) int64 {
		d := disk.NewFailing(disk.NewMem(), disk.Fault{})
		s := open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: d})
		d.Set(disk.Fault{At: at, Do: func() { do(s) }})
		put(t, s, batch...)
		n := d.Count()
		for _, b := range batch {
			wantBlock(t, s, b)
		}
		return n
	}
	all := story(nil, 0)
	for k := int64(1); k <= all; k++ {
		story(func(s *Store) { clean(t, s) }, k)
	}
}

// While a block is copied it is dropped, or found to be bad and put anew: the copy
// does not count then, not after a crash either.
func TestForgottenWhileMoved(t *testing.T) {
	for _, anew := range []bool{false, true} {
		story := func(at int64) int64 {
			m := disk.NewMem()
			d := disk.NewFailing(m, disk.Fault{})
			s := open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: d})
			all := fill(t, s, 20, 15_000)
			drop(s, all, func(i int) bool { return i%4 == 0 })
			good := Block{all[0].Name, []byte("better")}
			d.Set(disk.Fault{Kinds: disk.OpRead | disk.OpWrite | disk.OpSync, At: at, Do: func() {
				s.Forget(good.Name)
				if !anew {
					return
				}
				queued := make(chan struct{})
				go func() {
					defer close(queued)
					s.Put(good.Name, good.Data)
				}()
				for { // until it is written, or waits for the copy to be
					s.mu.Lock()
					waits := s.inflight[good.Name] != nil && s.leading || s.index.recent[good.Name].exists()
					s.mu.Unlock()
					if waits {
						break
					}
				}
			}})
			clean(t, s)
			n := d.Count()
			if at == 0 {
				if s.Stats().Moved == 0 {
					t.Fatal("nothing was moved")
				}
				return n
			}
			if !anew {
				wantGone(t, s, good)
				return n
			}
			put(t, s, good)
			wantBlock(t, s, good)
			wantBlock(t, open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: m.Crash(0)}), good)
			return n
		}
		for k := range story(0) {
			story(k + 1)
		}
	}
}

// Blocks are read while they are moved: each round has some that stay among many
// that go, and the latest are read.
func TestGetWhileCleaned(t *testing.T) {
	s := open(t, Config{Dir: t.TempDir(), SegmentSize: minSegment, MaxOpen: 2})
	const rounds, each = 12, 6
	var live []Block
	for i := range rounds * each {
		live = append(live, block(i, 3000))
	}
	var there, reads atomic.Int64 // so many of live
	var stop atomic.Bool
	var readers sync.WaitGroup
	for r := range 3 {
		readers.Add(1)
		go func() {
			defer readers.Done()
			for i := int64(r); !stop.Load(); i++ {
				n := there.Load()
				if n == 0 {
					continue
				}
				get := s.Get
				if i%2 == 0 {
					get = s.GetUnverified
				}
				b := live[n-1-i%min(n, 2*each)]
				if got, err := get(b.Name, nil); err != nil || !bytes.Equal(got, b.Data) {
					t.Errorf("get: %v", err)
					return
				}
				reads.Add(1)
			}
		}()
	}
	for round := range rounds {
		for i := range each {
			waste := block(10_000+round*each+i, 20_000)
			put(t, s, waste, live[there.Load()])
			there.Add(1)
		}
		drop(s, live, func(int) bool { return true })
		clean(t, s)
	}
	stop.Store(true)
	readers.Wait()
	if st := s.Stats(); st.Moved < rounds*each*3000/2 || reads.Load() < 100 || st.Damaged > 0 {
		t.Fatalf("%d reads, %+v", reads.Load(), st)
	}
}

// A damaged block is not moved, but noted and forgotten, and a put heals it.
func TestCleanDamage(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentSize: 1 << 20}
	s := open(t, cfg)
	all := fill(t, s, 50, 100_000)
	e := s.at(all[4].Name)
	flip(t, s.segmentPath(e.segment), int64(e.off)+recordSize+1234)
	keep := func(i int) bool { return i%4 == 0 }
	drop(s, all, keep)
	clean(t, s)
	if d := s.Damage(); len(d) != 1 || d[0].Off != int64(e.off) || !errs.Has(d[0].Err, errs.Corrupt) {
		t.Fatalf("damage %v", d)
	}
	wantGone(t, s, all[4])
	put(t, s, all[4])
	s.Close()
	s = open(t, cfg)
	for i, b := range all {
		if keep(i) {
			wantBlock(t, s, b)
		}
	}
	if d := s.Damage(); len(d) > 0 {
		t.Fatal(d)
	}
}

// What a failed write has left after the end of a segment must not be taken for
// blocks, or for damage, when the segment after it is gone, which told where the
// end is.
func TestCleanAfterFailedWrite(t *testing.T) {
	m := disk.NewMem()
	d := disk.NewFailing(m, disk.Fault{})
	cfg := Config{Dir: "/s", SegmentSize: minSegment, FS: d}
	s := open(t, cfg)
	first := block(0, 1000)
	put(t, s, first)
	d.Set(disk.Fault{Kinds: disk.OpWrite, At: 1, Err: syscall.EIO})
	lost := []Block{block(1, 9000), block(2, 9000), block(3, 9000)}
	if err := s.PutBatch(lost); !errs.Has(err, errs.IO) {
		t.Fatal(err)
	}
	d.Set(disk.Fault{})
	if f, err := m.Stat(s.segmentPath(1)); err != nil || f.Size() <= int64(s.usage.get(1).size) {
		t.Fatal("nothing was left after the end", err)
	}
	var waste []Block
	for i := range 12 {
		waste = append(waste, block(10+i, 15_000))
	}
	put(t, s, waste...)
	drop(s, []Block{first}, func(int) bool { return true })
	clean(t, s)
	if s.Next(2) == 2 {
		t.Fatal("the second segment is still there")
	}
	for _, left := range []*disk.Mem{m.Clone(), m.Crash(0), m.Crash(1)} {
		cfg.FS = left
		s := open(t, cfg)
		wantBlock(t, s, first)
		if d := s.Damage(); len(d) > 0 {
			t.Fatal(d)
		}
		for _, b := range lost {
			if s.Has(b.Name) {
				t.Fatal("a block that was never stored is there")
			}
		}
	}
}

// A segment that could not be read stays, whether that was seen by Open or by
// Clean: the disk may recover.
func TestCleanKeepsUnreadable(t *testing.T) {
	m := disk.NewMem()
	cfg := Config{Dir: "/s", SegmentSize: minSegment, FS: m}
	s := open(t, cfg)
	all := fill(t, s, 40, 10_000)
	s.Close()
	keep := func(i int) bool { return i%3 == 0 }
	for _, indexed := range []bool{true, false} {
		n := m.Clone()
		if !indexed {
			for u := range s.usage.from(0) {
				if err := n.Remove(s.indexPath(u.num)); err != nil {
					t.Fatal(err)
				}
			}
		}
		cfg.FS = &badSector{FS: n, from: headerSize, to: 60_000}
		s := open(t, cfg)
		if s.Has(all[0].Name) != indexed {
			t.Fatal("what is read by Open?")
		}
		drop(s, all, keep)
		clean(t, s)
		if s.Has(all[0].Name) || len(s.Damage()) == 0 {
			t.Fatal("nothing was unreadable")
		}
		s.Close()
		cfg.FS = n
		s = open(t, cfg)
		for i, b := range all {
			if keep(i) {
				wantBlock(t, s, b)
			}
		}
	}
}

// smallDisk has so many bytes for the files of the store, and remembers how few
// were free.
type smallDisk struct {
	*disk.Mem
	size, least int64
}

func (d *smallDisk) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	names, err := d.List(dir)
	free := d.size
	for _, n := range names {
		if st, err := d.Stat(filepath.Join(dir, n)); err == nil {
			free -= st.Size()
		}
	}
	d.least = min(d.least, free)
	return vfs.DiskUsage{AvailBytes: uint64(max(free, 0)), TotalBytes: uint64(d.size)}, err
}

// A disk that puts have filled up to the reserve can be tidied, and is never full.
func TestCleanFullDisk(t *testing.T) {
	const size, reserve = 40 << 20, 6 << 20
	d := &smallDisk{Mem: disk.NewMem(), size: size, least: size}
	s := open(t, Config{Dir: "/s", SegmentSize: 4 << 20, Reserve: reserve, FS: d})
	var all []Block
	for {
		b := block(len(all), 200_000)
		if err := s.Put(b.Name, b.Data); errs.Has(err, errs.NoSpace) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, b)
	}
	if free, err := s.Free(); err != nil || free > 300_000 {
		t.Fatalf("%d free, %v", free, err)
	}
	keep := func(i int) bool { return i%3 != 0 }
	drop(s, all, keep)

	// There is less room than what is left of any segment takes.
	fewest := int64(size)
	for u := range s.usage.from(0) {
		if u.num < s.last {
			fewest = min(fewest, int64(u.live))
		}
	}
	d.GetDiskUsage("/s")
	lack := d.least - reserve/4 - fewest/2
	d.size -= lack
	if _, err := s.Clean(context.Background()); !errs.Has(err, errs.NoSpace) || s.Stats().Moved > 0 {
		t.Fatalf("no room: %v, %+v", err, s.Stats())
	}
	d.size += lack

	n := clean(t, s)
	d.GetDiskUsage("/s")
	if n < 5<<20 || d.least < reserve/4 {
		t.Fatalf("%d bytes given back, at least %d were free", n, d.least)
	}
	for i, b := range all {
		if keep(i) {
			wantBlock(t, s, b)
		}
	}
	put(t, s, all[0])
}

// Who removes a few files of many from a full disk can write again: what may stay dead where there is
// room may not where there is none.
func TestCleanFullDiskOfLittle(t *testing.T) {
	const size = 40 << 20
	d := &smallDisk{Mem: disk.NewMem(), size: size, least: size}
	s := open(t, Config{Dir: "/s", SegmentSize: 1 << 20, Reserve: 6 << 20, FS: d})
	var all []Block
	for {
		b := block(len(all), 50_000)
		if s.Put(b.Name, b.Data) != nil {
			break
		}
		all = append(all, b)
	}
	drop(s, all, func(i int) bool { return i%12 != 0 })
	if n := clean(t, s); n < size/50 {
		t.Errorf("%d bytes given back of %+v", n, s.Stats())
	}
	put(t, s, block(len(all), 50_000))
}

// Lazy cleaning removes empty segments, and copies nothing for a few that are partly dead, unless room is scarce.
func TestCleanLazily(t *testing.T) {
	d := &smallDisk{Mem: disk.NewMem(), size: 100 << 20}
	s := open(t, Config{Dir: "/s", SegmentSize: 1 << 20, Reserve: 6 << 20, FS: d})
	all := fill(t, s, 100, 100_000) // 10 segments
	drop(s, all, func(i int) bool { return i >= 60 || i >= 10 && i%2 == 0 })
	if n, err := s.CleanLazily(t.Context()); err != nil || n < 1_000_000 || s.Stats().Moved > 0 {
		t.Fatalf("with ample room, %d bytes were given back: %v, %+v", n, err, s.Stats())
	}
	d.size = 20 << 20
	if n, err := s.CleanLazily(t.Context()); err != nil || n < 1_000_000 {
		t.Fatalf("with little room, %d bytes were given back: %v, %+v", n, err, s.Stats())
	}
}

// Clean ends when its caller or the store wants it to.
func TestCleanEnds(t *testing.T) {
	d := disk.NewFailing(disk.NewMem(), disk.Fault{})
	s := open(t, Config{Dir: "/s", SegmentSize: minSegment, FS: d})
	all := fill(t, s, 40, 15_000)
	drop(s, all, func(i int) bool { return i%2 == 0 })
	ctx, cancel := context.WithCancel(context.Background())
	d.Set(disk.Fault{Kinds: disk.OpRemove, At: 1, Do: cancel})
	if _, err := s.Clean(ctx); !errs.Has(err, errs.Interrupted) || d.Fired() == "" {
		t.Fatalf("interrupted: %v", err)
	}
	closed := make(chan error)
	d.Set(disk.Fault{Kinds: disk.OpRemove, At: 1, Do: func() {
		go func() { closed <- s.Close() }()
		for !func() bool { s.mu.Lock(); defer s.mu.Unlock(); return s.closed }() {
		}
	}})
	if _, err := s.Clean(context.Background()); !errs.Has(err, errs.Unavailable) {
		t.Fatalf("closed: %v", err)
	}
	if err := <-closed; err != nil {
		t.Fatal(err)
	}
	if _, err := s.Clean(context.Background()); !errs.Has(err, errs.Unavailable) {
		t.Fatalf("closed before: %v", err)
	}
}

// BenchmarkClean writes nine of ten blocks over a tenth of the names, on disks that live blocks fill to different
// parts, and says how much cleaning adds to what is written. read+written/put is the write cost of Rosenblum and
// Ousterhout (1992), but that only live blocks are read.
func BenchmarkClean(b *testing.B) {
	for _, full := range []int64{20, 40, 60, 70, 80, 85} { // not 90: deadShare stays, for this store does not know that its disk is full
		b.Run(fmt.Sprint(full), func(b *testing.B) { benchmarkClean(b, full) })
	}
}

func benchmarkClean(b *testing.B, part int64) {
	const blocks, size = 8000, 8 << 10
	s := open(b, Config{Dir: "/s", SegmentSize: 1 << 20, FS: disk.NewMem(), Reserve: -1})
	data := make([]byte, size)
	var version [blocks]uint32
	name := func(i int) Name {
		return Name{byte(i), byte(i >> 8), 1, byte(version[i]), byte(version[i] >> 8), byte(version[i] >> 16)}
	}
	current := func() map[Name]bool {
		names := map[Name]bool{}
		for i := range blocks {
			names[name(i)] = true
		}
		return names
	}
	write := func(i int) {
		version[i]++
		put(b, s, Block{name(i), data})
	}
	for i := range blocks {
		write(i)
	}
	full := s.Stats().Live * 100 / part
	r := rand.New(rand.NewPCG(1, 1))
	run := func(n int) {
		for range n {
			i := r.IntN(blocks / 10)
			if r.IntN(10) == 0 {
				i = blocks/10 + r.IntN(blocks*9/10)
			}
			write(i)
			if s.Stats().Disk >= full {
				names := current()
				s.Sweep().Drop(func(n Name) bool { return names[n] })
				clean(b, s)
			}
		}
	}
	run(blocks * 10) // until it is as it stays
	before := s.Stats()
	b.ResetTimer()
	run(max(b.N, blocks*5))
	st := s.Stats()
	written := float64(st.Puts-before.Puts) * (size + recordSize)
	b.ReportMetric((written+float64(st.Moved-before.Moved))/written, "written/put")
	b.ReportMetric((written+2*float64(st.Moved-before.Moved))/written, "read+written/put")
	b.ReportMetric(float64(st.Disk)/float64(st.Live), "disk/live")
}

// Dead blocks in the newest segment are given back too, and the store opens afterwards.
func TestCleanNewest(t *testing.T) {
	m := disk.NewMem()
	s := open(t, Config{Dir: "/s", FS: m})
	all := fill(t, s, 20, 500_000)
	drop(s, all, func(i int) bool { return i == 7 })
	clean(t, s)
	if st := s.Stats(); st.Disk > 600_000 {
		t.Errorf("%+v", st)
	}
	wantBlock(t, open(t, Config{Dir: "/s", FS: m.Crash(0)}), all[7])

	all = fill(t, s, 20, 500_000)
	drop(s, all, func(int) bool { return false })
	clean(t, s)
	s = open(t, Config{Dir: "/s", FS: m.Crash(0)}) // with an empty segment only
	if st := s.Stats(); st.Damaged > 0 || s.last != 3 {
		t.Errorf("%+v", st)
	}
	put(t, s, all[0])
}
