package inspect

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestOrphansAreSurveyed(t *testing.T) {
	j := start(t, machine(t), "orphan child orphan")
	s, orphans := take(t, j), Orphans(j)
	if len(s.PIDs) != 4 || s.PIDs[0] != j.Program || len(orphans) != 2 || !slices.Equal(s.PIDs[1:3], orphans) {
		t.Errorf("program %d, processes %v, orphans %v", j.Program, s.PIDs, orphans)
	}
}

func TestPtysWithinReach(t *testing.T) {
	pty := func(number, pid, fd int) jobapi.Pty { return jobapi.Pty{Number: number, PID: pid, FD: fd} }
	for name, c := range map[string]struct {
		masters []jobapi.Pty
		movable bool
	}{
		"near, in any order":      {[]jobapi.Pty{pty(71, 7, 3), pty(40, 8, 4)}, true},
		"far, in order":           {[]jobapi.Pty{pty(40, 7, 3), pty(72, 7, 4)}, true},
		"far, shared with a fork": {[]jobapi.Pty{pty(40, 8, 9), pty(40, 7, 3), pty(72, 7, 4)}, true},
		"too high":                {[]jobapi.Pty{pty(1001, 7, 3)}, false},
		"far, out of order":       {[]jobapi.Pty{pty(72, 7, 3), pty(40, 7, 4)}, false},
		"far, in two processes":   {[]jobapi.Pty{pty(40, 7, 3), pty(72, 8, 4)}, false},
	} {
		if err := (&terminals{masters: c.masters}).judge(&Survey{}); (err == nil) != c.movable {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A running pair cannot be told from a vfork that waits for a processor, and a refusal would keep the queue from moving
// any shell script for minutes.
func TestSharingIsJudgedOnlyAtRest(t *testing.T) {
	dir := machine(t)
	refused := func(j Job, still bool) bool {
		_, err := Take(j, still)
		return errs.Has(err, errs.NotSupported) && strings.Contains(err.Error(), "working directory with its parent")
	}
	idle := start(t, dir, "share-cwd=read_line")
	testenv.Await(t, "the refusal of a sleeping pair", func() bool { return refused(idle, false) })

	busy := start(t, dir, "share-cwd=while_:;do_:;done")
	testenv.Await(t, "the parent to sleep", func() bool { return !children(busy.Shim)[0].mayBeInVfork() })
	if refused(busy, false) {
		t.Error("a running child is refused")
	}
	program := children(busy.Shim)[0].pid
	must(t, unix.Kill(children(program)[0].pid, unix.SIGSTOP), unix.Kill(program, unix.SIGSTOP))
	testenv.Await(t, "the refusal of a stopped pair", func() bool { return refused(busy, true) })
}
