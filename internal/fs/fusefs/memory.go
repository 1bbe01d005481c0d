package fusefs

import (
	"encoding/binary"
	"errors"
	"iter"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Memory is memory that outlives the process that serves a mount: what the next one
// must know of what the kernel and programs were given. It holds slots and logs. The
// process may be killed between any two stores: a slot is there from the store of its
// first word on, an entry of a log from that of its mark.
//
// A nil Memory does the same in the process's own memory.
type Memory struct {
	fd   int
	b    []byte
	head *[pageSize / 8]atomic.Uint64

	inbox *inbox // in the same file; empty unless it is needed

	mu   sync.Mutex // guards what follows
	free []*Slot
	hot  []int // free segments that have memory
	idle int   // so many of them were not needed since the last Trim
	cold []int // and that have none
}

// memoryFormat is the version of all that is in a Memory, what others put there
// included. What has another version is not taken up: its mount ends.
const memoryFormat = 0x756e756d_0003

// maxHeirs is how many processes take up the same memory without one that lasts: what is
// in it may be what they die of.
const maxHeirs = 10

const (
	pageSize = 4 << 10 // of the head
	maxSlots = 4 << 20 // of 64 bytes: an inode that the kernel knows takes one, and so does an open file
	// segmentSize is the piece in which logs take memory: a few of the largest entry.
	segmentSize = 4 << 20
	maxSegments = 1 << 10 // in all logs: far more than may be pending
	// keepHot is how many free segments keep their memory for good: it takes more time
	// to get than to fill.
	keepHot = 2

	memorySlots    = pageSize                                 // where slots begin
	memorySegments = memorySlots + maxSlots*slotSize          // where segments begin
	memorySize     = memorySegments + maxSegments*segmentSize // of which only what is used takes memory
)

// Words of the head.
const (
	headFormat = 0
	headLacks  = 1 // so many slots and logs did not fit; while there are any nobody can go on from here
	headSlots  = 2 // so many were ever used
	headNumber = 3 // of the latest segment
	headUsed   = 4 // so many segments were ever used
	headHeirs  = 5 // so many processes have taken it up since one lasted
	headOwner  = 6 // a hash of whose mount it is
	headInit   = 7 // what was said at INIT: its length, then its bytes

	headOwnCalls     = headFailed - headOwnCallWords // how many calls the threads have begun on the mount; see ownCallsWord
	headOwnCallWords = 256

	headFailed = pageSize/8 - 4 // 1: a guard has failed a program's call
	headInbox  = pageSize/8 - 3 // 1: the inbox has all unanswered requests
	// The word between these two belongs to release 0.5.
	headPatience = pageSize/8 - 1 // in nanoseconds
)

// Slot is a record of eight words. The first says what it is; 0 is free.
type Slot [slotSize / 8]atomic.Uint64

const slotSize = 64 // bytes

// What the first word of a slot may be. Package client has more, from SlotOthers on.
const (
	slotRequest = 1  // its unique number, and what was noted
	SlotPast    = 2  // the number by which a snapshot is shown (package snapshot)
	SlotAliases = 3  // the first of four kinds that belong to package sessionfs
	SlotRemote  = 7  // the number by which another site's volume is shown (package sitefs)
	SlotWriter  = 8  // a job that has changed such a volume
	SlotBarrier = 9  // the volume that must commit before the others (package client)
	SlotOffline = 12 // the first of four kinds that belong to package offline
	SlotOthers  = 16
)

// NewMemory returns empty memory.
func NewMemory() (*Memory, error) {
	fd, err := unix.MemfdCreate("unum-mount", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, errs.Wrap(err, "create shared memory", "")
	}
	if err := unix.Ftruncate(fd, memorySize); err != nil { // takes none before it is used
		return nil, errors.Join(errs.Wrap(err, "create shared memory", ""), unix.Close(fd))
	}
	m, err := openMemory(fd)
	if err != nil {
		return nil, err
	}
	for i := range maxSegments {
		m.cold = append(m.cold, maxSegments-1-i)
	}
	m.head[headFormat].Store(memoryFormat)
	return m, nil
}

// openMemory maps fd, which is its own from then on.
func openMemory(fd int) (*Memory, error) {
	b, err := unix.Mmap(fd, 0, memorySize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_NORESERVE)
	if err != nil {
		return nil, errors.Join(errs.Wrap(err, "map shared memory", ""), unix.Close(fd))
	}
	if err := unix.Madvise(b, unix.MADV_DONTDUMP); err != nil { // a core would have all of it, and what others wrote
		return nil, errors.Join(errs.Wrap(err, "map shared memory", ""), unix.Munmap(b), unix.Close(fd))
	}
	m := &Memory{fd: fd, b: b, head: (*[pageSize / 8]atomic.Uint64)(unsafe.Pointer(&b[0]))}
	m.inbox = &inbox{fd: fd, lacks: &m.head[headLacks]}
	return m, nil
}

// inheritMemory takes up what another process has left in fd.
func inheritMemory(fd int) (*Memory, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || !validFileSize(st.Size) {
		return nil, errors.Join(errs.E(errs.Corrupt, "take over shared memory", "", "%d bytes, want %d", st.Size, memorySize), err, unix.Close(fd))
	}
	m, err := openMemory(fd)
	if err != nil {
		return nil, err
	}
	if err := m.check(); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	for i := range headOwnCallWords {
		m.head[headOwnCalls+i].Store(0)
	}
	for i := range int(m.head[headSlots].Load()) {
		if s := m.slot(i); s[0].Load() == 0 {
			m.free = append(m.free, s)
		}
	}
	for i := maxSegments - 1; i >= 0; i-- {
		switch {
		case i >= int(m.head[headUsed].Load()): // it is not touched
			m.cold = append(m.cold, i)
		case m.segment(i)[segOwner].Load() == 0:
			m.hot = append(m.hot, i)
		}
	}
	return m, nil
}

// check reports whether another process can go on from here, and counts it.
func (m *Memory) check() error {
	no := func(class errs.Class, format string, args ...any) error {
		return errs.E(class, "take over shared memory", "", format, args...)
	}
	if f := m.head[headFormat].Load(); f != memoryFormat {
		return no(errs.NotSupported, "its format is %x, this version has %x", f, uint64(memoryFormat))
	}
	if n := m.head[headLacks].Load(); n != 0 {
		return no(errs.NoSpace, "%d entries did not fit into it", n)
	}
	if n := m.head[headHeirs].Add(1); n > maxHeirs {
		return no(errs.Corrupt, "%d processes have taken it over, and each exited soon afterwards", n-1)
	}
	if slots, segments := m.head[headSlots].Load(), m.head[headUsed].Load(); slots > maxSlots || segments > maxSegments {
		return no(errs.Corrupt, "%d slots, %d segments", slots, segments)
	}
	return nil
}

// lasts says that this process does not die of what is in the memory.
func (m *Memory) lasts() {
	if m != nil {
		m.head[headHeirs].Store(0)
	}
}

// keepsRequests reports whether requests stay in the inbox until they are answered.
func (m *Memory) keepsRequests() bool { return m != nil && m.head[headInbox].Load() != 0 }

// Close lets go of it here. It is gone when no process has it.
func (m *Memory) Close() error {
	if m == nil {
		return nil
	}
	return errors.Join(m.inbox.unmap(), unix.Munmap(m.b), unix.Close(m.fd))
}

// Discard closes the memory of a mount that has ended, once nothing refers to it. Timers of the mount's trees may
// still use their slots for a moment.
func (m *Memory) Discard() { runtime.SetFinalizer(m, (*Memory).Close) }

func (m *Memory) slot(i int) *Slot { return (*Slot)(unsafe.Pointer(&m.b[memorySlots+i*slotSize])) }

// Take returns a slot with these words.
func (m *Memory) Take(kind uint64, words ...uint64) *Slot {
	s := m.take()
	for i := 1; i < len(s); i++ {
		w := uint64(0)
		if i <= len(words) {
			w = words[i-1]
		}
		s[i].Store(w)
	}
	s[0].Store(kind)
	return s
}

func (m *Memory) take() *Slot {
	if m == nil {
		return new(Slot)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.free); n > 0 {
		s := m.free[n-1]
		m.free = m.free[:n-1]
		return s
	}
	n := m.head[headSlots].Load()
	if n == maxSlots {
		m.head[headLacks].Add(1) // until it is given back
		return new(Slot)
	}
	s := m.slot(int(n))
	s[0].Store(0)
	m.head[headSlots].Store(n + 1)
	return s
}

// Free gives a slot back; nil is none.
func (m *Memory) Free(s *Slot) {
	if s == nil {
		return
	}
	s[0].Store(0)
	if m == nil {
		return
	}
	if !m.has(s) {
		m.head[headLacks].Add(^uint64(0))
		return
	}
	m.mu.Lock()
	m.free = append(m.free, s)
	m.mu.Unlock()
}

func (m *Memory) has(s *Slot) bool {
	at, base := uintptr(unsafe.Pointer(s)), uintptr(unsafe.Pointer(&m.b[0]))
	return at >= base && at < base+memorySize
}

// Slots returns those in use. Nobody may take or free any meanwhile, but who ranges
// over them may free the one that it was given.
func (m *Memory) Slots() iter.Seq[*Slot] {
	return func(yield func(*Slot) bool) {
		if m == nil {
			return
		}
		for i := range int(m.head[headSlots].Load()) {
			if s := m.slot(i); s[0].Load() != 0 && !yield(s) {
				return
			}
		}
	}
}

// saveInit keeps the kernel's INIT request, and what it was answered.
func (m *Memory) saveInit(request, answer []byte) {
	b := m.b[(headInit+1)*8 : headOwnCalls*8]
	binary.NativeEndian.PutUint64(b, uint64(len(request)))
	n := copy(b[8:], request)
	n += copy(b[8+n:], answer)
	m.head[headInit].Store(uint64(8 + n))
}

// init returns what saveInit has kept; nothing if that cannot be.
func (m *Memory) init() (request, answer []byte) {
	b := m.b[(headInit+1)*8 : headOwnCalls*8]
	n := m.head[headInit].Load()
	if n < 8 || n > uint64(len(b)) || binary.NativeEndian.Uint64(b) > n-8 {
		return nil, nil
	}
	k := binary.NativeEndian.Uint64(b)
	return slices.Clone(b[8:][:k]), slices.Clone(b[8+k : n])
}

// Words of a segment's head, and of an entry's.
const (
	segOwner  = 0 // whose log it is of, and 1; 0: it is free
	segNumber = 1 // later ones have greater numbers
	segHead   = 16

	entrySize = 0 // with its head; 0: the last was before it
	entryDone = 1
	entryHead = 16
)

func (m *Memory) segment(i int) *[2]atomic.Uint64 { return m.words(i, 0) }

// words returns two words at a place in a segment.
func (m *Memory) words(i, at int) *[2]atomic.Uint64 {
	return (*[2]atomic.Uint64)(unsafe.Pointer(&m.b[memorySegments+i*segmentSize+at]))
}

// Has reports whether an entry was there, or had been and was dropped. It is for places
// that an earlier process has noted before it marked the entry, and must be asked before
// anything is dropped.
func (m *Memory) Has(at uint64) bool {
	for i := range int(m.head[headUsed].Load()) {
		if w := m.segment(i); w[segOwner].Load() != 0 && w[segNumber].Load() == at>>32 {
			return m.words(i, int(uint32(at)))[entryDone].Load() != 0
		}
	}
	return true
}

// Log is a list of entries in a Memory, which are dropped from its beginning.
type Log struct {
	m     *Memory
	owner uint64
	size  atomic.Int64

	mu    sync.Mutex
	segs  []segment
	lacks uint64 // not 0: an entry before this place did not fit
}

type segment struct {
	i      int // its place
	number uint64
	end    int  // of the entries in it
	closed bool // for further ones
}

// Log returns the log of an owner, with what an earlier process has left in it.
func (m *Memory) Log(owner uint64) *Log {
	l := &Log{m: m, owner: owner}
	if m == nil {
		return l
	}
	for i := range int(m.head[headUsed].Load()) {
		if w := m.segment(i); w[segOwner].Load() == owner+1 {
			l.segs = append(l.segs, segment{i: i, number: w[segNumber].Load(), closed: true})
		}
	}
	slices.SortFunc(l.segs, func(a, b segment) int { return int(a.number) - int(b.number) })
	for range l.Entries() { // counts
	}
	return l
}

// Entries returns them in order, each with the least cut that has it, after Log and before the
// first Add.
func (l *Log) Entries() iter.Seq2[uint64, []byte] {
	return func(yield func(uint64, []byte) bool) {
		l.size.Store(0)
		for i := range l.segs {
			s := &l.segs[i]
			s.end = segHead
			for s.end+entryHead <= segmentSize {
				w := l.m.words(s.i, s.end)
				n := int(w[entrySize].Load())
				if n < entryHead || n > segmentSize-s.end {
					break
				}
				b := l.m.b[memorySegments+s.i*segmentSize+s.end:][entryHead:n]
				s.end += n
				l.size.Add(int64(n))
				if w[entryDone].Load() != 0 && !yield(s.number, b) {
					return
				}
			}
		}
	}
}

// Add makes room for an entry of n bytes, to be filled and then marked by done. It
// stays where it is until it is dropped. at is its place for Has. If it does not fit b
// is nil: it is as if it were there, but until it would have been dropped no other
// process can take this memory up.
func (l *Log) Add(n int) (b []byte, at uint64, done func()) {
	if l.m == nil {
		return nil, 0, func() {}
	}
	n = (n + entryHead + 7) &^ 7
	l.mu.Lock()
	defer l.mu.Unlock()
	if k := len(l.segs); k == 0 || l.segs[k-1].closed || l.segs[k-1].end+n > segmentSize {
		if n > segmentSize-segHead || !l.grow() {
			if l.lacks == 0 {
				l.m.head[headLacks].Add(1)
			}
			l.lacks = l.m.head[headNumber].Add(1)
			return nil, 0, func() {}
		}
	}
	s := &l.segs[len(l.segs)-1]
	w := l.m.words(s.i, s.end)
	if end := s.end + n; end+entryHead <= segmentSize {
		l.m.words(s.i, end)[entrySize].Store(0) // what an earlier use has left there
	}
	w[entryDone].Store(0)
	w[entrySize].Store(uint64(n))
	b = l.m.b[memorySegments+s.i*segmentSize+s.end:][entryHead:n]
	at = s.number<<32 | uint64(s.end)
	s.end += n
	l.size.Add(int64(n))
	return b, at, func() { w[entryDone].Store(1) }
}

// grow adds a segment. The caller holds l.mu.
func (l *Log) grow() bool {
	m := l.m
	m.mu.Lock()
	from := &m.hot
	if len(*from) == 0 {
		from = &m.cold
	}
	k := len(*from) - 1
	if k < 0 {
		m.mu.Unlock()
		return false
	}
	i, cold := (*from)[k], from == &m.cold
	*from = (*from)[:k]
	m.idle = min(m.idle, len(m.hot))
	m.mu.Unlock()
	if cold { // all at once: a fault for each page costs much more
		err := unix.Madvise(m.b[memorySegments+i*segmentSize:][:segmentSize], unix.MADV_POPULATE_WRITE)
		if err != nil {
			m.mu.Lock()
			m.cold = append(m.cold, i)
			m.mu.Unlock()
			return false
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if i >= int(m.head[headUsed].Load()) {
		m.segment(i)[segOwner].Store(0)
		m.head[headUsed].Store(uint64(i) + 1)
	}
	number := m.head[headNumber].Add(1)
	m.words(i, segHead)[entrySize].Store(0)
	w := m.segment(i)
	w[segNumber].Store(number)
	w[segOwner].Store(l.owner + 1)
	l.segs = append(l.segs, segment{i: i, number: number, end: segHead})
	return true
}

// Holds reports whether an entry at a place of Add's is in the log.
func (l *Log) Holds(at uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.segs, func(s segment) bool { return s.number == at>>32 })
}

// Cut returns a place between the entries so far and later ones, for Drop.
func (l *Log) Cut() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	cut := l.lacks
	if k := len(l.segs); k > 0 {
		l.segs[k-1].closed = true
		cut = max(cut, l.segs[k-1].number)
	}
	return cut
}

// Drop forgets the entries before a cut. Their memory is used again when free has been
// called.
func (l *Log) Drop(cut uint64) (free func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lacks != 0 && l.lacks <= cut {
		l.lacks = 0
		l.m.head[headLacks].Add(^uint64(0))
	}
	var dropped []int
	for len(l.segs) > 0 && l.segs[0].number <= cut {
		s := l.segs[0]
		l.segs = l.segs[1:]
		l.size.Add(int64(segHead - s.end))
		l.m.segment(s.i)[segOwner].Store(0)
		dropped = append(dropped, s.i)
	}
	return func() {
		if len(dropped) > 0 {
			l.m.mu.Lock()
			l.m.hot = append(l.m.hot, dropped...)
			l.m.mu.Unlock()
		}
	}
}

// Trim gives back the memory that was not needed since it was called last.
func (m *Memory) Trim() {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for ; m.idle > keepHot; m.idle-- {
		i := m.hot[0] // the latest is at the end
		if err := unix.Fallocate(m.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(memorySegments+i*segmentSize), segmentSize); err != nil {
			break
		}
		m.hot, m.cold = m.hot[1:], append(m.cold, i)
	}
	m.idle = len(m.hot)
}

// Size returns how many bytes the entries take.
func (l *Log) Size() int64 { return l.size.Load() }

// Copy returns the memory as the next process would find it if this one were killed now,
// while nobody uses it. It is for tests.
func (m *Memory) Copy() (*Memory, error) {
	n, err := NewMemory()
	if err != nil {
		return nil, err
	}
	copy(n.b, m.b[:memorySlots+int(m.head[headSlots].Load())*slotSize])
	copy(n.b[memorySegments:], m.b[memorySegments:][:int(m.head[headUsed].Load())*segmentSize])
	fd, err := unix.FcntlInt(uintptr(n.fd), unix.F_DUPFD_CLOEXEC, 3)
	if err = errors.Join(err, n.Close()); err != nil {
		return nil, err
	}
	return inheritMemory(fd)
}
