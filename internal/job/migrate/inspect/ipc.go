package inspect

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// ipc refuses what CRIU silently drops of the job's IPC namespace: POSIX message queues, and the
// adjustments that SEM_UNDO has recorded.
func (s *surveyor) ipc(live []*process) error {
	theirs, err := os.Open(live[0].path("ns/ipc"))
	if err != nil {
		return err
	}
	defer theirs.Close()
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		ours, err := os.Open("/proc/thread-self/ns/ipc")
		if err == nil {
			defer ours.Close()
			if err = unix.Setns(int(theirs.Fd()), unix.CLONE_NEWIPC); err == nil {
				if err = queues(); err == nil {
					err = s.undos(live)
				}
				if back := unix.Setns(int(ours.Fd()), unix.CLONE_NEWIPC); back != nil {
					done <- back // the thread stays locked, so nothing else runs on it
					return
				}
			}
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}

// queues refuses a POSIX message queue in the calling thread's IPC namespace. Only a mount lists them.
func queues() error {
	fs, err := unix.Fsopen("mqueue", unix.FSOPEN_CLOEXEC)
	if err == unix.ENODEV {
		return nil
	} else if err != nil {
		return os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(fs)
	if err := unix.FsconfigCreate(fs); err != nil {
		return os.NewSyscallError("fsconfig", err)
	}
	mount, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fsmount", err)
	}
	defer unix.Close(mount)
	names, err := os.ReadDir(fmt.Sprint("/proc/self/fd/", mount))
	if len(names) > 0 {
		return cannot("it has the POSIX message queue /%s", names[0].Name())
	}
	return err
}

// isQueue reports whether a descriptor is of a POSIX message queue.
func isQueue(p *process, fd int) bool {
	const magic = 0x19800202
	var fs unix.Statfs_t
	link, _ := os.Readlink(p.path(fmt.Sprint("fd/", fd)))
	// statfs may block on other file systems. The path of a queue has one component.
	return strings.Count(link, "/") == 1 && unix.Statfs(p.path(fmt.Sprint("fd/", fd)), &fs) == nil && fs.Type == magic
}

// undos looks for SEM_UNDO adjustments. Linux shows only whether a process has a list for them,
// which it also gets with its first thread. The calling thread has lost its own list by setns.
func (s *surveyor) undos(live []*process) error {
	sets, err := os.ReadFile("/proc/sysvipc/sem")
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	used := false
	for line := range strings.Lines(string(sets)) {
		const otime = 8 // the column with the time of the last semop
		if f := strings.Fields(line); len(f) > otime && f[0] != "key" && f[otime] != "0" {
			used = true
		}
	}
	for _, p := range live {
		switch {
		case !used || !differ(unix.Gettid(), p.pid, kcmpSysvsem):
		case p.status.Number("Threads", 0) == 1:
			return cannot("a process may have used SEM_UNDO on a System V semaphore (%v)", p)
		default:
			s.Risks.Add(fmt.Sprintf("it uses System V semaphores, and a process with threads loses its SEM_UNDO adjustments, if it has any (%v)", p))
		}
	}
	return err
}
