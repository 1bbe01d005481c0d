package postcopy

import (
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// uffd is a userfaultfd that does not block; see ioctl_userfaultfd(2).
type uffd int

const (
	ioctlWake = 0x8010aa02
	ioctlCopy = 0xc028aa03
	ioctlZero = 0xc020aa04
)

// Kinds of events, and what their words are.
const (
	eventFault  = 0x12 // flags, address
	eventFork   = 0x13 // the child's userfaultfd
	eventRemap  = 0x14 // from, to, size
	eventRemove = 0x15 // start, end
	eventUnmap  = 0x16 // start, end
)

type event struct {
	kind  byte
	words [3]uint64
}

// event reads one; EAGAIN: there is none.
func (u uffd) event() (e event, err error) {
	var b [32]byte
	if _, err := unix.Read(int(u), b[:]); err != nil {
		return e, err
	}
	e.kind = b[0]
	for i := range e.words {
		e.words[i] = binary.NativeEndian.Uint64(b[8+8*i:])
	}
	if e.kind == eventFork {
		e.words[0] = uint64(binary.NativeEndian.Uint32(b[8:]))
	}
	return e, nil
}

func (u uffd) ioctl(op uintptr, words *[5]uint64) error {
	if _, _, en := unix.Syscall(unix.SYS_IOCTL, uintptr(u), op, uintptr(unsafe.Pointer(words))); en != 0 {
		return en
	}
	return nil
}

// copy fills pages, and returns how many bytes of them it has.
func (u uffd) copy(addr uint64, b []byte) (uint64, error) {
	var pin runtime.Pinner
	pin.Pin(&b[0])
	defer pin.Unpin()
	words := [5]uint64{addr, uint64(uintptr(unsafe.Pointer(&b[0]))), uint64(len(b))}
	err := u.ioctl(ioctlCopy, &words)
	return uint64(max(int64(words[4]), 0)), err
}

// zero fills pages with zeros.
func (u uffd) zero(addr, size uint64) error { return u.ioctl(ioctlZero, &[5]uint64{addr, size}) }

// changing reports whether the process has changed its memory and is yet to be heard. The kernel
// looks at that before it looks at what is asked.
func (u uffd) changing() bool { return u.zero(0, 0) == unix.EAGAIN }

// faults returns how many page faults are yet to be read. The kernel delivers them before all other events.
func (u uffd) faults() int {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", u))
	return int(procinfo.Status(b).Number("pending", 0))
}

// idle reports whether there is no event to read.
func (u uffd) idle() bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(u), Events: unix.POLLIN}}, 0)
	return err == nil && n == 0
}

// wake has who waits for these pages try again.
func (u uffd) wake(addr, size uint64) { u.ioctl(ioctlWake, &[5]uint64{addr, size}) }
