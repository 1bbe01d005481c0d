package fusefs

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The guard is another process that holds the connection to the kernel and the
// mount's Memory too. When the serving process is killed programs wait, and the next
// one takes both over (Inherit). There is no protocol between them: the next one finds
// the guard by its name and takes the descriptors out of it, starts a guard of its
// own, and ends the old one.
//
// Where there is nothing to be kept, or nobody comes for it in time, the guard aborts
// the connection. The kernel alone would not always do so: a thread that waits for the
// answer to a request cannot be killed once the request has been read. If it is a
// thread of the serving process, in a call on its own mount or in an invalidation that
// waits for pages, and the process is killed, then nobody will answer, and it keeps the
// device open: the process, and everyone who uses the mount, would hang for ever.

// guardEnv makes a program a guard. Its value is the process that serves, after how long
// the connection is aborted in any case (0s: never), and how long it is kept for the next
// process.
const guardEnv = "UNUM_FUSE_GUARD"

// guardName is its first argument; the others are the connection's number, the process
// that serves it, and the directory.
const guardName = "unum-guard"

const (
	// guardLook is how often the guard looks. The kernel tells of a process's
	// end only when its last thread has gone, which is too late.
	guardLook = 500 * time.Millisecond
	// KeepFor is how long programs wait for the next process at least: longer than a
	// supervisor and a start take.
	KeepFor = 30 * time.Second
	// dyingFor is how long a killed process may take to end until programs' calls fail, and
	// dyingQuiet how long until reads are failed for its sake.
	dyingFor, dyingQuiet = 3 * time.Second, 500 * time.Millisecond
	// guardBeat is how often it is looked whether it has ended.
	guardBeat = 20 * time.Millisecond
	// guardAgain is how long after its end a guard is replaced.
	guardAgain = time.Second
	// What the guard finds open, besides standard input: a pipe that the serving
	// process writes to when the mount has ended.
	guardAbort  = 3 // the connection's abort file
	guardFuse   = 4 // the connection, if it is kept
	guardMemory = 5 // and its Memory
	// What the serving process tells it: the mount has ended; this process ends in good
	// order, and if nobody takes the mount over in time it is to go.
	guardOver, guardLeft = 1, 2
	// guardExpired is the exit status after an abort because of time.
	guardExpired = 3
)

// keepFor is what the guard is told of KeepFor; tests shorten it.
var keepFor = KeepFor

// fuseDevice is the number of /dev/fuse.
var fuseDevice = unix.Mkdev(10, 229)

// GuardMain does nothing in most processes. In one that a Mount with
// Config.Guard or Config.Sync started, it does the work of the guard or the helper, and exits. It must be the
// first call of main. If the serving process dies and no other takes the mount over, the guard
// calls each of orphaned with the directory before it ends the connection.
func GuardMain(orphaned ...func(dir string)) {
	if v, ok := os.LookupEnv(syncEnv); ok {
		var server int
		var keep time.Duration
		_, err := fmt.Sscan(v, &server, &keep)
		if err == nil {
			err = keepPageDirty(server, keep)
		}
		if err != nil {
			fmt.Print(err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	v, ok := os.LookupEnv(guardEnv)
	if !ok {
		return
	}
	var pid int
	var limit, keep string
	if _, err := fmt.Sscan(v, &pid, &limit, &keep); err != nil || len(os.Args) < 4 {
		os.Exit(2)
	}
	d, err := time.ParseDuration(limit)
	k, kerr := time.ParseDuration(keep)
	if err != nil || kerr != nil {
		os.Exit(2)
	}
	os.Exit(keepWatch(pid, d, k, orphaned))
}

// keepWatch returns the guard's exit status when its work is done.
func keepWatch(pid int, limit, keep time.Duration, orphaned []func(dir string)) int {
	// They are meant for the process that serves, and end this one with it.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	start, status, left := clock.Now(), 0, false
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: 0, Events: unix.POLLIN}}, int(guardLook.Milliseconds()))
		if err == unix.EINTR {
			continue
		}
		if limit > 0 && clock.Now().Sub(start) > limit {
			status = guardExpired
			break
		}
		if n > 0 {
			said := make([]byte, 1)
			if n, _ := unix.Read(0, said); n > 0 && said[0] == guardLeft {
				left = true
				continue
			} else if n > 0 {
				break
			}
		}
		if err != nil || n > 0 || os.Getppid() != pid || ending(pid) {
			outlive(pid, keep)
			for _, f := range orphaned {
				f(os.Args[3])
			}
			break
		}
	}
	// Nothing happens if the connection is over: the file is its own for ever.
	if _, err := unix.Write(guardAbort, []byte("1")); err != nil {
		return 1
	}
	// One that was not left stays dead in its place, so that no program takes the bare directory for the tree.
	if minor, ok := mounted(os.Args[3]); left && ok && os.Args[1] == fmt.Sprint(minor) {
		if err := unix.Unmount(os.Args[3], unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return 1
		}
		uncover(os.Args[3])
	}
	return status
}

// outlive keeps the connection of a process that was killed for as long as programs wait for the next one, however
// long the killed one takes to end. Whoever takes it over ends this process.
func outlive(pid int, keep time.Duration) {
	var st unix.Stat_t
	if err := unix.Fstat(guardFuse, &st); err != nil || st.Rdev != fuseDevice {
		return // there is none: the number is another file's, or no file's
	}
	keep = max(keep, time.Duration(keptWord(headPatience)))
	t := time.NewTicker(guardBeat)
	defer t.Stop()
	start := clock.Now()
	r := rescue{pid: pid, keeps: keptWord(headInbox) != 0, began: start, progressed: start}
	for ; clock.Now().Sub(start) <= keep; <-t.C {
		if !departed(pid) && clock.Now().Sub(start) > 2*guardBeat && (inMount(pid) || inOwnCall(pid)) {
			r.run()
		}
	}
}

// keptWord returns a word of the head of the Memory at guardMemory.
func keptWord(i int) uint64 {
	var b [8]byte
	_, _ = unix.Pread(guardMemory, b[:], int64(i)*8) // 0 is the default
	return binary.NativeEndian.Uint64(b[:])
}

// departed reports whether all threads of the serving process have ended. A process that has replaced itself with the
// next daemon keeps its number and its children, but has closed the pipe.
func departed(pid int) bool {
	pipe := []unix.PollFd{{Fd: 0}}
	return os.Getppid() != pid || ready(pipe) && pipe[0].Revents&unix.POLLHUP != 0 && !ending(pid)
}

// ending reports whether a process is on its way out, though threads may be
// left. It looks at the first thread, which in a Go program does not end alone.
func ending(pid int) bool {
	const exiting = 0x4 // PF_EXITING
	st := procinfo.StatOf(pid)
	return st.State == 0 || st.State == 'Z' || st.State == 'X' || st.Flags&exiting != 0 || dying(uint32(pid))
}

// guard is the guard as the serving process sees it.
type guard struct {
	hold  *os.File   // the pipe's end
	ended chan error // holds how it has, once
}

// startGuard starts one for the connection with the given number. Without a Memory,
// the guard keeps nothing.
func startGuard(dir string, minor uint32, limit time.Duration, fuse int, m *Memory) (_ *guard, err error) {
	abort, err := openAbort(minor)
	if err != nil {
		return nil, err
	}
	files := []*os.File{os.NewFile(uintptr(abort), "abort")}
	defer func() { err = errors.Join(err, files[0].Close()) }()
	if m != nil {
		for _, fd := range []int{fuse, m.fd} {
			// Of its own: os.File closes what it has.
			fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3)
			if err != nil {
				return nil, err
			}
			f := os.NewFile(uintptr(fd), "kept")
			defer f.Close()
			files = append(files, f)
		}
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = []string{guardName, fmt.Sprint(minor), fmt.Sprint(os.Getpid()), dir}
	cmd.Env = []string{fmt.Sprintf("%s=%d %v %v", guardEnv, os.Getpid(), limit, keepFor)}
	cmd.Dir = "/"
	cmd.Stdin = r
	cmd.ExtraFiles = files
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	g := &guard{w, make(chan error, 1)}
	go func() {
		err := cmd.Wait()
		if errors.Is(err, unix.ECHILD) { // someone else reaps children
			err = nil
		}
		g.ended <- err
	}()
	return g, nil
}

// over gives how the guard has ended; never, if there is none.
func (g *guard) over() <-chan error {
	if g == nil {
		return nil
	}
	return g.ended
}

// end ends the guard; the connection must be over. It returns what is amiss
// with a guard that has not lived until now.
func (g *guard) end() error {
	_, err := g.hold.Write([]byte{guardOver})
	return errors.Join(err, g.hold.Close(), <-g.ended)
}

// Keep is what a mount leaves to the next process that serves it.
type Keep struct {
	Memory *Memory
	// Lost is when a mount was found here that could not be taken over, with all that
	// programs had changed and that was not durable; 0: there was none.
	Lost  clock.Instant
	fuse  int // the connection; -1: there is none yet
	minor uint32
	guard *guard
	left  leftover
}

// IsKept reports whether a guard keeps the mount at dir for the next process.
func IsKept(dir string) bool {
	minor, ok := mounted(dir)
	return ok && len(guards(minor)) > 0
}

// Inherit takes over the mount at dir, if its process was killed and a guard has it,
// or else begins anew. Where it cannot be taken over it ends; so does one that another
// owner has left, for it shows another tree.
func Inherit(dir, owner string, log *slog.Logger) (*Keep, error) {
	h := fnv.New64a()
	h.Write([]byte(owner))
	whose := h.Sum64()
	var lost clock.Instant
	if minor, ok := mounted(dir); ok {
		lost = clock.Now()
		var k *Keep
		left := guards(minor)
		for _, pid := range left { // several, if their process was killed while it took over
			var err error
			if k, err = takeOver(dir, minor, pid, whose); err == nil {
				log.Info("mount taken over", "dir", dir, "from", pid)
				if err := errors.Join(setControl(minor, "max_background", maxBackground), setControl(minor, "congestion_threshold", congested)); err != nil {
					log.Warn("cannot update the kernel's FUSE queue limits: the previous values remain", "dir", dir, "err", err)
				}
				setReadAhead(minor, log)
				break
			}
			log.Warn("the mount of an earlier process cannot be taken over", "dir", dir, "from", pid, "err", err)
		}
		for _, pid := range left { // none may end the connection later, or read its requests
			if err := dismiss(pid); err != nil {
				log.Warn("cannot stop the guard of an earlier process", "pid", pid, "err", err)
			}
		}
		if k != nil {
			var err error
			if k.left, err = k.Memory.collectLeftover(k.fuse); err == nil {
				return k, nil
			}
			log.Warn("the mount of an earlier process cannot be taken over", "dir", dir, "err", errors.Join(err, k.guard.end(), unix.Close(k.fuse), k.Memory.Close()))
		}
		relieveHelpers(orphanedHelpers(minor)) // nothing is left to flush
		if len(left) > 0 {
			if err := AbortConnection(minor); err != nil {
				log.Warn("connection not aborted", "dir", dir, "err", err)
			}
		}
	}
	m, err := NewMemory()
	if err != nil {
		return nil, err
	}
	m.head[headOwner].Store(whose)
	return &Keep{Memory: m, Lost: lost, fuse: -1}, nil
}

// Inherited reports whether programs use the mount already.
func (k *Keep) Inherited() bool { return k != nil && k.fuse >= 0 }

// Close lets go of it in a process that does not come to serve the mount: its guard
// has it for the next.
func (k *Keep) Close() error {
	if k.fuse >= 0 {
		return errors.Join(k.guard.hold.Close(), unix.Close(k.fuse), k.Memory.Close())
	}
	return k.Memory.Close()
}

// guards lists the guards of a connection whose serving processes have ended.
func guards(minor uint32) []int { return orphans(guardName, minor) }

// orphans lists the guards or the helpers of a connection, by their name, whose serving processes have ended.
func orphans(name string, minor uint32) (pids []int) {
	all, err := procinfo.Pids()
	if err != nil {
		return nil
	}
	abort, err := openAbort(minor)
	if err != nil {
		return nil
	}
	defer unix.Close(abort)
	var own unix.Stat_t
	if err := unix.Fstat(abort, &own); err != nil {
		return nil
	}
	here, depth := procinfo.Namespace(os.Getpid(), "pid"), len(procinfo.StatusOf(os.Getpid()).Words("NSpid"))
	for _, pid := range all {
		// The command line of a process that waits in a mount can be unreadable until that mount is served again. Jobs
		// have their own PID namespaces, and their status can always be read.
		if st := procinfo.StatusOf(pid); len(st.Words("NSpid")) != depth || st.Number("Uid", 1) != os.Geteuid() {
			continue
		}
		f := procinfo.Cmdline(pid)
		if len(f) < 3 || f[0] != name || f[1] != fmt.Sprint(minor) {
			continue
		}
		// Anybody can call himself so, also who is root in a container; and who runs a
		// setuid program chooses its name and its descriptors. But he cannot open the
		// connection's abort file: what has it was started by root.
		var st unix.Stat_t
		if unix.Stat(fmt.Sprintf("/proc/%d/fd/%d", pid, guardAbort), &st) != nil || st.Dev != own.Dev || st.Ino != own.Ino || procinfo.Namespace(pid, "pid") != here {
			continue
		}
		if server, err := strconv.Atoi(f[2]); err == nil && (server == os.Getpid() || ending(server)) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// takeOver takes what a guard has, and has another one keep it.
func takeOver(dir string, minor uint32, pid int, whose uint64) (k *Keep, err error) {
	p, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, errs.Wrap(err, "open the guard", strconv.Itoa(pid))
	}
	defer unix.Close(p)
	fd, err := unix.PidfdGetfd(p, guardMemory, 0)
	if err != nil {
		return nil, errs.Wrap(err, "take over", "the guard's shared memory")
	}
	k = &Keep{minor: minor}
	if k.Memory, err = inheritMemory(fd); err != nil {
		return nil, err
	}
	if k.Memory.head[headOwner].Load() != whose {
		return nil, errors.Join(errs.E(errs.Stale, "take over the mount", "", "it belongs to another node or cluster"), k.Memory.Close())
	}
	if req, answer := k.Memory.init(); len(answer) == 0 || !supported(req, answer) {
		return nil, errors.Join(errs.E(errs.NotSupported, "take over the mount", "", "it uses FUSE features that this version does not support"), k.Memory.Close())
	}
	if k.fuse, err = unix.PidfdGetfd(p, guardFuse, 0); err != nil {
		return nil, errors.Join(errs.Wrap(err, "take over", "the guard's FUSE connection"), k.Memory.Close())
	}
	if c := []unix.PollFd{{Fd: int32(k.fuse)}}; ready(c) && c[0].Revents&unix.POLLERR != 0 {
		return nil, errors.Join(errs.E(errs.Unavailable, "take over the mount", "", "the FUSE connection was closed"), unix.Close(k.fuse), k.Memory.Close())
	}
	if k.guard, err = startGuard(dir, minor, 0, k.fuse, k.Memory); err != nil {
		return nil, errors.Join(err, unix.Close(k.fuse), k.Memory.Close())
	}
	return k, nil
}

// supported reports whether this version could have given that answer to INIT.
func supported(init, answer []byte) bool {
	return sameBut(lines, New(Config{}).greet(init), answer) || sameBut(lines, New(Config{Passthrough: true}).greet(init), answer)
}

// lines is where the answer to INIT says how long the kernel's lines are. Nothing here
// depends on that, and it can be changed later.
var lines = [2]int{outHeaderSize + 16, outHeaderSize + 20}

// sameBut reports whether two answers are the same outside of [not[0], not[1]).
func sameBut(not [2]int, a, b []byte) bool {
	return len(a) == len(b) && len(a) >= not[1] && bytes.Equal(a[:not[0]], b[:not[0]]) && bytes.Equal(a[not[1]:], b[not[1]:])
}

// setControl writes a number to a connection's file in the control file system.
func setControl(minor uint32, name string, n int) error {
	fd, err := openControl(minor, name, unix.O_WRONLY)
	if err != nil {
		return errs.Wrap(err, "open", name)
	}
	_, err = unix.Write(fd, strconv.AppendInt(nil, int64(n), 10))
	return errors.Join(errs.Wrap(err, "set", name), unix.Close(fd))
}

// ready reports whether there is something to tell of a descriptor now.
func ready(p []unix.PollFd) bool {
	for {
		n, err := unix.Poll(p, 0)
		if err != unix.EINTR {
			return err == nil && n > 0
		}
	}
}

// dismiss ends a guard. When it returns the guard reads no more.
func dismiss(pid int) error {
	p, err := unix.PidfdOpen(pid, 0)
	if err == unix.ESRCH {
		return nil
	}
	if err != nil {
		return err
	}
	defer unix.Close(p)
	if err := unix.PidfdSendSignal(p, unix.SIGKILL, nil, 0); err != nil && err != unix.ESRCH {
		return err
	}
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(p), Events: unix.POLLIN}}, int(dyingFor.Milliseconds()))
		switch {
		case err == unix.EINTR:
		case err != nil:
			return err
		case n == 0:
			return errs.E(errs.Timeout, "stop the guard", strconv.Itoa(pid), "it is still running after %v", dyingFor)
		default:
			return nil
		}
	}
}
