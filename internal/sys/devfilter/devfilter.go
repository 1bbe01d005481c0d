// Package devfilter keeps the processes of a control group from opening certain devices.
//
// The kernel checks a device's number, so the filter holds for every path and for new device files. It covers the
// group's descendants, and lasts until the group is removed.
package devfilter

import (
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/cgroup"
)

// Device is the number of a character device.
type Device struct{ Major, Minor uint32 }

// Of returns the number of the character device at path.
func Of(path string) (Device, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return Device{}, &os.PathError{Op: "stat", Path: path, Err: err}
	}
	if st.Mode&unix.S_IFMT != unix.S_IFCHR {
		return Device{}, fmt.Errorf("%s is not a character device", path)
	}
	return Device{unix.Major(st.Rdev), unix.Minor(st.Rdev)}, nil
}

// Deny makes opening the devices fail with EPERM. The group is in cgroup v2, or has the devices controller of version 1.
func Deny(group cgroup.Dir, devices []Device) error {
	if !group.Has("devices.deny") {
		return attach(group, program(devices))
	}
	for _, d := range devices {
		if err := group.Write("devices.deny", fmt.Sprintf("c %d:%d rwm", d.Major, d.Minor)); err != nil {
			return err
		}
	}
	return nil
}

// instruction is struct bpf_insn on a little-endian machine.
type instruction struct {
	op        uint8
	registers uint8 // source<<4 | destination
	offset    int16
	value     uint32
}

// program returns eBPF code that gets a struct bpf_cgroup_dev_ctx in register 1, and returns 0 to deny the access.
func program(devices []Device) []instruction {
	const (
		result, context, kind, major, minor = 0, 1, 2, 3, 4 // registers

		load       = unix.BPF_LDX | unix.BPF_MEM | unix.BPF_W
		and        = unix.BPF_ALU | unix.BPF_AND | unix.BPF_K
		set        = unix.BPF_ALU64 | unix.BPF_MOV | unix.BPF_K
		skipUnless = unix.BPF_JMP | unix.BPF_JNE | unix.BPF_K
		exit       = unix.BPF_JMP | unix.BPF_EXIT
	)
	code := []instruction{
		{load, context<<4 | kind, 0, 0},
		{and, kind, 0, 0xffff}, // the upper half says how it is accessed
		{load, context<<4 | major, 4, 0},
		{load, context<<4 | minor, 8, 0},
	}
	for _, d := range devices {
		code = append(code,
			instruction{skipUnless, kind, 4, unix.BPF_DEVCG_DEV_CHAR},
			instruction{skipUnless, major, 3, d.Major},
			instruction{skipUnless, minor, 2, d.Minor},
			instruction{set, result, 0, 0},
			instruction{op: exit})
	}
	return append(code, instruction{set, result, 0, 1}, instruction{op: exit})
}

// attach adds a program to those of the group and its ancestors, all of which must allow an access.
func attach(group cgroup.Dir, code []instruction) error {
	dir, err := os.Open(string(group))
	if err != nil {
		return err
	}
	defer dir.Close()
	load := struct {
		kind, count   uint32
		code, license unsafe.Pointer
	}{unix.BPF_PROG_TYPE_CGROUP_DEVICE, uint32(len(code)), unsafe.Pointer(&code[0]), unsafe.Pointer(unsafe.StringData("Apache-2.0\x00"))}
	fd, errno := uintptr(0), unix.EAGAIN
	for errno == unix.EAGAIN { // a signal interrupts the verifier
		fd, _, errno = unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_LOAD, uintptr(unsafe.Pointer(&load)), unsafe.Sizeof(load))
	}
	if runtime.KeepAlive(code); errno != 0 {
		return os.NewSyscallError("load the device filter: bpf", errno)
	}
	defer unix.Close(int(fd))
	link := struct{ group, program, kind, flags uint32 }{uint32(dir.Fd()), uint32(fd), unix.BPF_CGROUP_DEVICE, unix.BPF_F_ALLOW_MULTI}
	if _, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_ATTACH, uintptr(unsafe.Pointer(&link)), unsafe.Sizeof(link)); errno != 0 {
		return os.NewSyscallError("attach the device filter: bpf", errno)
	}
	return nil
}
