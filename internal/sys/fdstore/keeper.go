package fdstore

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
)

const (
	// keeperEnv makes a program a keeper. Its value has the number of descriptors and the nanoseconds to wait.
	keeperEnv = "UNUM_SOCKET_KEEPER"
	// keeperName is the keeper's first argument. The second is the path of the control socket.
	keeperName = "unum-keeper"
	// keeperListener is the descriptor on which the keeper accepts the next daemon. Those that it keeps follow.
	keeperListener = 3
)

// startKeeper returns when the keeper has the files. Its socket listens before it starts, so the next daemon cannot miss it.
func startKeeper(control string, keep time.Duration, files []*os.File) error {
	l, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(l)
	path := keeperPath(control)
	os.Remove(path) // that of an earlier keeper
	if err := cmp.Or(unix.Bind(l, &unix.SockaddrUnix{Name: path}), os.Chmod(path, 0o600)); err != nil {
		return err
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	fds := []uintptr{null.Fd(), null.Fd(), null.Fd(), uintptr(l)}
	for _, f := range files {
		fds = append(fds, f.Fd())
	}
	if err := unix.Listen(l, 1); err != nil {
		return os.NewSyscallError("listen", err)
	}
	keeper, err := syscall.ForkExec("/proc/self/exe", []string{keeperName, control}, &syscall.ProcAttr{Dir: "/", Files: fds,
		Env: []string{fmt.Sprintf("%s=%d %d", keeperEnv, len(files), keep)}, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err == nil {
		go syscall.Wait4(keeper, nil, 0, nil) // in case this process outlives the keeper
	}
	return err
}

// KeeperMain does nothing in most processes. In one that PassOn started, it does the keeper's work and exits. main must
// call it first.
func KeeperMain() {
	v, ok := os.LookupEnv(keeperEnv)
	if !ok {
		return
	}
	var count int
	var keep time.Duration
	if _, err := fmt.Sscan(v, &count, &keep); err != nil {
		os.Exit(2)
	}
	signal.Ignore(syscall.SIGHUP) // a terminal's hang-up is meant for the daemon
	if keepFiles(count, keep) != nil {
		os.Exit(1)
	}
	os.Exit(0)
}

// keepFiles serves one successor.
func keepFiles(count int, keep time.Duration) error {
	for end := clock.Now().Add(keep); clock.Now() < end; {
		wait := max(end.Sub(clock.Now()), time.Millisecond)
		if n, _ := unix.Poll([]unix.PollFd{{Fd: keeperListener, Events: unix.POLLIN}}, int(wait.Milliseconds())); n > 0 {
			return sendFiles(count)
		}
	}
	return errors.New("no daemon has taken the sockets")
}

func sendFiles(count int) error {
	c, _, err := unix.Accept(keeperListener)
	if err != nil {
		return err
	}
	var fds []int
	for i := range count {
		fds = append(fds, keeperListener+1+i)
	}
	time.AfterFunc(transferLimit, func() { os.Exit(1) })
	for batch := range slices.Chunk(fds, batchSize) {
		for err = unix.EINTR; err == unix.EINTR; {
			err = unix.Sendmsg(c, []byte{0}, unix.UnixRights(batch...), nil, unix.MSG_NOSIGNAL)
		}
		if err != nil {
			return err
		}
	}
	for _, fd := range append(fds, keeperListener) { // before the successor sees the end of the transfer
		unix.Close(fd)
	}
	return nil
}
