package waits

import (
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/ptrace"
)

// The test binary is also the program that is frozen: a waiter, with one thread in each kind of call.

func init() { runtime.LockOSThread() } // CRIU treats the main thread in its own way

// attempt is a call, and the error that it returns when nothing happens.
type attempt struct {
	name         string
	amd64, arm64 uint64
	args         [6]uintptr
	want         unix.Errno
}

// kept holds what the arguments point to.
var kept []any

func to[T any](v T) uintptr {
	kept = append(kept, &v)
	return uintptr(unsafe.Pointer(&v))
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func raw(amd64, arm64 uint64, a [6]uintptr) (uintptr, unix.Errno) {
	if ptrace.ARM64 {
		amd64 = arm64
	}
	r, _, errno := unix.Syscall6(uintptr(amd64), a[0], a[1], a[2], a[3], a[4], a[5])
	return r, errno
}

// timedCalls returns the calls with a timeout. The kernel itself continues those with "sleep", "poll" or "futex"
// at the start of their names after SIGCONT.
func timedCalls(d time.Duration) []attempt {
	ts := func() uintptr { return to(unix.NsecToTimespec(int64(d))) }
	socket := func(option int) uintptr {
		pair, tv := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM, 0)), unix.NsecToTimeval(int64(d))
		must(0, unix.SetsockoptTimeval(pair[0], unix.SOL_SOCKET, option, &tv))
		for err := error(nil); option == unix.SO_SNDTIMEO && err == nil; {
			err = unix.Sendto(pair[0], make([]byte, 1024), unix.MSG_DONTWAIT, nil)
		}
		return uintptr(pair[0])
	}
	ms, same, epoll := uintptr(d.Milliseconds()), ts(), uintptr(must(unix.EpollCreate1(0)))
	sems, _ := raw(64, 190, [6]uintptr{unix.IPC_PRIVATE, 1, 0o600})
	aio := new(uintptr)
	kept = append(kept, aio)
	raw(206, 0, [6]uintptr{1, uintptr(unsafe.Pointer(aio))})
	all := []attempt{
		{"sleep", 35, 101, [6]uintptr{ts()}, 0},
		{"sleep-remainder", 35, 101, [6]uintptr{ts(), ts()}, 0},
		{"sleep-clock", 230, 115, [6]uintptr{unix.CLOCK_MONOTONIC, 0, ts()}, 0},
		{"sleep-clock-remainder", 230, 115, [6]uintptr{unix.CLOCK_REALTIME, 0, same, same}, 0},
		{"futex", 202, 98, [6]uintptr{to(int32(0)), 128, 0, ts()}, unix.ETIMEDOUT},
		{"futex-absolute", 202, 98, [6]uintptr{to(int32(0)), 9 | 256, 0, to(unix.NsecToTimespec(time.Now().Add(d).UnixNano())), 0, 1<<32 - 1}, unix.ETIMEDOUT},
		{"epoll_pwait", 281, 22, [6]uintptr{epoll, to([16]byte{}), 1, ms}, 0},
		{"epoll_pwait2", 441, 441, [6]uintptr{epoll, to([16]byte{}), 1, ts()}, 0},
		{"sigtimedwait", 128, 137, [6]uintptr{to(uint64(0)), 0, ts(), 8}, unix.EAGAIN},
		{"semtimedop", 220, 192, [6]uintptr{sems, to([3]int16{0, -1, 0}), 1, ts()}, unix.EAGAIN},
		{"io_getevents", 208, 4, [6]uintptr{*aio, 1, 1, to([32]byte{}), ts()}, 0},
		{"read", 0, 63, [6]uintptr{socket(unix.SO_RCVTIMEO), to(0), 1}, unix.EAGAIN},
		{"recvfrom", 45, 207, [6]uintptr{socket(unix.SO_RCVTIMEO), to(0), 1}, unix.EAGAIN},
		{"sendto", 44, 206, [6]uintptr{socket(unix.SO_SNDTIMEO), to(0), 1}, unix.EAGAIN},
		{"ppoll", 271, 73, [6]uintptr{0, 0, ts()}, 0},
	}
	if !ptrace.ARM64 {
		fds := to(unix.PollFd{Fd: int32(epoll), Events: unix.POLLIN})
		all = append(all, attempt{"poll", 7, 0, [6]uintptr{fds, 1, ms}, 0}, attempt{"epoll_wait", 232, 0, [6]uintptr{epoll, to([16]byte{}), 1, ms}, 0})
	}
	return all
}

// waiter prints a line for each call: its name, then "ok" or what is wrong.
func waiter(mode string, d time.Duration) {
	began := time.Now().Round(0) // by the wall clock, which a move does not stop
	report := func(a attempt, began time.Time) {
		r, errno := raw(a.amd64, a.arm64, a.args)
		if took := time.Since(began); errno != a.want || errno == 0 && r != 0 || took < d && a.want != unix.EINTR {
			fmt.Printf("%s returned %d, %v after %v\n", a.name, int(r), errno, took)
		} else {
			fmt.Println(a.name, "ok")
		}
	}
	var all []attempt
	switch epoll := must(unix.EpollCreate1(0)); mode {
	case "timed", "stopped":
		for _, a := range timedCalls(d) {
			if mode == "timed" || strings.HasPrefix(a.name, "sleep") || strings.HasPrefix(a.name, "futex") || a.name == "poll" {
				all = append(all, a)
			}
		}
	case "signalled":
		sems, _ := raw(64, 190, [6]uintptr{unix.IPC_PRIVATE, 1, 0o600})
		all = []attempt{
			{"sleep", 35, 101, [6]uintptr{to(unix.NsecToTimespec(int64(d)))}, unix.EINTR},
			{"epoll_pwait", 281, 22, [6]uintptr{uintptr(epoll), to([16]byte{}), 1, 1<<32 - 1}, unix.EINTR},
			{"semop", 65, 193, [6]uintptr{sems, to([3]int16{0, -1, 0}), 1}, unix.EINTR},
			{"ppoll", 271, 73, [6]uintptr{}, unix.EINTR},
		}
	case "vectors": // of arm64: ptrue p0.b; str w0, [x0]; b .
		code := must(unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE|unix.PROT_EXEC, unix.MAP_PRIVATE|unix.MAP_ANON))
		binary.Encode(code, binary.LittleEndian, []uint32{0x2518e3e0, 0xb9000000, 0x14000000})
		entry, began := unsafe.Pointer(&code[0]), new(atomic.Uint32)
		closure := &entry
		go (*(*func(*atomic.Uint32))(unsafe.Pointer(&closure)))(began)
		for began.Load() == 0 {
			time.Sleep(time.Millisecond)
		}
		fmt.Println("threads")
		select {}
	case "again": // the first call returns at once after the freeze, and the second looks the same
		pair := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0))
		must(0, unix.Dup3(pair[1], wakeFD, 0))
		must(0, unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, pair[0], &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLONESHOT}))
		a := attempt{"epoll_pwait", 281, 22, [6]uintptr{uintptr(epoll), to([16]byte{}), 1, uintptr(d.Milliseconds())}, 0}
		fmt.Println("threads", unix.Gettid())
		for range 2 {
			report(a, time.Now())
		}
		return
	}
	var done sync.WaitGroup
	tids, line := make(chan int), fmt.Sprint("threads ", unix.Gettid())
	for _, a := range all[1:] {
		done.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			tids <- unix.Gettid()
			if a.name == "futex-absolute" {
				report(a, began)
			} else {
				report(a, time.Now())
			}
		})
		line += fmt.Sprint(" ", <-tids)
	}
	fmt.Fprintln(os.Stdout, line)
	report(all[0], time.Now())
	done.Wait()
}

// wakeFD is the descriptor that ends the first call of the mode "again".
const wakeFD = 50
