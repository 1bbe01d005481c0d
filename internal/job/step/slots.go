package step

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
)

const (
	// firstPause is how soon a waiting step looks again. The pause doubles each time.
	firstPause = 2 * time.Millisecond
	// headPause bounds the pause of the step that is next, and so the time for which a CPU stays idle.
	headPause = 20 * time.Millisecond
	// linePause bounds the pause of the steps behind it, which can be hundreds.
	linePause = 250 * time.Millisecond

	// keyBase makes a System V key from a job's ID that the job's programs are unlikely to use.
	keyBase = 0x756e756d
)

// slot holds the PID of its owner, or 0. A slot whose owner has died is free.
type slot = atomic.Int32

// board is the memory that the steps of a job share. It stays mapped until the process ends.
type board struct {
	steps      *atomic.Int32 // how many have begun
	head       *slot         // only its owner takes other slots, so that a large step is not overtaken for ever
	cpus, gpus [][]slot      // for each node
}

// Key returns the System V key of the memory that a job's steps share.
func Key(job uint64) int { return int(int32(keyBase + job)) }

func (a *Allocation) board() (*board, error) {
	words := 2 + len(a.Hosts)*a.cpus + len(slices.Concat(a.gpus...))
	id, err := unix.SysvShmGet(Key(a.Job), words*int(unsafe.Sizeof(slot{})), unix.IPC_CREAT|0o600)
	var memory []byte
	if err == nil {
		memory, err = unix.SysvShmAttach(id, 0, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open the shared memory that counts the steps of job %d: %w", a.Job, err)
	}
	all := unsafe.Slice((*slot)(unsafe.Pointer(&memory[0])), words)
	b, rest := &board{steps: &all[0], head: &all[1]}, all[2:]
	for node, gpus := range a.gpus {
		b.cpus, b.gpus = append(b.cpus, rest[:a.on(node).cpus]), append(b.gpus, rest[a.cpus:][:len(gpus)])
		rest = rest[a.cpus+len(gpus):]
	}
	return b, nil
}

// liveness remembers which processes were found alive.
type liveness map[int32]bool

func (l liveness) alive(pid int32) bool {
	alive, known := l[pid]
	if !known && pid != 0 {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		zombie := bytes.HasPrefix(stat[bytes.LastIndexByte(stat, ')')+1:], []byte(" Z"))
		alive = !errors.Is(err, os.ErrNotExist) && !zombie
		l[pid] = alive
	}
	return alive
}

// free returns the places of the free slots.
func (l liveness) free(slots []slot) (places []int) {
	for i := range slots {
		if !l.alive(slots[i].Load()) {
			places = append(places, i)
		}
	}
	return places
}

// placement is where one part runs.
type placement struct {
	node       int
	cpus, gpus []int // places of slots
}

// choose places the parts on the nodes with the most free CPUs. With overlap, it regards all slots as free.
func (b *board) choose(s *shape, overlap bool) ([]placement, bool) {
	var open []placement
	live, smallest := liveness{}, slices.MinFunc(s.parts, func(a, b size) int { return cmp.Or(a.cpus-b.cpus, a.gpus-b.gpus) })
	for _, node := range s.allowed {
		cpus, gpus := b.cpus[node], b.gpus[node]
		if overlap {
			cpus, gpus = make([]slot, len(cpus)), make([]slot, len(gpus))
		}
		if p := (placement{node, live.free(cpus), live.free(gpus)}); len(p.cpus) >= smallest.cpus && len(p.gpus) >= smallest.gpus {
			open = append(open, p)
		} else if slices.Contains(s.required, node) {
			return nil, false
		}
	}
	if len(open) < len(s.parts) {
		return nil, false
	}
	merit := func(p placement) int {
		if slices.Contains(s.required, p.node) {
			return MaxCount + 1
		}
		return len(p.cpus)
	}
	slices.SortStableFunc(open, func(a, b placement) int { return merit(b) - merit(a) })
	open = open[:len(s.parts)]
	slices.SortFunc(open, func(a, b placement) int { return a.node - b.node })
	for i, need := range s.parts {
		p := &open[i]
		if len(p.cpus) < need.cpus || len(p.gpus) < need.gpus {
			return nil, false
		}
		p.cpus, p.gpus = p.cpus[:need.cpus], p.gpus[:need.gpus]
	}
	return open, true
}

// take waits for the slots of a step. It calls pause between attempts, and gives up if that returns false.
func (b *board) take(s *shape, pause func(time.Duration) bool) (places []placement, ok bool) {
	self := int32(os.Getpid())
	retry := func(longest time.Duration, attempt func() bool) bool {
		for pauses := backoff.New(firstPause, longest); !attempt(); {
			if !pause(pauses.Next()) {
				return false
			}
		}
		return true
	}
	if !retry(linePause, func() bool {
		owner := b.head.Load()
		return (owner == self || !liveness{}.alive(owner)) && b.head.CompareAndSwap(owner, self)
	}) {
		return nil, false
	}
	defer b.head.Store(0)
	if !retry(headPause, func() bool { places, ok = b.choose(s, false); return ok }) {
		return nil, false
	}
	b.mark(places, self)
	return places, true
}

func (b *board) mark(places []placement, owner int32) {
	for _, p := range places {
		for _, i := range p.cpus {
			b.cpus[p.node][i].Store(owner)
		}
		for _, i := range p.gpus {
			b.gpus[p.node][i].Store(owner)
		}
	}
}
