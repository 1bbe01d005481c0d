package fusefs

import (
	"cmp"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// The inbox holds requests for the next process. It is an extension of the Memory's file, and has two uses:
//
//   - On a kernel without Features.Resends, every request is read into the inbox and stays there until it is answered.
//     The kernel accepts the reply from any process that has the connection.
//   - The guard saves page write-backs there that it had to acknowledge to let a killed process end.

const (
	// inboxStart is the inbox's offset in the Memory's file: beyond memorySize, and aligned for every page size.
	inboxStart = 8 << 30
	// cellSize is the distance between cells, likewise aligned. Only the pages that a request fills take memory.
	cellSize = maxWrite + 64<<10
	// chunkCells is by how many cells the inbox grows.
	chunkCells = 32
	// chunkSize is the same in bytes.
	chunkSize = chunkCells * cellSize
	// maxWarmCells is how many free cells keep the memory for the largest request.
	maxWarmCells = 16
	// maxSmallCells is how many further free cells keep the memory for a small one.
	maxSmallCells = 256
)

// cell has room for one request. It is empty while the length in the request's header is 0.
type cell struct {
	data *buffer
	mark *atomic.Uint32 // 1: the guard has acknowledged the request
	at   int64          // its offset in the file; 0 for a cell that is only in this process's memory
	warm bool           // all of its pages are present
}

func (c *cell) length() *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Pointer(c.data)) }

// request returns the cell's request, or nothing.
func (c *cell) request() []byte { return c.data[:min(c.length().Load(), bufferSize)] }

// fill copies a request into the cell. The length comes last, so that the next process finds all of it or nothing.
func (c *cell) fill(request []byte) {
	copy(c.data[4:], request[4:])
	c.length().Store(uint32(len(request)))
}

type inbox struct {
	fd    int            // the Memory's
	lacks *atomic.Uint64 // the Memory's count of what did not fit; nil in the guard

	mu     sync.Mutex
	chunks [][]byte
	cells  []*cell // all
	warm   []*cell // free, with all their pages
	small  []*cell // free, with their first pages
	cold   []*cell // free, without pages
}

// openInbox maps the cells that earlier processes have left in a Memory's file. None of them counts as free.
func openInbox(fd int, lacks *atomic.Uint64) (*inbox, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, errs.Wrap(err, "open", "the unanswered requests")
	}
	ib := &inbox{fd: fd, lacks: lacks}
	for ib.end()+chunkSize <= st.Size {
		if _, err := ib.mapChunk(); err != nil {
			return nil, errors.Join(errs.Wrap(err, "open", "the unanswered requests"), ib.unmap())
		}
	}
	return ib, nil
}

// validFileSize reports whether a Memory's file, with or without an inbox, can have this size.
func validFileSize(size int64) bool {
	return size == memorySize || size > inboxStart && (size-inboxStart)%chunkSize == 0
}

func (ib *inbox) end() int64 { return inboxStart + int64(len(ib.chunks))*chunkSize }

// mapChunk maps the next chunk of the file and returns its cells.
func (ib *inbox) mapChunk() ([]*cell, error) {
	start := ib.end()
	b, err := unix.Mmap(ib.fd, start, chunkSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_NORESERVE)
	if err != nil {
		return nil, err
	}
	if err := unix.Madvise(b, unix.MADV_DONTDUMP); err != nil { // a core dump must not have users' data
		return nil, errors.Join(err, unix.Munmap(b))
	}
	_ = unix.Madvise(b, unix.MADV_NOHUGEPAGE) // fails if the kernel has no huge pages
	ib.chunks = append(ib.chunks, b)
	for at := 0; at < chunkSize; at += cellSize {
		ib.cells = append(ib.cells, &cell{data: (*buffer)(b[at:]), mark: (*atomic.Uint32)(unsafe.Pointer(&b[at+bufferSize])), at: start + int64(at)})
	}
	return ib.cells[len(ib.cells)-chunkCells:], nil
}

// freeCell removes a free cell from the first list that has one, or extends the file. If that fails, the daemon gets
// an ordinary buffer, and no process can take the mount over while the buffer is in use. The guard gets nil.
func (ib *inbox) freeCell(lists ...*[]*cell) *cell {
	ib.mu.Lock()
	defer ib.mu.Unlock()
	for _, list := range append(lists, &ib.cold) {
		if last := len(*list) - 1; last >= 0 {
			c := (*list)[last]
			*list = (*list)[:last]
			return c
		}
	}
	if unix.Ftruncate(ib.fd, ib.end()+chunkSize) == nil {
		if cells, err := ib.mapChunk(); err == nil {
			ib.cold = append(ib.cold, cells[1:]...)
			return cells[0]
		}
	}
	if ib.lacks == nil {
		return nil
	}
	ib.lacks.Add(1)
	return &cell{data: new(buffer), mark: new(atomic.Uint32)}
}

// cellToRead returns an empty cell for the kernel to fill. Its pages are made present first: if the kernel had to do
// that for a process that is being killed, it would fail the program's call.
func (ib *inbox) cellToRead() *cell {
	c := ib.freeCell(&ib.warm, &ib.small)
	if c != nil && !c.warm {
		for at := 0; at < bufferSize; at += os.Getpagesize() {
			c.data[at] = 0
		}
		c.warm = true
	}
	return c
}

// store copies a request into a free cell, or returns nil as freeCell does.
func (ib *inbox) store(request []byte) *cell {
	c := ib.freeCell(&ib.small)
	if c != nil {
		c.fill(request)
	}
	return c
}

// compact moves a request that was just read to a cell that takes only the memory it needs, and returns the cell that
// has it. Thousands of small requests and write-backs can be unanswered at once, but only few large requests.
func (ib *inbox) compact(c *cell) *cell {
	b := c.request()
	if h, _ := header(b); len(b) > longCopy || len(b) > smallBuffer && !writtenBack(h.op, b) {
		return c
	}
	moved := ib.store(b)
	if moved == nil {
		return c
	}
	ib.release(c)
	return moved
}

// release empties a cell for further use.
func (ib *inbox) release(c *cell) {
	size := c.length().Swap(0)
	if c.at == 0 {
		ib.lacks.Add(^uint64(0))
		return
	}
	ib.mu.Lock()
	defer ib.mu.Unlock()
	switch {
	case c.warm && len(ib.warm) < maxWarmCells:
		ib.warm = append(ib.warm, c)
	case !c.warm && size <= smallBuffer && len(ib.small) < maxSmallCells:
		ib.small = append(ib.small, c)
	default:
		ib.discardPages(c)
	}
}

// discardPages gives an empty cell's memory back to the system. The caller holds ib.mu.
func (ib *inbox) discardPages(c *cell) {
	_ = unix.Fallocate(ib.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, c.at, cellSize) // otherwise the memory stays in use
	c.warm = false
	ib.cold = append(ib.cold, c)
}

// releaseInherited empties a cell of an earlier process, which may have a mark and any number of pages.
func (ib *inbox) releaseInherited(c *cell) {
	c.length().Store(0)
	c.mark.Store(0)
	ib.mu.Lock()
	defer ib.mu.Unlock()
	ib.discardPages(c)
}

// classify sorts the cells that earlier processes have left, each list by the age of the requests. unanswered are
// those that the kernel of the connection fuse waits for, and saved those that the guard has acknowledged.
func (ib *inbox) classify(fuse int) (unanswered, saved, other []*cell) {
	seen := map[uint64]bool{} // a process that is killed in compact leaves a request twice
	for _, c := range ib.cells {
		h, ok := header(c.request())
		switch {
		case !ok || !expectsReply(h.op):
			other = append(other, c)
		case awaitsReply(fuse, h.unique):
			if seen[h.unique] {
				other = append(other, c)
			} else {
				unanswered, seen[h.unique] = append(unanswered, c), true
			}
		case c.mark.Load() != 0:
			saved = append(saved, c)
		default:
			other = append(other, c)
		}
	}
	number := func(c *cell) uint64 { return binary.NativeEndian.Uint64(c.data[8:]) &^ resentBit }
	byAge := func(a, b *cell) int { return cmp.Compare(number(a), number(b)) }
	slices.SortFunc(unanswered, byAge)
	slices.SortFunc(saved, byAge)
	return unanswered, saved, other
}

// expectsReply reports whether the kernel waits for a reply to a request of this kind.
func expectsReply(op uint32) bool {
	return op != opForget && op != opBatchForget && op != opInterrupt && op != opNotifyReply
}

// awaitsReply reports whether the kernel waits for the reply to a request that was read. It asks the kernel to repeat
// the request's INTERRUPT, which the dead process may have read too. The kernel refuses that with EINVAL if there was
// none, and with ENOENT if the request is over.
func awaitsReply(fuse int, unique uint64) bool {
	const interruptBit = 1
	b := failure(unique|interruptBit, syscall.EAGAIN)
	_, err := unix.Write(fuse, b[:])
	return err == nil || err == unix.EINVAL
}

// unmap ends this process's use of the inbox. No cell may be in use.
func (ib *inbox) unmap() (err error) {
	ib.mu.Lock()
	defer ib.mu.Unlock()
	for _, b := range ib.chunks {
		err = errors.Join(err, unix.Munmap(b))
	}
	ib.chunks, ib.cells, ib.warm, ib.small, ib.cold = nil, nil, nil, nil, nil
	return err
}
