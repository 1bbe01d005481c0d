package authors

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// Attribution outlives the daemon in slots of a fusefs.Memory, like the changes that it describes.

// The kinds of slots, counted from the one given to NewRegistry.
const (
	slotRegistry = iota
	slotAuthor
	slotUse

	// SlotKinds is how many kinds a registry uses.
	SlotKinds
)

// Their words.
const (
	registryDoubt  = 1 // see Registry.Doubt
	registryLocked = 2 // the volumes in which any author has used locks

	authorSerial       = 1 // unique among the saved authors
	authorState        = 2 // its flags, and its locked volumes in the upper half
	authorSandbox      = 3 // with its birth above pidBits
	authorForgotten    = 4 // a clock.Instant
	authorJob          = 5 // this and the following words are set when the job has ended
	authorRoot         = 6 // see Job.Root
	authorIncarnations = 7 // the job's, and the root's in the upper half

	useVolume = 1 // whose ledger has it
	useAuthor = 2 // the serial number
	useInode  = 3 // 0 if the use only keeps its author known
	useRole   = 4 // a Role

	pidBits = 24 // Linux needs 22
)

// The flags of an author. The last ones describe a job that has ended.
const (
	refused uint32 = 1 << iota
	harmed
	ended
	restartable
	attached
	local
	opaque
	idle
)

func (j *Job) flags() map[uint32]*bool {
	return map[uint32]*bool{restartable: &j.Restartable, attached: &j.Attached, local: &j.Local, opaque: &j.Opaque, idle: &j.Idle}
}

// save updates an author's slot, if it has one. The caller holds Registry.mu.
func (a *Author) save() {
	s, state := a.slot, a.flags.Load()
	if s == nil {
		return
	}
	if j := a.Job(); j != nil && a.Ended() {
		for flag, set := range j.flags() {
			if *set {
				state |= flag
			}
		}
		s[authorRoot].Store(uint64(j.Root))
		s[authorIncarnations].Store(uint64(j.Incarnation) | uint64(j.RootIncarnation)<<32)
		s[authorJob].Store(uint64(j.ID))
	}
	s[authorSandbox].Store(uint64(a.sandbox) | a.born<<pidBits)
	s[authorState].Store(uint64(state) | uint64(a.locked.Load())<<32)
}

func loadAuthor(s *fusefs.Slot) *Author {
	state, sandbox, n := s[authorState].Load(), s[authorSandbox].Load(), s[authorIncarnations].Load()
	a := &Author{serial: s[authorSerial].Load(), sandbox: int(sandbox % (1 << pidBits)), born: sandbox >> pidBits,
		forgotten: clock.Instant(s[authorForgotten].Load()), inherited: true, slot: s}
	a.flags.Store(uint32(state) & (refused | harmed | ended))
	a.locked.Store(uint32(state >> 32))
	if id := s[authorJob].Load(); id != 0 && a.Ended() {
		j := &Job{ID: ids.Job(id), Incarnation: ids.Incarnation(uint32(n)), Root: ids.Job(s[authorRoot].Load()), RootIncarnation: ids.Incarnation(n >> 32)}
		for flag, set := range j.flags() {
			*set = uint32(state)&flag != 0
		}
		a.job.Store(j)
	}
	return a
}

// hold adds a reason to keep an author's slot: it is current in its sandbox, or a use names it. The caller holds r.mu.
func (r *Registry) hold(a *Author) {
	if a.permanent() {
		return
	}
	if a.holds++; a.slot == nil {
		a.slot = r.memory.Take(r.kind+slotAuthor, a.serial, uint64(ended), 0, uint64(a.forgotten))
		a.save()
	}
}

// release undoes hold. The caller holds r.mu.
func (r *Registry) release(a *Author) {
	if a.permanent() {
		return
	}
	if a.holds--; a.holds == 0 {
		r.memory.Free(a.slot)
		a.slot = nil
	}
}

// Retain keeps an author for the next daemon until Release, and returns its key in Inherited.
func (r *Registry) Retain(a *Author) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hold(a)
	return a.serial
}

// Release undoes Retain.
func (r *Registry) Release(a *Author) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.release(a)
}

// Inherited returns the previous daemon's authors by the results of its calls of Retain.
func (r *Registry) Inherited() map[uint64]*Author {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := map[uint64]*Author{}
	for _, a := range slices.AppendSeq(slices.Clone(r.former), maps.Values(r.sandboxes)) {
		if a.inherited {
			all[a.serial] = a
		}
	}
	return all
}

func (r *Registry) saveUse(v ids.Volume, u Use) *fusefs.Slot {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hold(u.Author)
	return r.memory.Take(r.kind+slotUse, uint64(v), u.Author.serial, uint64(u.Ino), uint64(u.Role))
}

func (r *Registry) freeUse(u Use, s *fusefs.Slot) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.memory.Free(s)
	r.release(u.Author)
}

// Inheritance is the attribution that the previous daemon has left.
type Inheritance map[ids.Volume][]Use

// Restore adopts the previous daemon's authors, before the first use. That daemon last lost changes at the given
// instant, or never if it is 0. The function adopt must add the uses to the ledgers.
func (r *Registry) Restore(lost clock.Instant, adopt func(Inheritance)) {
	var own *fusefs.Slot
	var uses []*fusefs.Slot
	bySerial := map[uint64]*Author{Outside.serial: Outside, Orderer.serial: Orderer}
	for s := range r.memory.Slots() {
		switch s[0].Load() {
		case r.kind + slotRegistry:
			own, r.slot = s, s
			r.locked.Store(uint32(s[registryLocked].Load()))
		case r.kind + slotAuthor:
			a := loadAuthor(s)
			bySerial[a.serial], r.serial = a, max(r.serial, a.serial)
			if r.hold(a); a.Ended() || a.sandbox == 0 {
				r.former = append(r.former, a)
			} else {
				r.sandboxes[a.sandbox] = a
			}
		case r.kind + slotUse:
			uses = append(uses, s)
		}
	}
	r.forgotten = lost
	left := Inheritance{}
	for _, s := range uses {
		v := ids.Volume(s[useVolume].Load())
		left[v] = append(left[v], Use{bySerial[s[useAuthor].Load()], ids.Inode(s[useInode].Load()), Role(s[useRole].Load()) | Inherited})
	}
	adopt(left)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range uses {
		r.memory.Free(s)
	}
	for _, a := range r.former {
		r.release(a)
	}
	if own == nil {
		r.slot = r.memory.Take(r.kind+slotRegistry, r.slot[registryDoubt].Load(), r.slot[registryLocked].Load())
	}
}
