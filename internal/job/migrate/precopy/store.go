package precopy

import (
	"context"
	"fmt"
	"os"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// arenaSize is how many bytes the Store maps at a time.
const arenaSize = 64 << 20

// Store is the new node's side. One goroutine uses it.
type Store struct {
	room   func(size int64) error
	blocks map[Block]*storedBlock
	arenas [][]byte
	free   map[bool][][]byte // the memory of unused blocks, by storedBlock.huge
	spare  int64             // bytes that Read may still copy before it asks room
}

type storedBlock struct {
	pages pageSet
	mem   []byte // outside Go's heap, so that the kernel gets it back at once
	huge  bool   // it is a huge page, which is faster to allocate and free, but wasteful for few pages
}

// NewStore returns an empty one, which must be closed. It asks room before it grows.
func NewStore(room func(size int64) error) *Store {
	return &Store{room: room, blocks: map[Block]*storedBlock{}, free: map[bool][][]byte{}, spare: arenaSize}
}

// Close frees all memory.
func (s *Store) Close() {
	for _, arena := range s.arenas {
		unix.Munmap(arena)
	}
	*s = *NewStore(s.room)
}

// Apply stores an update with the contents of its pages.
func (s *Store) Apply(u *Update, contents []byte) error {
	count := 0
	for _, n := range u.Pages.runs(blockPages) {
		count += n
	}
	if u.Block.Addr%blockSize != 0 || count != u.Pages.count() || len(contents) != count*pageSize {
		return errs.E(errs.Invalid, "", "", "%d bytes for %d pages at %#x are not a valid update of the job's memory", len(contents), u.Pages.count(), u.Block.Addr)
	}
	if count == 0 {
		s.drop(u.Block)
		return nil
	}
	b := s.blocks[u.Block]
	if b == nil {
		var err error
		if b, err = s.allocate(count >= blockPages/8*7); err != nil {
			return err
		}
		s.blocks[u.Block] = b
	}
	for first, n := range u.Pages.runs(blockPages) {
		contents = contents[copy(b.mem[first*pageSize:][:n*pageSize], contents):]
	}
	for i, word := range u.Pages {
		b.pages[i] |= word
	}
	return nil
}

func (s *Store) allocate(huge bool) (*storedBlock, error) {
	if len(s.free[huge]) == 0 {
		if err := s.grow(huge); err != nil {
			return nil, err
		}
	}
	b := &storedBlock{mem: s.free[huge][0], huge: huge}
	s.free[huge] = s.free[huge][1:]
	return b, nil
}

// grow adds an arena of free blocks.
func (s *Store) grow(huge bool) error {
	if err := s.room(arenaSize); err != nil {
		return err
	}
	arena, err := unix.Mmap(-1, 0, arenaSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err != nil {
		return errs.E(errs.NoSpace, "", "", "cannot allocate memory for the job: %w", err)
	}
	s.arenas = append(s.arenas, arena)
	advice := unix.MADV_NOHUGEPAGE
	if huge {
		advice = unix.MADV_HUGEPAGE
	}
	unix.Madvise(arena, advice) // a kernel may lack huge pages
	unix.Madvise(arena, unix.MADV_DONTDUMP)
	for rest := arena[-uintptr(unsafe.Pointer(&arena[0]))%blockSize:]; len(rest) >= blockSize; rest = rest[blockSize:] {
		s.free[huge] = append(s.free[huge], rest[:blockSize:blockSize])
	}
	return nil
}

func (s *Store) drop(name Block) {
	if b := s.blocks[name]; b != nil {
		unix.Madvise(b.mem, unix.MADV_DONTNEED)
		s.free[b.huge] = append(s.free[b.huge], b.mem)
		delete(s.blocks, name)
	}
}

// find returns a block that has all these pages.
func (s *Store) find(name Block, pages pageSet) (*storedBlock, error) {
	b := s.blocks[name]
	if b == nil || b.pages.and(pages) != pages {
		return nil, errs.E(errs.Corrupt, "", "", "memory of process %d near %#x has not arrived", name.PID, name.Addr)
	}
	return b, nil
}

// Read is a criu.Memory for whole pages. It asks for room, because the images keep their copy in memory too.
func (s *Store) Read(pid int, addr uint64, to []byte) error {
	for s.spare -= int64(len(to)); s.spare < 0; s.spare += arenaSize {
		if err := s.room(arenaSize); err != nil {
			return err
		}
	}
	for name, pages := range blocksOf(map[int][]criu.Run{pid: {{Addr: addr, Size: uint64(len(to))}}}) {
		b, err := s.find(name, pages)
		if err != nil {
			return err
		}
		from := max(addr, name.Addr)
		copy(to[from-addr:], b.mem[from-name.Addr:])
	}
	return nil
}

var errKilled = errs.E(errs.Busy, "", "", "a process was killed, probably for lack of memory")

// Fill writes memory into restored processes that have not run, and closes the Store. here has their PIDs on this node.
// inJob tells them from a process that has reused the PID of a killed one.
func (s *Store) Fill(ctx context.Context, here map[int]int, inJob func(pid int) bool, memory map[int][]criu.Run) error {
	defer s.Close()
	open := processes{}
	defer open.close()
	for inner := range memory {
		p, err := openProcess(here[inner], os.O_RDWR)
		if err != nil {
			return errs.Wrap(err, "restore the memory of", fmt.Sprint("process ", inner))
		}
		if open[inner] = p; !inJob(here[inner]) {
			return errKilled
		}
	}
	blocks := blocksOf(memory)
	return inParallel(ctx, allWorkers(), sorted(blocks), func(name Block, buf []byte) error {
		b, err := s.find(name, blocks[name])
		if err != nil {
			return err
		}
		defer unix.Madvise(b.mem, unix.MADV_DONTNEED)
		return errs.Wrap(open[name.PID].fill(name.Addr, blocks[name], b.mem, buf), "restore the memory of", fmt.Sprint("process ", name.PID))
	})
}

// fill writes pages of the block at addr, whose contents are in mem. It refuses to overwrite what the restore has
// stored there, because CRIU then depends on a page that criu.Images.Defer should have left in the images.
func (p *process) fill(addr uint64, pages pageSet, mem, buf []byte) error {
	used, _, err := p.pages(addr)
	if err != nil {
		return errKilled
	}
	for first, n := range used.and(pages).runs(blockPages) { // mostly the rest of a huge page
		at, found := addr+uint64(first*pageSize), buf[:n*pageSize]
		if err := p.read(at, found); err != nil {
			return err
		}
		if i := slices.IndexFunc(found, func(b byte) bool { return b != 0 }); i >= 0 {
			return errs.E(errs.NotSupported, "", "", "this version of CRIU writes to the job's memory at %#x", at+uint64(i)).WithRemedy("unum migrate --method straight")
		}
	}
	for first, n := range pages.runs(blockPages) {
		// Not the faster process_vm_writev: if the process is killed, that could write to one that reuses its PID.
		if _, err := p.mem.WriteAt(mem[first*pageSize:][:n*pageSize], int64(addr)+int64(first*pageSize)); err != nil {
			return errs.E(errs.NoSpace, "", "", "the node or a control group probably has too little memory: %w", err)
		}
	}
	return nil
}
