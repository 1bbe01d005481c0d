package home

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// bound gives a program the limits and the niceness of its caller, who is not root,
// lowered as it asks: the shim sets them as root, and the request says what it likes,
// or nothing.
func bound(p *jobapi.Program, caller socket.Cred) error {
	own := limits(caller.PID)
	pr, err := unix.Getpriority(unix.PRIO_PROCESS, caller.PID)
	if len(own) == 0 || err != nil || owner(caller.PID) != int64(caller.UID) { // the number may be another's by now
		return errs.E(errs.Permission, "", "", "cannot read the resource limits of the calling process %d: it must keep running until the daemon answers", caller.PID)
	}
	lower(p, own, 20-pr) // the system call's way of saying it
	return nil
}

// lower gives a program the limits and the niceness that it asks for, within own and nice.
func lower(p *jobapi.Program, own []jobapi.Rlimit, nice int) {
	p.Nice = max(p.Nice, nice)
	for _, l := range p.Rlimits {
		if l.Resource >= 0 && l.Resource < len(own) {
			o := &own[l.Resource]
			o.Max = min(o.Max, l.Max)
			o.Cur = min(l.Cur, o.Max)
		}
	}
	p.Rlimits = own
}

// owner returns the user a process runs as, -1 if there is none.
func owner(pid int) int64 {
	st, err := os.Stat(fmt.Sprintf("/proc/%d", pid))
	if err != nil {
		return -1
	}
	uid := int64(st.Sys().(*syscall.Stat_t).Uid)
	if uid == 0 { // shown of each that may not be dumped, too
		uid = int64(procinfo.StatusOf(pid).Number("Uid", 1))
	}
	return uid
}

// limits returns the resource limits of a process, by resource; none if they cannot be
// read. prlimit would need a capability that not every root has.
func limits(pid int) []jobapi.Rlimit {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", pid))
	if err != nil {
		return nil
	}
	// The kernel prints a head and a line for each resource, in their order, with
	// columns of fixed width.
	const soft, hard, end = 26, 47, 67
	number := func(s string) (n uint64) {
		if s = strings.TrimSpace(s); s == "unlimited" {
			return unix.RLIM_INFINITY
		}
		if err == nil {
			n, err = strconv.ParseUint(s, 10, 64)
		}
		return n
	}
	var out []jobapi.Rlimit
	for i, line := range strings.Split(strings.TrimSuffix(string(b), "\n"), "\n")[1:] {
		if len(line) < end {
			return nil
		}
		out = append(out, jobapi.Rlimit{Resource: i, Cur: number(line[soft:hard]), Max: number(line[hard:end])})
	}
	if err != nil {
		return nil
	}
	return out
}
