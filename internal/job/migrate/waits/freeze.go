package waits

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

// Wait is an interrupted call of a dumped thread.
type Wait struct {
	TID    int    `cbor:"1,keyasint"` // in the job's PID namespace
	At     uint64 `cbor:"2,keyasint"` // the address of its instruction
	Number int32  `cbor:"3,keyasint"`
	Code   uint16 `cbor:"4,keyasint"`           // the kernel's result for it, which says what a signal does
	Left   int64  `cbor:"5,keyasint,omitempty"` // until its deadline, in nanoseconds; 0: it has none
}

// Job says where a job's threads are.
type Job struct {
	Shim int             // the parent of its processes, by its number on the node
	Over <-chan struct{} // closed when they are gone
}

// Freeze is one dump of a job.
type Freeze struct {
	// Scalable says that a thread has live SVE or SME registers. CRIU would lose them, so the dump must not proceed.
	Scalable bool

	keeper *Keeper
	job    Job
	before map[thread]sample
	waits  []Wait
	asleep map[thread]int // the switches of the threads that Stuck last saw in state D
}

// Begin is called while CRIU waits to stop the job. The Keeper is paused from then until the last Repair.
func (k *Keeper) Begin(job Job) *Freeze {
	return &Freeze{keeper: k, job: job, before: sampleAll(threads(job.Shim))}
}

// held calls f with each thread that CRIU holds, and its number in CRIU's PID namespace.
func held(job Job, criu int, f func(p *ptrace.Proxy, t thread, inner int) error) error {
	level := len(procinfo.StatusOf(criu).Words("NSpid")) - 1
	return ptrace.Borrow(criu, func(p *ptrace.Proxy) error {
		for _, t := range threads(job.Shim) {
			if s := t.status(); s.Number("TracerPid", 0) == criu {
				if err := f(p, t, s.Number("NSpid", level)); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// Stuck reports whether a thread that the CRIU with that PID has seized is still in the same uninterruptible sleep as
// at the previous call.
func (f *Freeze) Stuck(criu int) (stuck bool) {
	asleep := map[thread]int{}
	for _, t := range threads(f.job.Shim) {
		s := t.status()
		if state := s.Words("State"); len(state) > 0 && state[0] == "D" && s.Number("TracerPid", 0) == criu {
			asleep[t] = switches(s)
			before, seen := f.asleep[t]
			stuck = stuck || seen && before == asleep[t]
		}
	}
	f.asleep = asleep
	return stuck
}

// Repair is called while the CRIU with that PID waits, and has not yet read the registers of the threads that it has
// stopped. Whatever happens next, they repeat their calls. It may be called again when CRIU has stopped more.
func (f *Freeze) Repair(criu int) error {
	f.waits = nil
	for t := range f.keeper.due {
		if t.status() == "" {
			f.keeper.drop(t)
		}
	}
	return held(f.job, criu, func(p *ptrace.Proxy, t thread, inner int) error {
		if t.idle(f.before[t]) {
			return nil
		}
		if ptrace.ARM64 && !f.Scalable {
			var err error
			if f.Scalable, err = ptrace.HasScalableState(p.Thread(inner)); err != nil {
				return err
			}
		}
		c, err := interrupted(t, p.Thread(inner), f.before[t])
		if c == nil {
			return err
		}
		due, err := f.keeper.repair(c)
		if err != nil || c.code != restartSys && c.code != restartNoHand {
			return err
		}
		w := Wait{TID: inner, At: c.at, Number: c.number, Code: uint16(c.code)}
		if !due.IsZero() {
			w.Left = int64(max(time.Until(due), 1))
			f.keeper.watch(c, due, 0, f.job.Over)
		}
		f.waits = append(f.waits, w)
		return nil
	})
}

// Dumped is called while CRIU waits after the dump. It returns what Restored needs.
func (f *Freeze) Dumped(criu int) ([]Wait, error) {
	return f.waits, rearm(f.job, criu, f.waits, func(*call, Wait) {})
}

// Restored is called while CRIU waits to release the restored threads. Their deadlines count from now.
func (k *Keeper) Restored(job Job, criu int, waits []Wait) error {
	defer k.Pause()()
	return rearm(job, criu, waits, func(c *call, w Wait) {
		if c.marked {
			k.watch(c, time.Now().Add(time.Duration(w.Left)), 0, job.Over)
		}
	})
}

// rearm undoes CRIU's rewinding of the calls. A rewound thread would run the handler of a signal that came during
// the freeze, and then block as if none had come.
func rearm(job Job, criu int, waits []Wait, each func(*call, Wait)) error {
	if len(waits) == 0 {
		return nil
	}
	byTID := map[int]Wait{}
	for _, w := range waits {
		byTID[w.TID] = w
	}
	return held(job, criu, func(p *ptrace.Proxy, t thread, inner int) (err error) {
		w, ok := byTID[inner]
		if !ok {
			return nil
		}
		c := &call{thread: t, via: p.Thread(inner), number: w.Number, marked: w.Left != 0, at: w.At, code: unix.Errno(w.Code)}
		if c.regs, err = ptrace.GetRegs(c.via); err != nil || *c.regs.PC() != w.At {
			return err
		}
		c.args = c.regs.Args()
		each(c, w)
		return c.repeat()
	})
}
