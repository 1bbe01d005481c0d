package inspect

import (
	"slices"
	"testing"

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
