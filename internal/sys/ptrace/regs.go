package ptrace

import (
	"encoding/binary"
	"errors"
	"runtime"

	"golang.org/x/sys/unix"
)

// Regs are the general registers of a thread, as the kernel's NT_PRSTATUS has them.
type Regs [34]uint64

// ARM64 tells the two supported architectures apart.
const ARM64 = runtime.GOARCH == "arm64"

// The register sets.
const (
	setGeneral      = 1     // NT_PRSTATUS
	setSyscall      = 0x404 // NT_ARM_SYSTEM_CALL
	setSVE          = 0x405 // NT_ARM_SVE
	setStreamingSVE = 0x40b // NT_ARM_SSVE
	setZA           = 0x40c // NT_ARM_ZA
)

// layout says where in Regs the registers are.
type layout struct {
	count, pc, sp  int
	number, result int // of a system call
	args           [6]int
	instruction    uint64 // the size of the one that makes a system call
}

var abi = map[string]layout{
	"amd64": {count: 27, pc: 16, sp: 19, number: 15, result: 10, args: [6]int{14, 13, 12, 7, 9, 8}, instruction: 2},
	"arm64": {count: 34, pc: 32, sp: 31, number: 8, result: 0, args: [6]int{0, 1, 2, 3, 4, 5}, instruction: 4},
}[runtime.GOARCH]

// ErrForeign reports a 32-bit program, or an architecture that is not supported.
var ErrForeign = errors.New("the thread's architecture is not supported")

// GetRegs reads the registers of a thread.
func GetRegs(t Thread) (r Regs, err error) {
	var b [len(r) * 8]byte
	n, err := t.regset(unix.PTRACE_GETREGSET, setGeneral, b[:])
	if err == nil && n != abi.count*8 {
		err = ErrForeign
	}
	binary.Decode(b[:], order, r[:])
	return r, err
}

// SetRegs writes them.
func SetRegs(t Thread, r Regs) error {
	b, _ := binary.Append(nil, order, r[:abi.count])
	_, err := t.regset(unix.PTRACE_SETREGSET, setGeneral, b)
	return err
}

// SetCurrentCall tells an arm64 kernel which system call the thread is in; -1 is none.
func SetCurrentCall(t Thread, number int32) error {
	_, err := t.regset(unix.PTRACE_SETREGSET, setSyscall, order.AppendUint32(nil, uint32(number)))
	return err
}

// HasScalableState reports whether an arm64 thread has live SVE or SME registers. A system call discards the first kind.
func HasScalableState(t Thread) (bool, error) {
	for _, set := range []int{setSVE, setStreamingSVE, setZA} {
		var header [16]byte // size, largest size, vector length, largest length, flags
		_, err := t.regset(unix.PTRACE_GETREGSET, set, header[:])
		switch {
		case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ESRCH): // the processor lacks it, or the thread has not stopped yet
			return false, nil
		case err != nil:
			return false, err
		case set == setZA && order.Uint32(header[:]) > uint32(len(header)), set != setZA && order.Uint16(header[12:])&1 != 0:
			return true, nil
		}
	}
	return false, nil
}

// PC is the program counter.
func (r *Regs) PC() *uint64 { return &r[abi.pc] }

// SP is the stack pointer.
func (r *Regs) SP() uint64 { return r[abi.sp] }

// Number is the number of the system call: orig_rax, which is -1 outside a call, or x8.
func (r *Regs) Number() *uint64 { return &r[abi.number] }

// Result is the result of the system call. On arm64 it shares x0 with the first argument.
func (r *Regs) Result() *uint64 { return &r[abi.result] }

// Args returns the arguments of the system call.
func (r *Regs) Args() (args [6]uint64) {
	for i, at := range abi.args {
		args[i] = r[at]
	}
	return args
}

// CallSize returns the size in bytes of the instruction that makes a system call.
func CallSize() uint64 { return abi.instruction }

// SetCall makes the thread's next step a system call, by the instruction at pc.
func (r *Regs) SetCall(pc, number uint64, args [6]uint64) {
	*r.PC(), *r.Number() = pc, number
	if !ARM64 {
		*r.Result(), *r.Number() = number, ^uint64(0)
	}
	for i, at := range abi.args {
		r[at] = args[i]
	}
}

// Errno returns the result of a system call that failed with e.
func Errno(e unix.Errno) uint64 { return -uint64(e) }

// IsCall reports whether the arm64 instruction at an address is svc #0.
func (m Memory) IsCall(addr uint64) bool {
	var b [4]byte
	return m.Read(addr, b[:]) == nil && order.Uint32(b[:]) == 0xd4000001
}
