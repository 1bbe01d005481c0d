package snapshot

import (
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// Inodes is where the inodes of all past volumes begin.
const Inodes = 2 * ids.Synthetic

// Numbers of past volumes: an inode's has no more bits. The one before first has inodes that
// package fusefs uses for itself.
const (
	first = 2*(ids.MaxVolume+1) + 1
	last  = first + 1<<23 - 2
)

// place is what a past volume is: a snapshot, or with id 0 the list of a volume's.
type place struct {
	volume ids.Volume
	id     uint64
}

// numbers has the past volumes that this mount has shown.
type numbers struct {
	memory *fusefs.Memory

	mu     sync.Mutex // guards what follows
	places map[ids.Volume]place
	shown  map[place]ids.Volume
	next   ids.Volume
	held   map[ids.Volume]*heldNumber
	free   []ids.Volume
}

// heldNumber is reused when the kernel has forgotten its inodes, because a mirror needs a new one for each update.
type heldNumber struct {
	lookups uint64
	slot    *fusefs.Slot
}

// Words of a slot.
const (
	slotShown = 1 + iota
	slotVolume
	slotID
)

// newNumbers takes up those that an earlier process has given.
func newNumbers(m *fusefs.Memory) *numbers {
	n := &numbers{memory: m, places: map[ids.Volume]place{}, shown: map[place]ids.Volume{}, next: first, held: map[ids.Volume]*heldNumber{}}
	for s := range m.Slots() {
		if s[0].Load() == fusefs.SlotPast {
			n.put(ids.Volume(s[slotShown].Load()), place{ids.Volume(s[slotVolume].Load()), s[slotID].Load()})
		}
	}
	return n
}

// put notes a number. The caller holds n.mu, or is alone.
func (n *numbers) put(v ids.Volume, p place) {
	n.places[v], n.shown[p] = p, v
	n.next = max(n.next, v+1)
}

// of returns the number of a place.
func (n *numbers) of(p place) (ids.Volume, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if v, ok := n.shown[p]; ok {
		return v, nil
	}
	v, _, err := n.assign(p)
	return v, err
}

// assign gives a place a number. The caller holds n.mu.
func (n *numbers) assign(p place) (ids.Volume, *fusefs.Slot, error) {
	v := n.next
	if len(n.free) > 0 {
		v, n.free = n.free[0], n.free[1:]
	} else if v > last {
		return 0, nil, errs.E(errs.TooLarge, "", "", "this mount has reached its limit of %d accessed snapshots", len(n.places))
	}
	n.put(v, p)
	return v, n.memory.Take(fusefs.SlotPast, uint64(v), uint64(p.volume), p.id), nil
}

// hold is of for one counted lookup. A number from the previous process has no count, and stays.
func (n *numbers) hold(p place) (v ids.Volume, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if v = n.shown[p]; v == 0 {
		h := &heldNumber{}
		if v, h.slot, err = n.assign(p); err != nil {
			return 0, err
		}
		n.held[v] = h
	}
	if h := n.held[v]; h != nil {
		h.lookups++
	}
	return v, nil
}

func (n *numbers) release(v ids.Volume, lookups uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.held[v]
	if h == nil {
		return
	}
	if h.lookups -= lookups; h.lookups == 0 {
		n.memory.Free(h.slot)
		delete(n.shown, n.places[v])
		delete(n.places, v)
		delete(n.held, v)
		n.free = append(n.free, v)
	}
}

// at returns the past volume that an inode is in, and what it is.
func (n *numbers) at(ino ids.Inode) (ids.Volume, place, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p, ok := n.places[ino.Volume()]
	if !ok {
		return 0, place{}, errs.Stale.Err()
	}
	return ino.Volume(), p, nil
}

// in returns the inode that has, in volume v, the place of ino in its own.
func in(v ids.Volume, ino ids.Inode) ids.Inode { return ino - ino.Volume().Root() + v.Root() }
