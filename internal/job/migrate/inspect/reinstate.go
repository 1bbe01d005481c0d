package inspect

import (
	"fmt"
	"math/bits"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

func processOf(pid int) *process {
	status := procinfo.StatusOf(pid)
	return &process{pid, status.Inner(), status}
}

// Reinstate gives restored processes what the dumped ones had and CRIU does not restore. They must
// be waiting in CRIU's restorer. keys returns the protection keys that a dumped thread shows in use, a bit each.
func (s *Survey) Reinstate(dumped *Survey, keys func(tid int) (uint16, error)) error {
	for _, d := range dumped.Listed {
		if err := exhaust(s.Here[d.PID], d.FD); err != nil {
			return errs.Wrap(err, "restore a directory position of", fmt.Sprint("pid ", d.PID))
		}
	}
	settings := map[int]*Settings{}
	for i := range dumped.Settings {
		settings[dumped.Settings[i].TID] = &dumped.Settings[i]
	}
	for _, pid := range s.PIDs {
		p := processOf(s.Here[pid])
		if p.zombie() {
			continue
		}
		threads := p.threads()
		memory := memoryState{ranges: slices.DeleteFunc(slices.Clone(dumped.Ranges), func(r Range) bool { return r.PID != pid })}
		for _, t := range threads {
			used, err := keys(t.inner)
			if err != nil {
				return err
			}
			memory.keys |= used
		}
		for _, t := range threads {
			if err := t.reinstate(&memory, settings[t.inner]); err != nil {
				return err
			}
			memory = memoryState{} // the main thread has done that
		}
	}
	return nil
}

// reinstate gives a thread its settings, which may be nil, and has it restore the state of its memory.
func (p *process) reinstate(memory *memoryState, set *Settings) error {
	if set == nil {
		set = &Settings{}
	}
	if err := set.impose(p); err != nil {
		return err
	}
	if memory.keys == 0 && len(memory.ranges) == 0 && set.Personality|set.StoreBypass|set.IndirectBranch == 0 && set.MemoryPolicy == "" && set.Flags == (Flags{}) {
		return nil
	}
	err := ptrace.Inject(p.pid, func(c *ptrace.Caller) error {
		if err := memory.restore(c); err != nil {
			return err
		}
		return set.assume(c) // last, because a personality can change what mprotect does
	})
	return errs.Wrap(err, "restore", fmt.Sprint("pid ", p.inner))
}

// memoryState is what a process must restore of its address space.
type memoryState struct {
	keys   uint16 // the allocated protection keys, a bit each
	ranges []Range
}

func call(c *ptrace.Caller, what string, number uint64, args ...uint64) error {
	_, err := c.Call(number, args...)
	return errs.Wrap(err, what, "")
}

func (m *memoryState) restore(c *ptrace.Caller) error {
	for _, r := range m.ranges {
		m.keys |= 1 << r.Key
	}
	if err := allocateKeys(c, m.keys&^1); err != nil { // every process has key 0
		return err
	}
	for _, r := range m.ranges {
		var err error
		if r.Key != 0 {
			err = call(c, "pkey_mprotect", unix.SYS_PKEY_MPROTECT, r.Start, r.Size, r.Prot, r.Key)
		}
		if r.Policy != "" && err == nil {
			err = withPolicy(c, r.Policy, func(mode, nodes uint64) error {
				return call(c, "mbind", unix.SYS_MBIND, r.Start, r.Size, mode, nodes, maxListed+1)
			})
		}
		if r.Name != "" && err == nil {
			err = r.rename(c)
		}
		if r.Sealed && err == nil {
			err = call(c, "mseal", unix.SYS_MSEAL, r.Start, r.Size)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rename gives an anonymous mapping its name, if this kernel can.
func (r *Range) rename(c *ptrace.Caller) error {
	name, err := c.Put([]byte(r.Name + "\x00"))
	if err == nil {
		_, err = optional(c, unix.SYS_PRCTL, unix.PR_SET_VMA, unix.PR_SET_VMA_ANON_NAME, r.Start, r.Size, name)
	}
	return err
}

// allocateKeys allocates exactly these protection keys. Linux hands out the lowest free one.
func allocateKeys(c *ptrace.Caller, want uint16) error {
	var got uint16
	for bits.Len16(got) < bits.Len16(want) {
		key, err := c.Call(unix.SYS_PKEY_ALLOC)
		if err != nil || key >= 16 {
			return cannot("it uses memory protection keys, and this node cannot allocate them")
		}
		got |= 1 << key
	}
	if want&^got != 0 {
		return cannot("it uses a memory protection key that the kernel has reserved for execute-only memory")
	}
	for spare := got &^ want; spare != 0; spare &= spare - 1 {
		if err := call(c, "pkey_free", unix.SYS_PKEY_FREE, uint64(bits.TrailingZeros16(spare))); err != nil {
			return err
		}
	}
	return nil
}

// withPolicy calls f with the mode of a NUMA policy and the address of its nodes in the thread's memory.
func withPolicy(c *ptrace.Caller, policy string, f func(mode, nodes uint64) error) error {
	mode, nodes, err := parsePolicy(policy)
	if err != nil {
		return err
	}
	at, err := c.Put(nodes)
	if err != nil {
		return err
	}
	return f(mode, at)
}

// assume has a thread set what only it can set.
func (set *Settings) assume(c *ptrace.Caller) (err error) {
	for which, how := range map[uint64]uint64{unix.PR_SPEC_STORE_BYPASS: set.StoreBypass, unix.PR_SPEC_INDIRECT_BRANCH: set.IndirectBranch} {
		if how == 0 {
			continue
		}
		// With ENXIO or EPERM this machine needs no such mitigation, or decides it for all threads.
		if _, err := c.Call(unix.SYS_PRCTL, unix.PR_SET_SPECULATION_CTRL, which, how); err != nil && err != unix.ENXIO && err != unix.EPERM {
			return errs.Wrap(err, "disable speculation", "")
		}
	}
	if set.MemoryPolicy != "" {
		err = withPolicy(c, set.MemoryPolicy, func(mode, nodes uint64) error {
			return call(c, "set_mempolicy", unix.SYS_SET_MEMPOLICY, mode, nodes, maxListed+1)
		})
	}
	if set.Personality != 0 && err == nil {
		err = call(c, "personality", unix.SYS_PERSONALITY, set.Personality)
	}
	if err == nil {
		err = set.Flags.assume(c)
	}
	return err
}
