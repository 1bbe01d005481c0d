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
	// keeperEnv makes a program a keeper. Its value has the number of descriptors, the nanoseconds to wait, and the
	// identity of the control socket.
	keeperEnv = "UNUM_SOCKET_KEEPER"
	// keeperName is the keeper's first argument. The second is the path of the control socket.
	keeperName = "unum-keeper"
	// keeperListener is the descriptor on which the keeper accepts the next daemon. Those that it keeps follow.
	keeperListener = 3
	// keeperPoll is how often the keeper looks for a daemon that has started without asking it.
	keeperPoll = 50 * time.Millisecond
)

// identify returns what tells a file from a later one at the same path, or "-" if there is none.
func identify(path string) string {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil {
		return "-"
	}
	return fmt.Sprintf("%d.%d", st.Ino, st.Mtim.Nano())
}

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
		Env: []string{fmt.Sprintf("%s=%d %d %s", keeperEnv, len(files), keep, identify(control))}, Sys: &syscall.SysProcAttr{Setsid: true}})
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
	var identity string
	if _, err := fmt.Sscan(v, &count, &keep, &identity); err != nil || len(os.Args) != 2 {
		os.Exit(2)
	}
	signal.Ignore(syscall.SIGHUP) // a terminal's hang-up is meant for the daemon
	if keepFiles(count, keep, os.Args[1], identity) != nil {
		os.Exit(1)
	}
	os.Exit(0)
}

// keepFiles serves one successor. It gives up early if a daemon of release 0.4 has started, which needs the ports.
func keepFiles(count int, keep time.Duration, control, identity string) error {
	for began := clock.Now(); clock.Now().Sub(began) < keep; {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: keeperListener, Events: unix.POLLIN}}, int(keeperPoll.Milliseconds())); n > 0 {
			return sendFiles(count)
		}
		if now := identify(control); now != identity && now != "-" {
			break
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
