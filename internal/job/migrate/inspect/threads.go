package inspect

import (
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// This file refuses the arrangements of processes and threads that CRIU rejects only after the
// freeze, or restores as something else.

// Resources that kcmp(2) compares.
const (
	kcmpVM      = 1 // the address space
	kcmpFiles   = 2 // the descriptor table
	kcmpFS      = 3 // root, working directory and umask
	kcmpSysvsem = 6 // the list of SEM_UNDO adjustments
)

func kcmp(a, b, resource int) (order uintptr, ok bool) {
	order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(a), uintptr(b), uintptr(resource), 0, 0, 0)
	return order, errno == 0
}

// differ reports whether two threads exist and do not share a resource.
func differ(a, b, resource int) bool {
	order, ok := kcmp(a, b, resource)
	return ok && order != 0
}

// share reports whether two threads exist and share a resource.
func share(a, b, resource int) bool {
	order, ok := kcmp(a, b, resource)
	return ok && order == 0
}

// threads returns those of a process, the main thread first. /proc has a directory for each.
func (p *process) threads() []*process {
	all := []*process{p}
	if p.status.Number("Threads", 0) == 1 {
		return all
	}
	entries, _ := os.ReadDir(p.path("task"))
	for _, e := range entries {
		if tid, _ := strconv.Atoi(e.Name()); tid != p.pid {
			if status := procinfo.StatusOf(tid); status != "" {
				all = append(all, &process{tid, status.Inner(), status})
			}
		}
	}
	return all
}

// exiting reports whether a thread is gone or about to go. It gives up its resources one by one.
func (p *process) exiting() bool {
	const pfExiting, pfSignaled = 0x4, 0x400
	killed := procinfo.StatusOf(p.pid).Bits("SigPnd")&(1<<(unix.SIGKILL-1)) != 0
	stat := procinfo.StatOf(p.pid)
	return killed || stat.State == 0 || stat.Flags&(pfExiting|pfSignaled) != 0
}

// settleTime is how long a condition of a running job must last to count as more than a passing one.
const settleTime = 20 * time.Millisecond

// lasts reports whether a condition holds, and for a running job whether it still does a little later.
func lasts(still bool, holds func() bool) bool {
	if now := holds(); !now || still {
		return now
	}
	time.Sleep(settleTime)
	return holds()
}

// headless refuses a zombie whose other threads run on.
func (p *process) headless(still bool) error {
	if p.zombie() && lasts(still, func() bool {
		return slices.ContainsFunc(p.threads()[1:], func(t *process) bool { return !t.exiting() })
	}) {
		return cannot("the main thread of a process has exited while its other threads run, which CRIU cannot dump (%v)", p)
	}
	return nil
}

// arrangement refuses a process that clone(2) or unshare(2) has made unlike one of fork and pthread_create.
func (s *surveyor) arrangement(p *process, threads []*process) error {
	parent := &process{pid: p.status.Number("PPid", 0)}
	if p.sharesWith(parent) && !parent.mayBeInVfork() && !p.mayBeInVfork() && p.sharesWith(parent) && !p.exiting() {
		return cannot("a process shares its memory or its working directory with its parent (%v)", p)
	}
	if lasts(s.still, func() bool { return procinfo.StatOf(p.pid).ExitSignal != int(unix.SIGCHLD) && !p.exiting() }) {
		return cannot("a process does not send SIGCHLD when it exits (%v)", p)
	}
	for _, t := range threads {
		var what string
		if lasts(s.still, func() bool { what = s.unshared(p, t); return what != "" && !t.exiting() && !p.exiting() }) {
			return cannot("a thread has its own %s (%v)", what, t)
		}
		if attr, err := unix.SchedGetAttr(t.pid, 0); err == nil && attr.Policy > unix.SCHED_IDLE {
			return cannot("a thread has the scheduling policy SCHED_DEADLINE or SCHED_EXT (%v)", t)
		}
	}
	return nil
}

// sharesWith reports whether a process uses the memory or the working directory of another.
func (p *process) sharesWith(other *process) bool {
	return share(p.pid, other.pid, kcmpVM) || share(p.pid, other.pid, kcmpFS)
}

// mayBeInVfork reports whether a process may be the parent or the child of an unfinished vfork, which shares memory
// only until the child's exec. Either side can wait for a processor for any time, before the parent blocks and after
// the child has woken it. Only if the parent and then the child are seen asleep or stopped has the vfork ended. A busy
// pair is therefore refused only in the survey of the frozen job.
func (p *process) mayBeInVfork() bool {
	return slices.ContainsFunc(p.threads(), func(t *process) bool {
		state := procinfo.StatOf(t.pid).State
		return state == 'D' || state == 'R'
	})
}

// unshared names what a thread does not share with its process or with the job; "" if nothing.
func (s *surveyor) unshared(p, t *process) string {
	for _, ns := range []string{"pid", "time"} {
		// The link of a new PID namespace is missing until it has a process.
		if its, _ := os.Readlink(t.path("ns/" + ns + "_for_children")); its != s.spaces[ns] {
			return ns + " namespace for its children"
		}
	}
	switch {
	case t == p:
		return ""
	case differ(p.pid, t.pid, kcmpFiles):
		return "descriptor table"
	case differ(p.pid, t.pid, kcmpFS):
		return "working directory"
	}
	for _, ns := range []string{"net", "uts", "ipc", "cgroup"} {
		if its, err := os.Readlink(t.path("ns/" + ns)); err == nil && its != s.spaces[ns] {
			return ns + " namespace"
		}
	}
	return ""
}
