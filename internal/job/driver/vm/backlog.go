package vm

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// lengthenQueues gives the forwarded ports the usual listen queue. QEMU's holds one connection and has no setting, so
// simultaneous clients would wait seconds for retransmissions.
func (t *task) lengthenQueues() (err error) {
	for _, pid := range procinfo.Children(t.PID()) {
		err = cmp.Or(err, listenAgain(pid))
	}
	return err
}

func listenAgain(pid int) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process)
	dir := os.DirFS(fmt.Sprintf("/proc/%d/fd", pid))
	open, err := fs.ReadDir(dir, ".")
	for _, entry := range open {
		// Closing a copy of the disk would wait for this daemon's own file system.
		if to, _ := fs.ReadLink(dir, entry.Name()); !strings.HasPrefix(to, "socket:") {
			continue
		}
		number, _ := strconv.Atoi(entry.Name())
		fd, failed := unix.PidfdGetfd(process, number, 0)
		if failed != nil {
			return os.NewSyscallError("pidfd_getfd", failed)
		}
		if info, notTCP := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); notTCP == nil && info.State == unix.BPF_TCP_LISTEN {
			err = cmp.Or(err, unix.Listen(fd, unix.SOMAXCONN))
		}
		unix.Close(fd)
	}
	return err
}
