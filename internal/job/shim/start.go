package shim

import (
	"bytes"
	"os"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// usualSlack is by how many ns the kernel may be late with a program's timers, as
// it has it after boot.
const usualSlack = 50_000

// child is everything the new process needs, made ready before the fork: after
// it no memory may be taken and no lock touched.
type child struct {
	tty     int // descriptor of the terminal that the program has at its start, or -1
	closed  [3]bool
	pipes   []redirection
	ignored [64]bool
	limits  []limit
	nice    int
	umask   int
	groups  []uint32
	uid     int
	gid     int
	cwd     *byte    // nil: the parent's, which nobody can reach any more
	paths   []*byte  // candidates, in order
	argv    **byte   // NULL-terminated
	shArgv  **byte   // the same run by /bin/sh, for a script without #!
	script  *uintptr // where the script's path belongs in them; written by the child, which reads it alone
	sh      *byte
	env     **byte
	report  int // write end of the pipe that tells a failure
	share   uintptr
	keyring uintptr        // its tag
	head    [4]byte        // of a file that the kernel does not execute; written by the child, for itself
	look    bool           // file is wanted
	file    syscall.Stat_t // of the program; written by the child, so only where memory is shared
}

type limit struct {
	resource int
	want     unix.Rlimit
	less     unix.Rlimit // what can be had without the right to raise limits
}

// shares returns what of the shim a child may have until it is the program: flags of clone.
// Where fs.suid_dumpable is 1 a user may trace a process as soon as it is his, and would
// have the shim by its memory: there it gets a copy.
func shares() uintptr {
	if b, err := os.ReadFile("/proc/sys/fs/suid_dumpable"); err != nil || string(bytes.TrimSpace(b)) == "1" {
		return 0
	}
	return sharing
}

// start starts the program and returns its pid and the size of its file, 0 if that is not
// known.
func start(sp *Spec, share uintptr, pipes []redirection) (pid int, size int64, failed *Failed) {
	p := &sp.Program
	bad := func(step Step, err error) (int, int64, *Failed) {
		f := &Failed{Step: step, Errno: int(errno(err))}
		if step == StepSetup {
			f.Text = err.Error()
		}
		return 0, 0, f
	}
	c := &child{share: share, pipes: pipes, keyring: keyringTag(), look: share != 0 && p.Size != 0, tty: -1, nice: p.Nice, umask: p.Umask & 0o777, groups: sp.Groups, uid: int(sp.UID), gid: int(sp.GID)}
	for fd, kind := range p.Stdio {
		c.closed[fd] = kind == jobapi.Closed
		if kind == jobapi.TTY && c.tty < 0 && !p.Back {
			c.tty = fd
		}
	}
	for _, n := range p.Ignored {
		if n > 0 && n < 64 {
			c.ignored[n] = true
		}
	}
	for _, l := range p.Rlimits {
		var have unix.Rlimit
		if unix.Prlimit(0, l.Resource, nil, &have) != nil {
			continue
		}
		c.limits = append(c.limits, limit{l.Resource, unix.Rlimit{Cur: l.Cur, Max: l.Max},
			unix.Rlimit{Cur: min(l.Cur, have.Max), Max: min(l.Max, have.Max)}})
	}
	cwd := string(p.Cwd)
	if p.CwdGone {
		dir, err := os.MkdirTemp("/tmp", "unum-gone-")
		if err != nil {
			return bad(StepChdir, err)
		}
		// It is entered and removed before the program exists, which must not find it
		// there, and before it is the user's, who could put another in its place; this
		// thread's working directory is the program's.
		if err = unix.Chdir(dir); err == nil {
			err = os.Remove(dir)
		}
		if err == nil {
			err = os.Chown(".", c.uid, c.gid)
		}
		if err != nil {
			return bad(StepChdir, err)
		}
	}
	var err error
	if !p.CwdGone {
		if c.cwd, err = syscall.BytePtrFromString(cwd); err != nil {
			return bad(StepChdir, err)
		}
	}
	paths := p.Files()
	for _, path := range paths {
		b, err := syscall.BytePtrFromString(path)
		if err != nil {
			return bad(StepExec, err)
		}
		c.paths = append(c.paths, b)
	}
	c.sh, _ = syscall.BytePtrFromString("/bin/sh")
	argv, err := vector(p.Argv)
	if err != nil {
		return bad(StepExec, err)
	}
	env, err := vector(p.Env)
	if err != nil {
		return bad(StepExec, err)
	}
	sh := append([]*byte{c.sh, nil}, argv[1:]...)
	c.argv, c.env, c.shArgv, c.script = &argv[0], &env[0], &sh[0], (*uintptr)(unsafe.Pointer(&sh[1]))
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return bad(StepSetup, err)
	}
	defer unix.Close(pipe[0])
	if len(pipes) > 0 {
		if pipe[1], err = abovePipes(pipe[1]); err != nil {
			return bad(StepSetup, err)
		}
	}
	c.report = pipe[1]

	pid, err = fork(c)
	unix.Close(pipe[1])
	if err != nil {
		return bad(StepSetup, err)
	}
	var b [2]byte
	n, err := 0, error(unix.EINTR)
	for err == unix.EINTR {
		n, err = unix.Read(pipe[0], b[:])
	}
	if n != len(b) {
		return pid, c.file.Size, nil // the pipe went with exec
	}
	var ws syscall.WaitStatus
	for {
		if _, err := syscall.Wait4(pid, &ws, 0, nil); err != unix.EINTR {
			break
		}
	}
	f := &Failed{Step: Step(b[0]), Errno: int(b[1])}
	if f.Step == StepExec && f.Errno == int(unix.EACCES) {
		for _, path := range paths {
			if !strings.HasPrefix(path, "/") {
				path = cwd + "/" + path
			}
			if st, err := os.Stat(path); err == nil {
				f.IsDir = st.IsDir()
				break
			}
		}
	}
	return 0, 0, f
}

// vector makes a NULL-terminated array of C strings.
func vector(ss [][]byte) ([]*byte, error) {
	v := make([]*byte, len(ss)+1)
	for i, s := range ss {
		p, err := syscall.BytePtrFromString(string(s))
		if err != nil {
			return nil, err
		}
		v[i] = p
	}
	return v, nil
}

// cwdFD is AT_FDCWD as a system call takes it.
const cwdFD = ^uintptr(-unix.AT_FDCWD - 1)

// sigset is the kernel's signal set.
type sigset uint64

// fork makes the child and returns when it has become the program or given up. All
// signals are blocked meanwhile: in the child the runtime's handlers would find no
// runtime. The runtime here does not know that this thread waits: the collector, which
// would wait for it with all others stopped, is switched off meanwhile.
func fork(c *child) (int, error) {
	syscall.ForkLock.Lock()
	defer syscall.ForkLock.Unlock()
	all, old := ^sigset(0), sigset(0)
	unix.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&all)), uintptr(unsafe.Pointer(&old)), 8, 0, 0)
	pid, en := clone(c)
	unix.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&old)), 0, 8, 0, 0)
	if en != 0 {
		return 0, en
	}
	return pid, nil
}

//go:noinline
//go:norace
//go:nosplit
func clone(c *child) (pid int, en syscall.Errno) {
	pid = vfork(c.share | uintptr(syscall.SIGCHLD))
	if pid == 0 {
		become(c)
	}
	if pid < 0 {
		return 0, syscall.Errno(-pid)
	}
	return pid, 0
}

// sigaction is the kernel's struct sigaction, large enough on every architecture.
type sigaction struct {
	handler  uintptr
	flags    uint64
	restorer uintptr
	mask     uint64
}

// foreign reports whether a file is a program for a processor, though not for this one. It is
// called by become.
//
//go:norace
//go:nosplit
func foreign(c *child, path *byte) bool {
	fd, _, en := syscall.RawSyscall6(syscall.SYS_OPENAT, cwdFD, uintptr(unsafe.Pointer(path)), syscall.O_RDONLY|syscall.O_CLOEXEC, 0, 0, 0)
	if en != 0 {
		return false
	}
	c.head[0] = 0
	syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(&c.head[0])), 4)
	syscall.RawSyscall(syscall.SYS_CLOSE, fd, 0, 0)
	return c.head[0] == 0x7f && c.head[1] == 'E' && c.head[2] == 'L' && c.head[3] == 'F'
}

// become turns the child into the program. It runs after fork in a process with
// one thread and no usable runtime: raw system calls only, and nothing is written but
// its own variables, c.file, c.head and c.script, for the memory may be the parent's.
//
//go:norace
//go:nosplit
func become(c *child) {
	var (
		en   syscall.Errno
		step = StepIdentity
		act  sigaction
		tell [2]byte
		worn syscall.Errno
		r    uintptr
		pid  int32
		i    int
	)
	for i = 1; i < 65; i++ {
		act.handler = 0 // SIG_DFL
		if i < 64 && c.ignored[i] {
			act.handler = 1 // SIG_IGN
		}
		syscall.RawSyscall6(syscall.SYS_RT_SIGACTION, uintptr(i), uintptr(unsafe.Pointer(&act)), 0, 8, 0, 0)
	}
	// A group of its own in the shim's session, as a shell starts it.
	if _, _, en = syscall.RawSyscall(syscall.SYS_SETPGID, 0, 0, 0); en != 0 {
		goto failed
	}
	if c.tty >= 0 {
		step = StepTerminal
		r, _, _ = syscall.RawSyscall(syscall.SYS_GETPID, 0, 0, 0)
		pid = int32(r)
		if _, _, en = syscall.RawSyscall(syscall.SYS_IOCTL, uintptr(c.tty), syscall.TIOCSPGRP, uintptr(unsafe.Pointer(&pid))); en != 0 {
			goto failed
		}
	}
	step = StepIdentity
	for i = range c.pipes {
		if _, _, en = syscall.RawSyscall(syscall.SYS_DUP3, uintptr(c.pipes[i].from), uintptr(c.pipes[i].to), 0); en != 0 {
			goto failed
		}
	}
	for i = range c.limits {
		if _, _, en = syscall.RawSyscall6(syscall.SYS_PRLIMIT64, 0, uintptr(c.limits[i].resource), uintptr(unsafe.Pointer(&c.limits[i].want)), 0, 0, 0); en != 0 {
			syscall.RawSyscall6(syscall.SYS_PRLIMIT64, 0, uintptr(c.limits[i].resource), uintptr(unsafe.Pointer(&c.limits[i].less)), 0, 0, 0)
		}
	}
	// A lower nice value than this node may give is not worth failing for.
	syscall.RawSyscall(syscall.SYS_SETPRIORITY, 0, 0, uintptr(c.nice))
	// The daemon's timers are coarse (package node); this thread has that from it.
	syscall.RawSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, usualSlack, 0)
	syscall.RawSyscall(syscall.SYS_UMASK, uintptr(c.umask), 0, 0)
	// Root's session has keys, and those of the job before: a new one, whatever the kernel says.
	newKeyring(c.keyring)
	if _, _, en = syscall.RawSyscall(syscall.SYS_SETGROUPS, uintptr(len(c.groups)), uintptr(unsafe.Pointer(unsafe.SliceData(c.groups))), 0); en != 0 {
		goto failed
	}
	if _, _, en = syscall.RawSyscall(syscall.SYS_SETRESGID, uintptr(c.gid), uintptr(c.gid), uintptr(c.gid)); en != 0 {
		goto failed
	}
	if _, _, en = syscall.RawSyscall(syscall.SYS_SETRESUID, uintptr(c.uid), uintptr(c.uid), uintptr(c.uid)); en != 0 {
		goto failed
	}
	// As the user: a directory closed to him stays closed.
	step = StepChdir
	if c.cwd != nil {
		if _, _, en = syscall.RawSyscall(syscall.SYS_CHDIR, uintptr(unsafe.Pointer(c.cwd)), 0, 0); en != 0 {
			goto failed
		}
	}
	for i = 0; i < 3; i++ {
		if c.closed[i] {
			syscall.RawSyscall(syscall.SYS_CLOSE, uintptr(i), 0, 0)
		}
	}
	step = StepExec
	act.mask = 0
	syscall.RawSyscall6(syscall.SYS_RT_SIGPROCMASK, 2 /* SIG_SETMASK */, uintptr(unsafe.Pointer(&act.mask)), 0, 8, 0, 0)
	en = syscall.ENOENT
	for i = range c.paths {
		if c.look { // as the user, who chose the path
			syscall.RawSyscall6(statAt, cwdFD, uintptr(unsafe.Pointer(c.paths[i])), uintptr(unsafe.Pointer(&c.file)), 0, 0, 0)
		}
		_, _, en = syscall.RawSyscall(syscall.SYS_EXECVE, uintptr(unsafe.Pointer(c.paths[i])), uintptr(unsafe.Pointer(c.argv)), uintptr(unsafe.Pointer(c.env)))
		if en == syscall.ENOEXEC && !foreign(c, c.paths[i]) { // a script without #!: the shell reads it, as execvp would have it
			*c.script = uintptr(unsafe.Pointer(c.paths[i]))
			_, _, en = syscall.RawSyscall(syscall.SYS_EXECVE, uintptr(unsafe.Pointer(c.sh)), uintptr(unsafe.Pointer(c.shArgv)), uintptr(unsafe.Pointer(c.env)))
		}
		if en == syscall.EACCES {
			worn = en // remembered: there may be another further on
		} else if en != syscall.ENOENT && en != syscall.ENOTDIR && en != syscall.ESTALE && en != syscall.ENODEV && en != syscall.ETIMEDOUT {
			break
		}
	}
	if worn != 0 && (en == syscall.ENOENT || en == syscall.ENOTDIR) {
		en = worn
	}
failed:
	tell[0], tell[1] = byte(step), byte(en)
	syscall.RawSyscall(syscall.SYS_WRITE, uintptr(c.report), uintptr(unsafe.Pointer(&tell[0])), 2)
	for {
		syscall.RawSyscall(syscall.SYS_EXIT_GROUP, 127, 0, 0)
	}
}
