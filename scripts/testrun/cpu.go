package main

import (
	"encoding/binary"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// cpuCounter counts the CPU time of one thread, and of all processes that descend from it.
//
// It is a software counter of perf_event_open, because nothing else sees the daemons of a lab. They leave the test's
// cgroups for the lab's. They also die with their PID namespace, and the kernel then adds their times to no parent.
type cpuCounter struct{ file *os.File }

// countCPU starts a counter for the calling thread, to which the goroutine must be locked. The counter stays at zero
// if the kernel refuses it, as some do for other users than root.
func countCPU() cpuCounter {
	attr := unix.PerfEventAttr{Type: unix.PERF_TYPE_SOFTWARE, Config: unix.PERF_COUNT_SW_TASK_CLOCK, Bits: unix.PerfBitInherit}
	attr.Size = uint32(unsafe.Sizeof(attr))
	fd, err := unix.PerfEventOpen(&attr, 0, -1, -1, unix.PERF_FLAG_FD_CLOEXEC)
	if err != nil {
		return cpuCounter{}
	}
	return cpuCounter{os.NewFile(uintptr(fd), "CPU counter")}
}

// read returns the time so far, and whether the counter works.
func (c cpuCounter) read() (time.Duration, bool) {
	var nanoseconds int64
	err := binary.Read(c.file, binary.NativeEndian, &nanoseconds)
	return time.Duration(nanoseconds), err == nil
}

func (c cpuCounter) close() { c.file.Close() }
