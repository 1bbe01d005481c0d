package ringbuf

import (
	"context"
	"errors"
	"io"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// Streams of a command: its descriptors 0, 1 and 2. A terminal has 0 and 1.
	Streams = 3
	// Files is how many descriptors a keeper has of a Set: its memory and a bell.
	Files = 2
	// Size is how many bytes of a stream a ring holds: 1 Gbit/s over 8 ms.
	Size = 1 << 20
	// piece is how many bytes are put in or taken at once: the other side goes on
	// meanwhile.
	piece = 64 << 10
	// headRoom is the memory in front of the rings, for their heads.
	headRoom = 4 << 10
)

// The two processes at a ring.
const (
	keeper = iota
	daemon
)

var (
	// ErrGone says that nobody takes more of the stream.
	ErrGone = errors.New("the stream no longer has a reader")
	// ErrBroken says that the offsets in the memory cannot be.
	ErrBroken = errs.E(errs.Corrupt, "", "", "the shared memory of the command's streams is damaged")
)

// head is the part of a ring that both sides write.
type head struct {
	put   atomic.Uint64 // offset up to which bytes are there
	_     [56]byte      // the two are written by different processors
	taken atomic.Uint64 // offset up to which they may be written over
	_     [56]byte
	end   atomic.Uint64 // the length of the stream plus one; 0: not known yet
	gone  atomic.Uint32 // 1: nobody takes more
	waits [2]atomic.Uint32
	cut   atomic.Uint64 // the latest offset at which what was written at once may be cut: more follows at once
	used  atomic.Uint64 // see Use
	_     [88]byte
}

// memory is that of a Set.
type memory struct{ b []byte }

func (m *memory) head(n byte) *head {
	return (*head)(unsafe.Pointer(&m.b[int(n)*int(unsafe.Sizeof(head{}))]))
}

func (m *memory) ring(n byte) []byte { return m.b[headRoom+int(n)*Size:][:Size:Size] }

// Ring is one side's view of a ring.
type Ring struct {
	s     *Set
	n     byte
	lent  *memory       // where the piece is that Room or Next has returned last
	news  chan struct{} // one that came
	gone  chan struct{} // closed when nobody takes more
	heard bool          // gone is closed; listen's
	uses  chan struct{} // one change of used
	used  uint64        // as it was seen last; listen's
}

// Set are the streams of one command.
type Set struct {
	Rings [Streams]*Ring

	me int
	wg sync.WaitGroup // listen

	mu   sync.RWMutex // guards what follows, which changes when a keeper moves
	mem  *memory
	file *os.File        // of the bell
	bell syscall.RawConn // a ring's number comes when the other side has changed something there
}

func newSet(me int) *Set {
	s := &Set{me: me}
	for i := range s.Rings {
		s.Rings[i] = &Ring{s: s, n: byte(i), news: make(chan struct{}, 1), gone: make(chan struct{}), uses: make(chan struct{}, 1)}
	}
	return s
}

// New makes the streams of a command: the daemon's Set, and the descriptors from which its
// keeper makes his.
func New() (*Set, []*os.File, error) {
	mem, err := newMemory()
	if err != nil {
		return nil, nil, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		mem.Close()
		return nil, nil, &os.SyscallError{Syscall: "socketpair", Err: err}
	}
	unix.SetsockoptInt(pair[daemon], unix.SOL_SOCKET, unix.SO_PASSRIGHTS, 0) // listen in package socket says why
	files := []*os.File{mem, os.NewFile(uintptr(pair[keeper]), "bell")}
	s := newSet(daemon)
	if err := s.enter(mem, os.NewFile(uintptr(pair[daemon]), "bell")); err != nil {
		Close(files)
		return nil, nil, err
	}
	return s, files, nil
}

func newMemory() (*os.File, error) {
	flags := unix.MFD_CLOEXEC | unix.MFD_ALLOW_SEALING
	fd, err := unix.MemfdCreate("unum-streams", flags|unix.MFD_NOEXEC_SEAL)
	if err == unix.EINVAL { // a kernel before 6.3
		fd, err = unix.MemfdCreate("unum-streams", flags)
	}
	if err != nil {
		return nil, &os.SyscallError{Syscall: "memfd_create", Err: err}
	}
	f := os.NewFile(uintptr(fd), "streams")
	if err := f.Truncate(headRoom + Streams*Size); err != nil {
		f.Close()
		return nil, err
	}
	// A keeper who could shrink it would end the daemon.
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL); err != nil {
		f.Close()
		return nil, &os.SyscallError{Syscall: "fcntl", Err: err}
	}
	return f, nil
}

// Close closes descriptors.
func Close(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}

// Open makes a keeper's Set of the descriptors from New, which it closes.
func Open(files []*os.File) (*Set, error) {
	s := newSet(keeper)
	if err := s.Move(files); err != nil {
		return nil, err
	}
	return s, nil
}

// Move has a keeper go on with a Set of the next daemon, by its descriptors from New, which
// it closes. What was on its way is there when it returns. The daemon before must be gone,
// or be done with its Set, which is waited for.
func (s *Set) Move(files []*os.File) error {
	if len(files) != Files {
		Close(files)
		return errs.E(errs.NotSupported, "", "", "the daemon is another version: it sent %d descriptors for the command's streams, not %d", len(files), Files).
			WithRemedy("unum down, then unum up")
	}
	defer files[0].Close()
	return s.enter(files[0], files[1])
}

// enter has the Set use other memory, with what is in its own, and another bell.
func (s *Set) enter(mem, bell *os.File) error {
	b, err := unix.Mmap(int(mem.Fd()), 0, headRoom+Streams*Size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		bell.Close()
		return &os.SyscallError{Syscall: "mmap", Err: err}
	}
	rc, err := bell.SyscallConn()
	if err != nil {
		bell.Close()
		unix.Munmap(b)
		return err
	}
	s.wg.Wait() // the other side has closed its bell
	s.mu.Lock()
	before, silent := s.mem, s.file
	s.mem, s.file, s.bell = &memory{b}, bell, rc
	if before != nil {
		s.mem.fill(before)
	}
	s.mu.Unlock()
	if before != nil {
		silent.Close()
		runtime.AddCleanup(before, func(b []byte) { unix.Munmap(b) }, before.b) // a piece of it may be lent
	}
	all := make([]byte, Streams)
	for i := range all {
		all[i] = byte(i)
	}
	s.wg.Go(func() { s.listen(bell, all) })
	s.call(all) // the other side may have looked before all was there
	return nil
}

// fill copies the streams, with what is on its way, from other memory that nobody changes.
func (m *memory) fill(from *memory) {
	for n := range byte(Streams) {
		h, was := m.head(n), from.head(n)
		at, put := was.taken.Load(), was.put.Load()
		h.taken.Store(at)
		h.put.Store(put)
		h.end.Store(was.end.Load())
		h.gone.Store(was.gone.Load())
		h.cut.Store(was.cut.Load())
		h.used.Store(was.used.Load())
		for at < put {
			i := at % Size
			at += uint64(copy(m.ring(n)[i:], from.ring(n)[i:min(i+put-at, Size)]))
		}
	}
}

// Close lets go of the memory, which nobody here may use any more.
func (s *Set) Close() {
	s.file.Close()
	s.wg.Wait()
	unix.Munmap(s.mem.b)
}

// look lets the goroutine that waits here look again.
func (r *Ring) look() {
	select {
	case r.news <- struct{}{}:
	default:
	}
}

// listen hears the other side's bell until it is closed. It looks at the rings named
// first.
func (s *Set) listen(bell *os.File, first []byte) {
	var b [16]byte
	for news := first; ; {
		for _, n := range news {
			if int(n) >= Streams {
				continue // a keeper may say anything
			}
			r := s.Rings[n]
			if !r.heard && r.refused() {
				r.heard = true
				close(r.gone)
			}
			r.noteUse()
			r.look()
		}
		n, err := bell.Read(b[:])
		if err != nil {
			return
		}
		news = b[:n]
	}
}

// call rings the other side's bell for some rings. It has room for more than one word
// for each, and no more is said until that was heard: a full one never will be.
func (s *Set) call(rings []byte) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	s.bell.Control(func(fd uintptr) {
		unix.SendmsgN(int(fd), rings, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	})
}

// read calls f with the head where it is now.
func (r *Ring) read(f func(*head)) {
	r.s.mu.RLock()
	defer r.s.mu.RUnlock()
	f(r.s.mem.head(r.n))
}

// change is read for an f that changes something, of which the other side is told if it
// waits for that.
func (r *Ring) change(f func(*head)) {
	waits := false
	r.read(func(h *head) {
		f(h)
		waits = h.waits[1-r.s.me].Swap(0) != 0
	})
	if waits {
		r.s.call([]byte{r.n})
	}
}

// await returns when ok is true, or ctx has ended.
func (r *Ring) await(ctx context.Context, ok func(*head) bool) error {
	for {
		over := false
		r.read(func(h *head) {
			if over = ok(h); !over {
				h.waits[r.s.me].Store(1)
				over = ok(h)
			}
		})
		if over {
			return nil
		}
		select {
		case <-r.news:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// lend returns up to n bytes of the ring from the offset on. They stay where they are until
// more are lent.
func (r *Ring) lend(at, n uint64) []byte {
	r.s.mu.RLock()
	defer r.s.mu.RUnlock()
	r.lent = r.s.mem
	at %= Size
	return r.lent.ring(r.n)[at:min(at+min(n, piece), Size)]
}

// Room waits for room and returns a piece of it, to be filled from its beginning.
func (r *Ring) Room(ctx context.Context) ([]byte, error) {
	var at, n uint64
	gone := false
	err := r.await(ctx, func(h *head) bool {
		at, gone = h.put.Load(), h.gone.Load() != 0
		n = Size - (at - h.taken.Load())
		return n != 0 || gone
	})
	switch {
	case err != nil:
		return nil, err
	case gone:
		return nil, ErrGone
	case n > Size:
		return nil, ErrBroken
	}
	return r.lend(at, n), nil
}

// Put counts n bytes that were written into Room.
func (r *Ring) Put(n int) { r.PutPart(n, false) }

// PutPart is Put that says whether more bytes are on their way, which may belong to the last.
func (r *Ring) PutPart(n int, more bool) {
	r.change(func(h *head) {
		if more {
			h.cut.Store(h.put.Load() + uint64(n))
		}
		if now := r.s.mem; now != r.lent { // the Set has moved meanwhile
			at := h.put.Load() % Size
			copy(now.ring(r.n)[at:], r.lent.ring(r.n)[at:at+uint64(n)])
		}
		h.put.Add(uint64(n))
	})
}

// At is the offset up to which bytes are there.
func (r *Ring) At() (at uint64) {
	r.read(func(h *head) { at = h.put.Load() })
	return at
}

// More reports whether bytes after the offset are there, or on their way.
func (r *Ring) More(at uint64) (more bool) {
	r.read(func(h *head) { more = h.put.Load() > at || h.cut.Load() >= at })
	return more
}

// PartReader is a file of a keeper's that can tell whether it has more just now.
type PartReader interface{ More() bool }

// PartWriter is one that wants to know when more follows at once.
type PartWriter interface {
	WritePart(p []byte) (int, error)
}

// End says how long the stream is; the last of it may be still to come.
func (r *Ring) End(length uint64) {
	r.change(func(h *head) { h.end.Store(length + 1) })
	r.look()
}

// Over reports whether nothing more is to be put in: all is there, or nobody wants
// the rest.
func (r *Ring) Over() (over bool) {
	r.read(func(h *head) { over = h.end.Load() == h.put.Load()+1 || h.gone.Load() != 0 })
	return over
}

// Next waits for bytes at the offset and returns some of them; io.EOF when the
// stream ends there.
func (r *Ring) Next(ctx context.Context, at uint64) ([]byte, error) {
	var n uint64
	err := r.await(ctx, func(h *head) bool {
		n = h.put.Load() - at
		return n != 0 || h.end.Load() == at+1
	})
	switch {
	case err != nil:
		return nil, err
	case n == 0:
		return nil, io.EOF
	case n > Size:
		return nil, ErrBroken
	}
	return r.lend(at, n), nil
}

// Take gives up the room of what comes before the offset.
func (r *Ring) Take(at uint64) (err error) {
	r.change(func(h *head) {
		from := h.taken.Load()
		if n := h.put.Load() - from; n > Size || at-from > n {
			err = ErrBroken
			return
		}
		h.taken.Store(at)
	})
	return err
}

// Taken is the offset up to which the room has been given up.
func (r *Ring) Taken() (at uint64) {
	r.read(func(h *head) { at = h.taken.Load() })
	return at
}

// AwaitTaken waits until Taken has reached the offset. It fails with ErrGone if that will not happen.
func (r *Ring) AwaitTaken(ctx context.Context, at uint64) error {
	err := r.await(ctx, func(h *head) bool { return h.taken.Load() >= at || h.gone.Load() != 0 })
	if err == nil && r.Taken() < at {
		return ErrGone
	}
	return err
}

// Skip is Take for an offset whose bytes may be still to come.
func (r *Ring) Skip(ctx context.Context, to uint64) error {
	for {
		at := min(to, r.At())
		if err := r.Take(at); err != nil || at == to {
			return err
		}
		if _, err := r.Next(ctx, at); err == io.EOF {
			return ErrBroken
		} else if err != nil {
			return err
		}
	}
}

// Refuse says that nobody takes more, which Room fails with on either side.
func (r *Ring) Refuse() {
	r.read(func(h *head) { h.gone.Store(1) })
	r.look()
	r.s.call([]byte{r.n})
}

func (r *Ring) refused() (yes bool) {
	r.read(func(h *head) { yes = h.gone.Load() != 0 })
	return yes
}

// Gone is closed when the other side has refused the rest.
func (r *Ring) Gone() <-chan struct{} { return r.gone }

// Fill is a keeper's: it puts in what f gives. Whatever ends f ends the stream;
// ErrGone means that nobody wants the rest.
func (r *Ring) Fill(f io.Reader) error { return r.FillUntil(context.Background(), f) }

// FillUntil is Fill that can be broken off, and begun again: when ctx has ended, an error of f
// is not the stream's end.
func (r *Ring) FillUntil(ctx context.Context, f io.Reader) error {
	for {
		p, err := r.Room(ctx)
		if err != nil {
			return err
		}
		n, err := f.Read(p)
		if parts, is := f.(PartReader); n > 0 {
			r.PutPart(n, is && n == len(p) && parts.More())
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			r.End(r.At())
			if err == io.EOF {
				err = nil
			}
			return err
		}
	}
}

// Drain is a keeper's: it writes to f what comes, until the stream ends, or f does,
// which the other side is then told.
func (r *Ring) Drain(f io.Writer) error { return r.DrainUntil(context.Background(), f) }

// DrainUntil is to Drain what FillUntil is to Fill.
func (r *Ring) DrainUntil(ctx context.Context, f io.Writer) error {
	var at uint64
	r.read(func(h *head) { at = h.taken.Load() })
	for {
		p, err := r.Next(ctx, at)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		write := f.Write
		if parts, is := f.(PartWriter); is && r.More(at+uint64(len(p))) {
			write = parts.WritePart
		}
		n, err := write(p)
		at += uint64(n)
		if terr := r.Take(at); terr != nil {
			return terr
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			r.Refuse()
			return err
		}
	}
}

// Rest is a keeper's who neither puts nor takes just now: it returns what is in the ring, and at
// which offset that begins.
func (r *Ring) Rest() (at uint64, rest []byte) {
	var put uint64
	r.read(func(h *head) { at, put = h.taken.Load(), h.put.Load() })
	for n := min(put-at, Size); uint64(len(rest)) < n; {
		rest = append(rest, r.lend(at+uint64(len(rest)), n-uint64(len(rest)))...)
	}
	return at, rest
}

// Seed is a keeper's who has used the ring no more than the daemon: it goes on where another
// node's was, with the Rest of that.
func (r *Ring) Seed(at uint64, rest []byte) error {
	if len(rest) > Size {
		return ErrBroken
	}
	for n := 0; n < len(rest); {
		n += copy(r.lend(at+uint64(n), uint64(len(rest)-n)), rest[n:])
	}
	r.change(func(h *head) {
		h.taken.Store(at)
		h.put.Store(at + uint64(len(rest)))
	})
	return nil
}
