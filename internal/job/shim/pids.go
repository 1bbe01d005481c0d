package shim

import (
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/kernel"
)

// Numbers are the process numbers that a job may take its own from. Files in the tree are
// named after processes (name.$$), so no two live processes of the cluster's jobs have one
// number, though each job has a PID namespace. The record gives each node pages of numbers;
// a job takes a range there before its program starts, and the next before that one is used
// up. What is taken is locked in a file of the node (NumbersFD), one byte for each number:
// the lock ends with the shim and not with the daemon, which also holds it until nothing
// of the job is left.
type Numbers struct {
	Pages []uint32 `cbor:"3,keyasint,omitempty"` // of PageSize numbers each; key 1 had larger pages
	Turn  uint32   `cbor:"2,keyasint"`           // counts the jobs of the node: each looks further on first
}

const (
	// PageSize is how many process numbers a page has: Linux has enough for a thousand nodes.
	PageSize = 1 << 12
	// OwnNumbers is the end of the numbers that are the machines' own, and belong to no page.
	OwnNumbers = 1 << 15
	// RangeSize is how many process numbers a job takes at a time.
	RangeSize = 1 << 10
	// numberStep is how much further a job begins where another one of its node has begun.
	numberStep = 4
	// firstFree is where Linux begins again when a namespace has used up its numbers.
	firstFree = 300
)

// ranges returns how many there are.
func (n *Numbers) ranges() int { return len(n.Pages) * (PageSize / RangeSize) }

// at returns the first number of a range.
func (n *Numbers) at(i int) int {
	const each = PageSize / RangeSize
	return int(n.Pages[i/each])*PageSize + i%each*RangeSize
}

// walk is a job's way through the ranges: rules only.
type walk struct {
	Numbers
	lock func(first int) bool // takes a range, unless another job has it
	free func(first int)

	now     int   // the present range; -1: none, the job has the machines' numbers
	from    int   // the first number of those that lead up to its end without a gap
	before  []int // ranges in which processes may live yet
	crowded bool  // most ranges were taken
}

// begin returns the job's first number, and the end of its range.
func (w *walk) begin() (first, end int) {
	w.now = -1
	if n := w.ranges(); n > 0 {
		turn := int(w.Turn)
		if w.take(turn % n) {
			w.from = w.at(w.now)
			return w.from + turn/n*numberStep%(RangeSize/2), w.end()
		}
	}
	// Where another that has none hardly ever is.
	return firstFree + int(w.Turn*2654435761>>16)%(OwnNumbers/2), OwnNumbers
}

// end returns that of the present range.
func (w *walk) end() int { return w.at(w.now) + RangeSize }

// take makes the first range that is free from i on the present one. One that is the job's
// already is free.
func (w *walk) take(i int) bool {
	n := w.ranges()
	for k := range n {
		if r := (i + k) % n; w.lock(w.at(r)) {
			w.now, w.crowded = r, k > n/2
			return true
		}
	}
	w.crowded = n > 0
	return false
}

// next looks at the last number that was given. When half of the range is used up it takes the
// next one that is free, which may be the same again, and returns its end and where to go on;
// first 0: where the job is. live tells the numbers of all processes.
func (w *walk) next(last int, live func() []int) (first, end int, moved bool) {
	was := w.now
	within := was >= 0 && last >= w.from-1 && last < w.end()
	if within && w.end()-last > RangeSize/2 {
		return 0, 0, false
	}
	if len(w.before) > 0 {
		used := map[int]bool{}
		for _, pid := range live() {
			used[pid/RangeSize] = true
		}
		w.before = slices.DeleteFunc(w.before, func(r int) bool {
			if used[w.at(r)/RangeSize] {
				return false
			}
			w.free(w.at(r))
			return true
		})
	}
	if !w.take(was + 1) { // so it has had none
		return firstFree, OwnNumbers, last >= OwnNumbers
	}
	if was >= 0 {
		w.before = append(w.before, was)
	}
	w.before = slices.DeleteFunc(w.before, func(r int) bool { return r == w.now })
	if within && w.at(w.now) == w.at(was)+RangeSize {
		return 0, w.end(), true
	}
	w.from = w.at(w.now)
	return w.from, w.end(), true
}

// The pause between two looks at a job's numbers: so long that a quarter of a range is used
// meanwhile, within these bounds. A job that has forked little may begin to in any of them.
const (
	numbersFirst = 25 * time.Millisecond  // until the first look: most commands have ended
	numbersLeast = 5 * time.Millisecond   // between two looks at a job that forks as fast as it can: 100,000 times a second are seen in time
	numbersMost  = 250 * time.Millisecond // between two looks at a quiet one: it may then fork 2000 times a second at once
)

// numbers has the kernel give the processes of one job their numbers.
type numbers struct {
	mu    sync.Mutex // guards what follows
	walk  walk
	procs procs
	over  bool // the job is
	last  int  // its sys/kernel/ns_last_pid
	seen  int  // the last number when it was looked at
	pause time.Duration
	timer *time.Timer
}

// number begins to. It returns nil where the kernel cannot be told numbers: they are then as
// it gives them.
func number(n Numbers, p procs) *numbers {
	last, err := unix.Openat(int(p.dir.Fd()), "sys/kernel/ns_last_pid", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	s := &numbers{procs: p, last: last, pause: numbersFirst, walk: walk{Numbers: n,
		lock: func(first int) bool { return lockNumbers(unix.F_WRLCK, first, RangeSize) == nil },
		free: func(first int) { lockNumbers(unix.F_UNLCK, first, RangeSize) }}}
	s.mu.Lock() // the first look may come at once, when the machine is busy
	defer s.mu.Unlock()
	s.set(s.walk.begin())
	s.timer = time.AfterFunc(s.pause, s.look)
	return s
}

// lockNumbers locks or unlocks numbers of the node; length 0: all from first on.
func lockNumbers(kind int16, first, length int) error {
	return unix.FcntlFlock(NumbersFD, unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Whence: io.SeekStart, Start: int64(first), Len: int64(length)})
}

// numberLimit is that of the shim's namespace: no process gets this number or a higher one. The job
// before has left it as it was there.
var numberLimit = 1 << 22

// set has the next process get the number first, and none one from end on, where the kernel can do
// that; first 0: the next number. The order is such that none gets another meanwhile.
func (s *numbers) set(first, end int) {
	if end > numberLimit {
		s.setLimit(end)
	}
	if first > 0 {
		unix.Pwrite(s.last, strconv.AppendInt(nil, int64(first-1), 10), 0)
		s.seen = first - 1
	}
	if end < numberLimit {
		s.setLimit(end)
	}
}

func (s *numbers) setLimit(end int) {
	if !kernel.HasNamespacePIDMax() { // the write would change the machine's limit
		return
	}
	fd, err := unix.Openat(int(s.procs.dir.Fd()), "sys/kernel/pid_max", unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)
	if _, err := unix.Write(fd, strconv.AppendInt(nil, int64(end), 10)); err == nil {
		numberLimit = end
	}
}

// look sees to it that the numbers do not run out.
func (s *numbers) look() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over {
		return
	}
	var b [16]byte
	n, _ := unix.Pread(s.last, b[:], 0)
	last, err := strconv.Atoi(strings.TrimSpace(string(b[:max(n, 0)])))
	if err != nil {
		return // cannot be: it was written
	}
	used := last - s.seen
	s.seen = last
	if first, end, moved := s.walk.next(last, s.procs.live); moved {
		s.set(first, end)
	}
	if used < 0 {
		used = RangeSize
	}
	s.pause = max(numbersLeast, min(s.pause*(RangeSize/4)/time.Duration(max(used, 1)), 2*s.pause, numbersMost))
	s.timer.Reset(s.pause)
}

// crowded reports whether the node has few numbers left.
func (s *numbers) crowded() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.walk.crowded
}

// close gives the numbers back. All processes of the job are dead.
func (s *numbers) close() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer.Stop()
	unix.Close(s.last)
	s.over = true
	lockNumbers(unix.F_UNLCK, 0, 0)
}
