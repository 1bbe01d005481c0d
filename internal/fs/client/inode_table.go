package client

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"weak"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// inodeTable holds a volume's cached inodes.
//
// The kernel remembers millions of files, and this process must know which. A file of which nothing else
// is cached is therefore asleep: only its slot remains, with the number of lookups.
type inodeTable struct {
	cfg     *Config
	created newFiles
	written writeLeases

	mu       sync.Mutex
	byNumber map[ids.Inode]*inode
	asleep   map[ids.Inode]*fusefs.Slot
	evicted  map[ids.Inode]weak.Pointer[inode] // see inodeLock
	floor    grantFloor
	sweeps   int // that have begun
}

func newInodeTable(cfg *Config) *inodeTable {
	return &inodeTable{cfg: cfg, created: newFiles{due: make(chan struct{}, 1), keep: keepNew}, written: writeLeases{added: notify.NewSignal()},
		byNumber: map[ids.Inode]*inode{}, asleep: map[ids.Inode]*fusefs.Slot{}, evicted: map[ids.Inode]weak.Pointer[inode]{}}
}

// drop evicts an unused inode, or puts it to sleep if the kernel knows it. With early, it ignores sweepsKept.
func (it *inodeTable) drop(in *inode, early bool) {
	it.mu.Lock()
	defer it.mu.Unlock()
	if in.pins > 0 || it.byNumber[in.ino] != in || !in.mu.TryLock() { // Lock would violate the lock order; retry in the next sweep
		return
	}
	defer in.mu.Unlock()
	if !early && !in.dead && it.sweeps-in.had < sweepsKept || !in.mayDrop() || in.kernel.lookups > 0 && !in.maySleep() {
		return
	}
	if in.kernel.lookups > 0 {
		it.asleep[in.ino] = in.slot
	}
	delete(it.byNumber, in.ino)
	it.floor.raise(in.hold.Epoch(), in.hold.Through())
	it.evicted[in.ino] = weak.Make(in)
	in.mu.evictedFrom, in.mu.ino = it, in.ino
	in.hold.NewLeader() // a takeover would not reach it
	in.slot, in.kernel.lookups = nil, 0
}

// getLocked is get for a caller that holds it.mu.
func (it *inodeTable) getLocked(ino ids.Inode) *inode {
	in := it.byNumber[ino]
	if in != nil {
		in.had = it.sweeps
		return in
	}
	if in = it.evicted[ino].Value(); in == nil {
		in = &inode{ino: ino}
	}
	delete(it.evicted, ino)
	in.used, in.had, in.floor = clock.Now(), it.sweeps, it.floor // whoever has locked an evicted inode waits for it.mu
	if s := it.asleep[ino]; s != nil {
		delete(it.asleep, ino)
		in.slot, in.kernel.lookups = s, s[inodeLookups].Load()
		in.attr.Ino, in.attr.Mode = ino, uint32(s[inodeMode].Load())
		in.kernel.linked = true
	}
	it.byNumber[ino] = in
	return in
}

// awake returns an inode if it is in the table and not asleep, and otherwise nil.
func (it *inodeTable) awake(ino ids.Inode) *inode {
	it.mu.Lock()
	defer it.mu.Unlock()
	in := it.byNumber[ino]
	if in != nil {
		in.had = it.sweeps
	}
	return in
}

// forgetAsleep subtracts from the kernel's lookups of a sleeping inode. It returns false if the inode is not
// asleep.
func (it *inodeTable) forgetAsleep(ino ids.Inode, n uint64) bool {
	it.mu.Lock()
	defer it.mu.Unlock()
	s := it.asleep[ino]
	if s == nil {
		return false
	}
	left := s[inodeLookups].Load()
	left -= min(n, left)
	s[inodeLookups].Store(left)
	if left == 0 {
		delete(it.asleep, ino)
		it.cfg.Memory.Free(s)
	}
	return true
}

// restoreAsleep adopts the previous process's slot as a sleeping inode if it holds nothing but lookups, and
// reports whether it did.
func (it *inodeTable) restoreAsleep(s *fusefs.Slot) bool {
	switch s[inodeMode].Load() & syscall.S_IFMT {
	case 0, syscall.S_IFDIR:
		return false
	}
	if s[inodeLease].Load() != 0 {
		return false
	}
	it.asleep[ids.Inode(s[inodeNumber].Load())] = s
	return true
}

// size returns the number of inodes that are awake.
func (it *inodeTable) size() int {
	it.mu.Lock()
	defer it.mu.Unlock()
	return len(it.byNumber)
}

// unused reports whether no inode is in use, leased or about to be.
func (it *inodeTable) unused() bool {
	it.mu.Lock()
	defer it.mu.Unlock()
	for _, in := range it.byNumber {
		if !in.mu.TryLock() { // against the lock order
			return false
		}
		unused := in.idle() && in.hold.Mode() == server.None && in.changes.Late == nil
		in.mu.Unlock()
		if !unused {
			return false
		}
	}
	return true
}

// swept reports whether further sweeps would free next to nothing. It then shrinks the table.
func (it *inodeTable) swept() bool {
	it.mu.Lock()
	defer it.mu.Unlock()
	left := len(it.evicted)
	for _, in := range it.byNumber {
		if !in.mu.TryLock() { // against the lock order
			return false
		}
		if in.mayDrop() && (in.kernel.lookups == 0 || in.maySleep()) {
			left++
		}
		in.mu.Unlock()
	}
	if left > leftBehind {
		return false
	}
	it.byNumber, it.evicted = maps.Collect(maps.All(it.byNumber)), maps.Collect(maps.All(it.evicted)) // a map keeps its size
	return true
}

// get returns an inode, which it creates if necessary.
func (it *inodeTable) get(ino ids.Inode) *inode {
	it.mu.Lock()
	defer it.mu.Unlock()
	return it.getLocked(ino)
}

// pin is get that protects the inode from eviction until unpin is called. An inode that the kernel has looked
// up needs no pin.
func (it *inodeTable) pin(ino ids.Inode) (in *inode, unpin func()) {
	it.mu.Lock()
	defer it.mu.Unlock()
	in = it.getLocked(ino)
	in.pins++
	return in, func() { it.unpin(in) }
}

func (it *inodeTable) unpin(in *inode) {
	it.mu.Lock()
	defer it.mu.Unlock()
	in.pins--
}

// child returns the inode that a cached name leads to, or nil if either is not cached.
func (it *inodeTable) child(d *inode, name string) *inode {
	d.mu.Lock()
	e, ok := d.names.entries[name]
	d.mu.Unlock()
	if !ok || e.ino == 0 {
		return nil
	}
	it.mu.Lock()
	defer it.mu.Unlock()
	if it.asleep[e.ino] != nil {
		return it.getLocked(e.ino)
	}
	return it.byNumber[e.ino]
}

// path returns the known part of the path under which an inode was last found.
func (it *inodeTable) path(in *inode) string {
	var names []string
	for range meta.MaxTarget { // concurrent renames could form a cycle
		if in == nil || in.ino == ids.RootInode {
			break
		}
		in.mu.Lock()
		parent, name := in.parent, in.name
		in.mu.Unlock()
		if name == "" {
			break
		}
		names = append(names, name)
		it.mu.Lock()
		in = it.byNumber[parent]
		it.mu.Unlock()
	}
	slices.Reverse(names)
	return strings.Join(names, "/")
}

// add inserts an inode that was created locally.
func (it *inodeTable) add(in *inode) {
	it.created.add(newFile{in.ino, in.used})
	it.mu.Lock()
	defer it.mu.Unlock()
	it.byNumber[in.ino] = in
}

// all returns the inodes that are awake.
func (it *inodeTable) all() []*inode {
	it.mu.Lock()
	defer it.mu.Unlock()
	return slices.Collect(maps.Values(it.byNumber))
}

// beginSweep is all for the sweeper. It ages the inodes.
func (it *inodeTable) beginSweep() []*inode {
	it.mu.Lock()
	defer it.mu.Unlock()
	it.sweeps++
	maps.DeleteFunc(it.evicted, func(_ ids.Inode, p weak.Pointer[inode]) bool { return p.Value() == nil })
	return slices.Collect(maps.Values(it.byNumber))
}

// numberedInode can be sorted without touching the inode, of which there may be a million.
type numberedInode struct {
	ino ids.Inode
	*inode
}

// after returns the inodes that are awake and have a number above from, in no order.
func (it *inodeTable) after(from ids.Inode) []numberedInode {
	it.mu.Lock()
	defer it.mu.Unlock()
	out := make([]numberedInode, 0, len(it.byNumber))
	for ino, in := range it.byNumber {
		if ino > from {
			out = append(out, numberedInode{ino, in})
		}
	}
	return out
}

// resolve returns the inodes of uncommitted changes, which are never evicted.
func (it *inodeTable) resolve(names []meta.Op, files []ids.Inode) map[ids.Inode]*inode {
	if len(names)+len(files) == 0 {
		return nil
	}
	out := make(map[ids.Inode]*inode, max(len(names), len(files)))
	it.mu.Lock()
	defer it.mu.Unlock()
	for _, ino := range files {
		out[ino] = it.getLocked(ino)
	}
	for i := range names {
		for ino := range journal.Inodes(&names[i]) {
			out[ino] = it.getLocked(ino)
		}
	}
	return out
}

// end forgets the sleeping inodes and returns the others. It is one step, because the slot of an inode that
// fell asleep in between would be freed twice.
func (it *inodeTable) end() []*inode {
	it.mu.Lock()
	defer it.mu.Unlock()
	for _, s := range it.asleep {
		it.cfg.Memory.Free(s)
	}
	clear(it.asleep)
	return slices.Collect(maps.Values(it.byNumber))
}
