package precopy

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/postcopy"
)

func anyRoom(int64) error { return nil }
func anyProcess(int) bool { return true }

// link connects a Sender to a Store, and counts the pages that pass.
type link struct {
	*Sender
	store *Store
	mu    sync.Mutex
	pages int
}

func newLink(t *testing.T) *link {
	l := &link{store: NewStore(anyRoom)}
	t.Cleanup(l.store.Close)
	var err error
	if l.Sender, err = NewSender(func(u *Update, contents []byte) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.pages += u.Pages.count()
		return l.store.Apply(u, contents)
	}); err != nil {
		t.Fatal(err)
	}
	return l
}

// region is memory of the test's own process, which plays process 1 of a job on both nodes.
type region struct {
	mem  []byte
	here map[int]int
	runs map[int][]criu.Run
}

func newRegion(t *testing.T, blocks int) region {
	mem, err := unix.Mmap(-1, 0, (blocks+1)*blockSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Munmap(mem) })
	aligned := mem[-uintptr(unsafe.Pointer(&mem[0]))%blockSize:][:blocks*blockSize]
	rand.NewChaCha8([32]byte{}).Read(aligned)
	return region{aligned, map[int]int{1: os.Getpid()}, map[int][]criu.Run{1: {{Addr: uint64(uintptr(unsafe.Pointer(&aligned[0]))), Size: uint64(len(aligned))}}}}
}

// round is Sender.round for the region alone.
func (l *link) round(t *testing.T, r region) {
	p, err := openProcess(os.Getpid(), os.O_RDONLY)
	if err != nil {
		t.Fatal(err)
	}
	open := processes{1: p}
	defer open.close()
	if _, err := l.sendBlocks(t.Context(), open, blocksOf(r.runs), false); err != nil {
		t.Fatal(err)
	}
}

func TestFilledMemoryEqualsFrozenMemory(t *testing.T) {
	l, r, random := newLink(t), newRegion(t, 3), rand.New(rand.NewPCG(1, 2))
	change := func() {
		for range 200 {
			page := r.mem[random.IntN(len(r.mem)/pageSize)*pageSize:]
			switch random.IntN(3) {
			case 0:
				page[random.IntN(pageSize)] ^= 1 << random.IntN(8)
			case 1:
				unix.Madvise(page[:pageSize], unix.MADV_DONTNEED)
			case 2:
				copy(page[:pageSize], r.mem[random.IntN(len(r.mem)/pageSize)*pageSize:])
			}
		}
	}
	for range 3 {
		var job sync.WaitGroup
		job.Go(change)
		l.round(t, r)
		job.Wait()
	}
	change()
	want := bytes.Clone(r.mem)
	if err := l.Finish(t.Context(), r.here, r.runs); err != nil {
		t.Fatal(err)
	}
	across := make([]byte, 2*pageSize)
	if err := l.store.Read(1, r.runs[1][0].Addr+blockSize-uint64(pageSize), across); err != nil || !bytes.Equal(across, want[blockSize-pageSize:][:2*pageSize]) {
		t.Errorf("two pages of different blocks are read wrongly: %v", err)
	}
	unix.Madvise(r.mem, unix.MADV_DONTNEED)
	if err := l.store.Fill(t.Context(), r.here, anyProcess, r.runs); err != nil || !bytes.Equal(r.mem, want) {
		t.Errorf("the memory differs: %v", err)
	}
}

func TestOnlyChangesAreSentAgain(t *testing.T) {
	l, r := newLink(t), newRegion(t, 2)
	l.round(t, r)
	r.mem[5]++
	r.mem[len(r.mem)-1]++
	if err := l.Finish(t.Context(), r.here, r.runs); err != nil || l.pages != 2*blockPages+2 {
		t.Errorf("%d pages were sent for %d: %v", l.pages, 2*blockPages, err)
	}
}

func TestUnmappedBlocksAreFreedAndSentAgain(t *testing.T) {
	l, r := newLink(t), newRegion(t, 2)
	l.round(t, r)
	if l.round(t, region{}); len(l.store.blocks) != 0 {
		t.Errorf("the store keeps %d blocks", len(l.store.blocks))
	}
	if err := l.Finish(t.Context(), r.here, r.runs); err != nil || l.pages != 4*blockPages {
		t.Errorf("%d pages were sent: %v", l.pages, err)
	}
}

func TestFillRefusesWhatWouldBeWrong(t *testing.T) {
	l, r := newLink(t), newRegion(t, 1)
	l.round(t, r)
	if err := l.store.Fill(t.Context(), r.here, anyProcess, r.runs); !errs.Has(err, errs.NotSupported) {
		t.Errorf("over memory that the restore has written: %v", err)
	}
	l = newLink(t)
	unix.Madvise(r.mem[:pageSize], unix.MADV_DONTNEED)
	l.round(t, r)
	unix.Madvise(r.mem, unix.MADV_DONTNEED)
	if err := l.store.Fill(t.Context(), r.here, anyProcess, r.runs); !errs.Has(err, errs.Corrupt) {
		t.Errorf("with a page that has not arrived: %v", err)
	}
	if err := l.store.Fill(t.Context(), r.here, func(int) bool { return false }, r.runs); err != errKilled {
		t.Errorf("into a process outside the job: %v", err)
	}
}

func TestUnreadableFrozenMemoryIsAnError(t *testing.T) {
	if err := newLink(t).Finish(t.Context(), map[int]int{1: os.Getpid()}, map[int][]criu.Run{1: {{Addr: 0, Size: uint64(pageSize)}}}); err == nil {
		t.Error("an unmapped page was read")
	}
}

func TestStoreAsksForRoom(t *testing.T) {
	s := NewStore(func(int64) error { return errs.NoSpace.Err() })
	if err := s.Apply(&Update{Pages: pageSet{1}}, make([]byte, pageSize)); !errs.Has(err, errs.NoSpace) {
		t.Error(err)
	}
}

func TestReadAsksForRoom(t *testing.T) {
	l, r := newLink(t), newRegion(t, 1)
	l.round(t, r)
	l.store.room = func(int64) error { return errs.NoSpace.Err() }
	for n := range arenaSize/blockSize + 1 {
		if err := l.store.Read(1, r.runs[1][0].Addr, r.mem); errs.Has(err, errs.NoSpace) != (n == arenaSize/blockSize) {
			t.Fatalf("block %d: %v", n, err)
		}
	}
}

// Copies would count against the job's memory limit.
func TestRoundsKeepPagesShared(t *testing.T) {
	testenv.Root(t, "it reads another process's memory")
	testenv.Program(t, "python3")
	const size = 8 << 20
	cmd := exec.Command("python3", "-c", `import ctypes, os, sys
shared = bytearray(b"x") * int(sys.argv[1])
if child := os.fork():
    own = bytearray(b"y") * len(shared)
    print(child, ctypes.addressof(ctypes.c_char.from_buffer(shared)), flush=True)
sys.stdin.read()`, fmt.Sprint(size))
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	var child int
	var at uint64
	if _, err := fmt.Fscan(out, &child, &at); err != nil {
		t.Fatal(err)
	}
	l, here := newLink(t), map[int]int{1: cmd.Process.Pid, 2: child}
	before := postcopy.Measure(here)
	rounds, err := l.Converge(t.Context(), func() (map[int]int, error) { return here, nil })
	if sent := l.pages * pageSize; err != nil || rounds != 2 || sent < size-2*fewestPages*pageSize || sent >= 2*size {
		t.Errorf("%d bytes in %d rounds: %v", sent, rounds, err)
	}
	at &^= uint64(pageSize - 1)
	page := make([]byte, pageSize)
	if err := l.Finish(t.Context(), here, map[int][]criu.Run{2: {{Addr: at, Size: size}}}); err != nil {
		t.Fatal(err)
	}
	if err := l.store.Read(2, at+size/2, page); err != nil || page[0] != 'x' {
		t.Errorf("read %q, %v", page[0], err)
	}
	if after := postcopy.Measure(here); before.Copies < size || after.Own-before.Own > size/2 || Size(here) < 3*size {
		t.Errorf("%+v before, %+v after", before, after)
	}
}

func FuzzApply(f *testing.F) {
	f.Add(uint64(blockSize), uint64(5), uint64(0), uint16(2))
	f.Add(uint64(1), uint64(1), uint64(1<<63), uint16(1))
	f.Fuzz(func(t *testing.T, addr, low, high uint64, pages uint16) {
		s, u := NewStore(anyRoom), Update{Block{1, addr}, pageSet{0: low, 7: high}}
		defer s.Close()
		if s.Apply(&u, make([]byte, int(pages%200)*pageSize)) == nil && u.Pages.count() != int(pages%200) {
			t.Errorf("%d pages were accepted for %+v", pages%200, u)
		}
	})
}

func FuzzParseMappings(f *testing.F) {
	f.Add("1000-3000 rw-p 00000000 00:00 0 [heap]\nAnonymous: 4 kB\nSwap: 4 kB\nVmFlags: rd wr\n")
	f.Fuzz(func(t *testing.T, smaps string) {
		for _, m := range parseMappings(smaps) {
			if m.Addr+m.Size <= m.Addr || m.used <= 0 {
				t.Errorf("%+v", m)
			}
		}
	})
}
