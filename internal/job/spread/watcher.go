package spread

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/proctitle"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

// prunePlaced is the least number of placed processes at which the watcher forgets those that have ended.
const prunePlaced = 1024

// watcher answers the execve calls of one job.
type watcher struct {
	calls    listener
	programs *programs
	own      identity
	exe      int // the light binary; seccomp cannot pass on an O_PATH descriptor
	exeInfo  os.FileInfo
	meter    *meter // nil without jobapi.SpreadAuto

	mu        sync.Mutex     // guards what follows
	replacing map[int]int    // the processes that are becoming stand-ins, and the descriptor at which each expects exe
	placed    map[int]uint64 // the processes that have been stand-ins, and their start times
	pruneAt   int
}

// Watch is the watcher's whole life. It returns an exit code.
func Watch() int {
	runtime.LockOSThread() // see ptrace.AfterExec
	// The job's signals are not for its watcher. The runtime needs SIGURG.
	for sig := unix.SIGHUP; sig <= maxSignal; sig++ {
		if sig != unix.SIGURG && sig != unix.SIGCHLD {
			signal.Ignore(sig)
		}
	}
	proctitle.Set()
	w, err := newWatcher(strings.Split(os.Getenv(programsVariable), ","))
	if err != nil {
		fmt.Fprintf(os.Stderr, "unum: --spread: %v\n", err)
		return jobapi.CodeFailed
	}
	unix.Dup3(0, 2, 0) // the job's output must be able to end
	go func() {
		for {
			c, err := w.calls.next()
			if err != nil {
				os.Exit(jobapi.CodeFailed) // the job's calls then fail instead of hanging
			}
			go w.answer(c)
		}
	}()
	os.NewFile(linkFD, "link").Read(make([]byte, 1))
	w.meter.save()
	return 0
}

func newWatcher(names []string) (w *watcher, err error) {
	w = &watcher{own: identityOf(os.Getpid(), procinfo.StatusOf(os.Getpid())), replacing: map[int]int{}, placed: map[int]uint64{}, pruneAt: prunePlaced}
	if w.calls, err = receiveListener(); err != nil {
		return nil, err
	}
	if w.exe, err = unix.Open("/proc/self/exe", unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
		return nil, err
	}
	if w.exeInfo, err = os.Stat("/proc/self/exe"); err != nil {
		return nil, err
	}
	if i := slices.Index(names, jobapi.SpreadAuto); i >= 0 {
		w.meter = newMeter(os.Getenv(historyVariable))
		chosen, sentence := w.meter.past.choose()
		fmt.Fprintf(os.Stderr, "unum: --spread auto %s\n", sentence)
		names = slices.Concat(names[:i], names[i+1:], chosen)
		go w.meter.run()
	}
	unprivileged(func() { w.programs = newPrograms(names, os.Getenv("PATH"), os.Getenv("PWD")) })
	if w.programs == nil {
		return nil, errors.New("the watcher cannot lower its privileges")
	}
	return w, nil
}

func receiveListener() (listener, error) {
	control := make([]byte, unix.CmsgSpace(4))
	n, err := 0, error(unix.EINTR)
	for err == unix.EINTR {
		_, n, _, _, err = unix.Recvmsg(linkFD, make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
	}
	if messages, _ := unix.ParseSocketControlMessage(control[:n]); err == nil && len(messages) == 1 {
		if fds, err := unix.ParseUnixRights(&messages[0]); err == nil {
			return listener(fds[0]), nil
		}
	}
	return -1, errors.New("the job's programs cannot be watched")
}

// answer lets one execve proceed, and follows it if it is a child's.
func (w *watcher) answer(c execCall) {
	thread := int(c.thread)
	release := func() { w.calls.release(c) }
	w.mu.Lock()
	number, replacing := w.replacing[thread]
	w.mu.Unlock()
	if replacing {
		w.calls.lend(c, w.exe, number)
		release()
		return
	}
	path, err := ptrace.Memory(thread).ReadPath(c.path)
	name, exists := "", false
	unprivileged(func() {
		if exists = err == nil && path != "" && isExecutable(seenBy(thread, path)); exists {
			name = w.programs.match(thread, path)
		}
	})
	if !exists { // most fail, in a search of PATH
		release()
		return
	}
	if name == "" || w.isUnum(thread) || w.wasPlaced(thread) {
		w.meter.begin(thread, filepath.Base(path))
		release()
		return
	}
	var stay *jobapi.Stayed
	switch err := ptrace.AfterExec(thread, release, func(l *ptrace.Loaded) { stay = w.replace(l, name, path) }); {
	case errors.Is(err, unix.EPERM):
		stay = &jobapi.Stayed{Reason: jobstate.StayTraced}
	case errors.Is(err, ptrace.ErrForeign):
		stay = &jobapi.Stayed{Reason: jobstate.StayForeign}
	}
	if stay != nil {
		stay.Program = name
		Report(stay)
	}
}

// isUnum reports whether a process is the shim's, a launcher or a stand-in. What those execute is the job's own command,
// or a child that stays.
func (w *watcher) isUnum(thread int) bool {
	exe, err := os.Stat(procPath(thread, "exe"))
	return err != nil || os.SameFile(exe, w.exeInfo)
}

func (w *watcher) wasPlaced(pid int) bool {
	w.mu.Lock()
	born, known := w.placed[pid]
	w.mu.Unlock()
	return known && procinfo.StatOf(pid).Born == born
}

// replace turns a process that has loaded the spread program at path into a stand-in, or returns why the child stays.
func (w *watcher) replace(l *ptrace.Loaded, name, path string) *jobapi.Stayed {
	pid := l.PID()
	if loaded, err := l.Path(); err != nil || loaded != path { // that execve has failed, and this is a later one
		return nil
	}
	status := procinfo.StatusOf(pid)
	if what := w.own.differences(identityOf(pid, status)); what != "" {
		return &jobapi.Stayed{Reason: jobstate.StaySandbox, Example: what}
	}
	if what := unforwardableState(pid, status); what != "" {
		return &jobapi.Stayed{Reason: jobstate.StayProcessState, Example: what}
	}
	number, stay := freeDescriptor(pid)
	if stay != nil {
		return stay
	}
	child := Invocation{Name: name, Socket: socket.Path(), Path: path, Ignored: status.Bits("SigIgn")}
	if child.Script = !sameFile(procPath(pid, "exe"), seenBy(pid, path)); child.Script && !isScript(seenBy(pid, path)) {
		return &jobapi.Stayed{Reason: jobstate.StayForeign, Example: path} // binfmt_misc has started an emulator
	}
	defer w.expect(pid, number)()
	if err := l.Replace("/proc/self/fd/"+strconv.Itoa(number), child.prefix()); err != nil {
		return &jobapi.Stayed{Reason: jobstate.StayRefused, Example: err.Error()}
	}
	return nil
}

// expect marks a process as placed, and has its execve calls find the light binary at a descriptor until done is called.
func (w *watcher) expect(pid, number int) (done func()) {
	born := procinfo.StatOf(pid).Born
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.placed) >= w.pruneAt {
		maps.DeleteFunc(w.placed, func(pid int, _ uint64) bool { return unix.Kill(pid, 0) == unix.ESRCH })
		w.pruneAt = max(2*len(w.placed), prunePlaced)
	}
	w.replacing[pid], w.placed[pid] = number, born
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.replacing, pid)
	}
}
