// Package tuning adapts the daemon's own process to a machine that it shares with jobs: its priority, its timers, and how
// much memory the garbage collector keeps.
package tuning

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// niceness of the daemon: it renews sessions and answers for the whole cluster
// within a second or so, beside commands that take all the processor time they
// can get. The commands get their callers' niceness back (package shim).
const niceness = -10

// slack is by how much the kernel may be late with the daemon's timers, so that
// it wakes one thread for several of them. The usual 50 us cost more than what
// the timers are for: Go's scheduler sleeps in steps of 20 us, and a thread woken
// for nothing takes the processor from one that works. Nothing here needs a
// timer that is finer. Commands get the usual back (package shim).
const slack = time.Millisecond

// oomScore makes the kernel's OOM killer take a job before the daemon, which it can still kill
// if nothing else helps. Jobs get the usual score back (package process).
const oomScore = -900

// RaisePriority gives every thread of this process precedence over commands, and
// coarse timers. Threads started later inherit both. Without the right to do so
// nothing changes.
func RaisePriority(log *slog.Logger) {
	eachThread(log, "cannot raise the priority", func(tid int) error {
		return unix.Setpriority(unix.PRIO_PROCESS, tid, niceness)
	})
	inherited, _ := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0) // a crowded lab's is coarser
	eachThread(log, "cannot set the timer slack", func(tid int) error {
		return os.WriteFile(fmt.Sprintf("/proc/%d/timerslack_ns", tid), []byte(strconv.Itoa(max(int(slack), inherited))), 0)
	})
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte(strconv.Itoa(oomScore)), 0); err != nil {
		log.Debug("not protected from the OOM killer", "err", err)
	}
	// With autogroups (sched(7)) niceness counts within one login session only,
	// and between these the group's own does.
	if err := os.WriteFile("/proc/self/autogroup", []byte(strconv.Itoa(niceness)), 0); err != nil {
		log.Debug("cannot raise the autogroup's priority", "err", err)
	}
}

// eachThread does f to all threads, also to those that others start meanwhile.
func eachThread(log *slog.Logger, failed string, f func(tid int) error) {
	seen := map[int]bool{}
	for more := true; more; {
		more = false
		tids := procinfo.Threads(os.Getpid())
		if len(tids) == 0 { // there is at least this one
			log.Debug(failed, "err", "cannot list the daemon's threads")
		}
		for _, tid := range tids {
			if seen[tid] {
				continue
			}
			seen[tid], more = true, true
			if err := f(tid); err != nil && !errors.Is(err, unix.ESRCH) && !errors.Is(err, fs.ErrNotExist) {
				log.Debug(failed, "err", err)
				return
			}
		}
	}
}
