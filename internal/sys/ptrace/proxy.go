package ptrace

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Proxy is another tracer that makes ptrace requests for this process. A thread can have only one tracer, so that is
// the only way to reach the registers of a thread that it holds.
type Proxy struct {
	tracer  *Tracee
	regs    Regs   // with which it repeats the call in which it was blocked
	scratch uint64 // the address of scratchSize borrowed bytes
	broken  error
}

// scratchSize has room for an iovec and a register set, in bytes.
const scratchSize = iovecSize + len(Regs{})*8

// iovecSize is that of a struct iovec, in bytes.
const iovecSize = 16

// restartSys is the kernel's ERESTARTSYS.
const restartSys = 512

var errRunning = errors.New("the tracer is not waiting")

// borrowing is locked for reading during each Borrow.
var borrowing sync.RWMutex

// Pause waits until no tracer is borrowed, and holds back Borrow until resume is called. A process calls it before it
// exits: its end kills a borrowed tracer, which then cannot undo what it has done to its own tracees.
func Pause() (resume func()) {
	borrowing.Lock()
	return borrowing.Unlock
}

// Borrow calls f while a single-threaded tracer is blocked in recv or wait4. The tracer then continues to wait.
func Borrow(pid int, f func(*Proxy) error) error {
	borrowing.RLock()
	defer borrowing.RUnlock()
	for began := time.Now(); ; time.Sleep(time.Since(began) / 4) {
		err := Trace(pid, func(t *Tracee) error { return t.lend(f) })
		if err != errRunning || time.Since(began) > stopLimit {
			return err
		}
	}
}

// blockingCalls are recvfrom and wait4.
func blockingCalls() []uint64 {
	if ARM64 {
		return []uint64{207, 260}
	}
	return []uint64{45, 61}
}

func (t *Tracee) lend(f func(*Proxy) error) error {
	r, err := GetRegs(t)
	if err != nil {
		return err
	}
	mem, pc := Memory(t.tid), *r.PC()
	blocked := ARM64 && mem.IsCall(pc) // that kernel has already rewound the call
	if !ARM64 {
		blocked, pc = *r.Result() == Errno(restartSys), pc-CallSize()
	}
	if !blocked || t.signal != 0 || !slices.Contains(blockingCalls(), *r.Number()) {
		return errRunning
	}
	r.SetCall(pc, *r.Number(), r.Args())
	p := &Proxy{tracer: t, regs: r, scratch: r.SP()}
	var stack [scratchSize]byte
	var mask uint64
	all := ^mask
	if err := errors.Join(mem.Read(p.scratch, stack[:]), t.requestWith(unix.PTRACE_GETSIGMASK, 8, unsafe.Pointer(&mask)),
		t.request(unix.PTRACE_SETOPTIONS, 0, unix.PTRACE_O_TRACESYSGOOD|unix.PTRACE_O_EXITKILL)); err != nil {
		return err
	}
	if p.broken = t.requestWith(unix.PTRACE_SETSIGMASK, 8, unsafe.Pointer(&all)); p.broken == nil {
		err = f(p)
	}
	if broken := errors.Join(p.broken, mem.Write(p.scratch, stack[:]), SetRegs(t, r), t.requestWith(unix.PTRACE_SETSIGMASK, 8, unsafe.Pointer(&mask))); broken != nil {
		if !errors.Is(broken, ErrGone) { // else its number may be another's by now
			unix.Kill(t.tid, unix.SIGKILL)
		}
		return fmt.Errorf("borrow process %d: %w", t.tid, broken)
	}
	return err
}

// ptrace makes that system call in the tracer.
func (p *Proxy) ptrace(args [6]uint64) error { return p.call(unix.SYS_PTRACE, args) }

// call makes a system call in the tracer.
func (p *Proxy) call(number uint64, args [6]uint64) error {
	t, r := p.tracer, p.regs
	r.SetCall(*r.PC(), number, args)
	for _, step := range []func() error{func() error { return SetRegs(t, r) }, t.Step, t.Step, func() (err error) { r, err = GetRegs(t); return err }} {
		if p.broken == nil {
			p.broken = step()
		}
	}
	if p.broken == nil && int64(*r.Result()) < 0 {
		return os.NewSyscallError("ptrace", unix.Errno(-*r.Result()))
	}
	return p.broken
}

// Thread returns a thread that the tracer holds, by its number in the tracer's PID namespace.
func (p *Proxy) Thread(tid int) Thread { return proxied{p, tid} }

type proxied struct {
	*Proxy
	tid int
}

func (p proxied) regset(request, set int, b []byte) (int, error) {
	mem := Memory(p.tracer.tid)
	buf := append(order.AppendUint64(order.AppendUint64(nil, p.scratch+iovecSize), uint64(len(b))), b...)
	err := p.broken
	if err == nil {
		err = mem.Write(p.scratch, buf)
	}
	if err == nil {
		err = p.ptrace([6]uint64{uint64(request), uint64(p.tid), uint64(set), p.scratch})
	}
	if err == nil {
		err = mem.Read(p.scratch, buf)
	}
	copy(b, buf[iovecSize:])
	return int(order.Uint64(buf[8:])), err
}
