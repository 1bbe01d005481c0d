package kernel

import (
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestCheckRelease(t *testing.T) {
	for release, supported := range map[string]bool{
		"5.15.0-91-generic": true, "6.1.0-37-amd64": true, "6.12.48+deb13": true, "7.0-rc1": true, "10.0": true,
		"5.10.0-32-amd64": false, "5.9.16": false, "5.4.0-200-generic": false, "4.18.0-553.el8_10.x86_64": false, "6": false, "": false,
	} {
		err := CheckRelease(release)
		if (err == nil) != supported || err != nil && !strings.Contains(err.Error(), "Linux 5.15 or later\ntry: ") {
			t.Errorf("%q: %v", release, err)
		}
	}
}

// withoutSyscall calls f on a thread for which a system call does not exist, as on an older kernel.
func withoutSyscall(t *testing.T, number uint32, f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread ends with the goroutine
		filter := []unix.SockFilter{
			{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
			{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: number, Jf: 1},
			{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)},
			{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		}
		program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
		if err != nil || errno != 0 {
			t.Errorf("install the filter: %v, %v", err, errno)
			return
		}
		f()
	}()
	<-done
}

func TestMissingMountSetattrIsExplained(t *testing.T) {
	withoutSyscall(t, unix.SYS_MOUNT_SETATTR, func() {
		err := MountSetattr(-1, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
		if HasMountSetattr() || !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "Linux 5.12") {
			t.Errorf("the probe says %v, and the call %v", HasMountSetattr(), err)
		}
	})
}

func TestCloseOnExecWithoutCloseRange(t *testing.T) {
	var pipe [2]int
	if err := unix.Pipe(pipe[:]); err != nil {
		t.Fatal(err)
	}
	low, high := min(pipe[0], pipe[1]), max(pipe[0], pipe[1])
	defer unix.Close(low)
	defer unix.Close(high)
	withoutSyscall(t, unix.SYS_CLOSE_RANGE, func() {
		if err := CloseOnExecFrom(high); err != nil {
			t.Error(err)
		}
	})
	for fd, want := range map[int]int{low: 0, high: unix.FD_CLOEXEC} {
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); flags != want || err != nil {
			t.Errorf("descriptor %d has the flags %d (%v), want %d", fd, flags, err, want)
		}
	}
}
