// Command floor mounts a file system that does as little as one can: it is in memory, keeps nothing, tells
// nobody, promises the kernel everything for ever, and never sleeps between requests. What programs
// take there is the price of FUSE on this machine, below which /unum cannot come.
//
// It keeps the two things that /unum cannot do without: the kernel judges permissions, and tells of each
// close, which ends a program's locks.
//
//	floor DIR
package main

import (
	"fmt"
	"os"
	"runtime"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const maxWrite = 1 << 20

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "bench/files/run calls this")
		os.Exit(2)
	}
	if err := serve(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "floor:", err)
		os.Exit(1)
	}
}

// serve answers requests until dir is unmounted.
func serve(dir string) error {
	runtime.LockOSThread()
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := unix.Mount("floor", dir, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,default_permissions", fd)); err != nil {
		return err
	}
	decoder := fuse.NewProtocolServer(newTree(), &fuse.MountOptions{
		MaxWrite: maxWrite, DisableXAttrs: true, DisableReadDirPlus: true, ExplicitDataCacheControl: true,
		ExtraCapabilities: fuse.CAP_HANDLE_KILLPRIV_V2,
	})
	in, out := make([]byte, 2*maxWrite), make([]byte, 2*maxWrite)
	for {
		await(fd)
		n, err := unix.Read(fd, in)
		switch err {
		case nil:
		case unix.ENODEV:
			return nil
		case unix.EINTR, unix.ENOENT:
			continue
		default:
			return err
		}
		if k, _ := decoder.HandleRequest([][]byte{in[:n]}, [][]byte{out}); k > 0 {
			if _, err := unix.Write(fd, out[:k]); err != nil && err != unix.ENOENT {
				return err
			}
		}
	}
}

// await looks for a request some thousand times, and gives way to whoever has work for its processor.
func await(fd int) {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	for range 2000 {
		if n, _ := unix.Poll(p, 0); n > 0 {
			return
		}
		unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
	}
}
