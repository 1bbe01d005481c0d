package shim

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// ToolArg is the hidden first argument that makes the light binary the way to CRIU: Go cannot
// have a child change its mounts and its user between fork and exec.
const ToolArg = "__tool"

const (
	toolFiles = 3 // that come with each Tool
	mountsFD  = 5 // the job's namespace of mounts; before it are socket and images
)

// tool is a CRIU that runs.
type tool struct {
	pid  int
	sock *os.File // the daemon's end: if the daemon dies, CRIU does not take that for an answer
	dead chan struct{}
}

// startTool starts CRIU as the shim's child, among the job's mounts and in its control groups. It
// closes the files, but for the images.
func (s *shim) startTool(t *Tool, files []*os.File, restore bool) (_ *tool, err error) {
	theirs, sock, images := files[0], files[1], files[2]
	given := slices.Clone(files[toolFiles:])
	defer func() {
		ringbuf.Close(append(given, theirs))
		if err != nil {
			sock.Close()
		}
	}()
	fd, err := unix.Openat(int(s.procs.dir.Fd()), fmt.Sprintf("1/task/%d/ns/mnt", s.thread), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.SyscallError{Syscall: "open the job's mounts", Err: err}
	}
	defer unix.Close(fd)
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	fds := []uintptr{null.Fd(), null.Fd(), null.Fd(), theirs.Fd(), images.Fd(), uintptr(fd)}
	user := cmp.Or(t.User, fmt.Sprintf("%d:%d", s.spec.UID, s.spec.GID))
	if restore {
		user, fds = "0:0", append(fds, 0, 1, 2)
		if i := slices.Index(s.spec.Program.Stdio[:], jobapi.TTY); i >= 0 {
			fds[0] = uintptr(i) // which CRIU takes for the terminal
		}
		for _, f := range given {
			fds = append(fds, f.Fd())
		}
	}
	args := []string{"unum-job", ToolArg, user}
	for area, dir := range t.Mounts {
		args = append(args, area+"="+dir)
	}
	if s.spec.Root != nil && s.spec.Root.Layered {
		if err := checkToolSettings(fdPath(int(s.procs.dir.Fd()), fmt.Sprintf("1/task/%d/root", s.thread))); err != nil {
			return nil, err
		}
		args = append(args, inImage)
	}
	args = append(args, "--")
	for _, word := range t.Argv {
		if s.spec.Root != nil && strings.HasPrefix(word, "/") {
			word = "/proc/1/root" + word // this node's CRIU: the shim's first thread has its files
		}
		args = append(args, word)
	}
	pidfd := -1
	pid, err := syscall.ForkExec("/proc/self/exe", args,
		&syscall.ProcAttr{Env: []string{"GOMAXPROCS=1"}, Files: fds, Sys: &syscall.SysProcAttr{PidFD: &pidfd}})
	if err != nil {
		return nil, &os.SyscallError{Syscall: "start CRIU", Err: err}
	}
	c := &tool{pid: pid, sock: sock, dead: make(chan struct{})}
	go func() { // its socket does not tell: half restored processes have that too
		defer close(c.dead)
		defer unix.Close(pidfd)
		for err := error(unix.EINTR); err == unix.EINTR; {
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, -1)
		}
		c.hangUp()
	}()
	return c, nil
}

func (c *tool) hangUp() {
	if rc, err := c.sock.SyscallConn(); err == nil {
		rc.Control(func(fd uintptr) { unix.Shutdown(int(fd), unix.SHUT_RDWR) })
	}
}

// end has CRIU give up whatever it waits with, and returns when it has ended.
func (c *tool) end() {
	c.hangUp()
	<-c.dead
	c.sock.Close()
}

// ToolMain is the life of ToolArg, whose arguments are UID:GID, AREA=DIR for each mount or else inImage, "--", and
// CRIU's. It does not return.
func ToolMain(args []string) {
	runtime.LockOSThread()
	end := slices.Index(args, "--")
	if os.Getppid() != 1 || end < 1 || end == len(args)-1 {
		os.Stderr.WriteString("unum: this internal command is started by the daemon; do not run it directly\n")
		os.Exit(125)
	}
	argv, env := append(args[end+1:], "swrk", "3"), []string(nil)
	cache, _ := os.ReadFile(jobapi.CRIUCache) // without it, CRIU examines the kernel again
	err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(mountsFD, unix.CLONE_NEWNS), unix.Close(mountsFD))
	for _, m := range args[1:end] {
		if area, dir, _ := strings.Cut(m, "="); err == nil && m == inImage {
			argv, env, err = isolateTool(argv, cache)
		} else if err == nil {
			err = unix.Mount(dir, area, "", unix.MS_BIND, "")
		}
	}
	if err != nil {
		os.Exit(125)
	}
	// What restored processes have from CRIU is as become has it.
	unix.Prctl(unix.PR_SET_TIMERSLACK, usualSlack, 0, 0, 0)
	newKeyring(keyringTag())
	var files syscall.Rlimit
	if syscall.Getrlimit(unix.RLIMIT_NOFILE, &files) == nil {
		files.Cur = files.Max
		syscall.Setrlimit(unix.RLIMIT_NOFILE, &files)
	}
	// CRIU reads the limits of each process. A root who lacks CAP_SYS_RESOURCE, as in many
	// containers, may do that of those whose user is his real one.
	if has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); err == nil && has == 0 {
		user, group, _ := strings.Cut(args[0], ":")
		uid, _ := strconv.Atoi(user)
		gid, _ := strconv.Atoi(group)
		unix.RawSyscall(unix.SYS_SETRESGID, uintptr(gid), 0, 0)
		unix.RawSyscall(unix.SYS_SETRESUID, uintptr(uid), 0, 0)
	}
	syscall.Exec(argv[0], argv, env)
	os.Exit(125)
}
