package home

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestClientGetsNoPrivilegedLimits(t *testing.T) {
	a := jobapi.Ask{Program: jobapi.Program{Argv: [][]byte{[]byte("true")}, Cwd: []byte("/unum"), Nice: -20}, Like: &jobapi.Likeness{}}
	for r := range maxLimits {
		a.Program.Rlimits = append(a.Program.Rlimits, jobapi.Rlimit{Resource: r, Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY})
	}
	if err := Confine(&a, socket.Cred{Client: 4, UID: 1001}); err != nil {
		t.Fatal(err)
	}
	l := a.Program.Rlimits
	if a.Program.Nice != 0 || a.Like != nil || l[unix.RLIMIT_NICE].Max != 0 || l[unix.RLIMIT_RTPRIO].Max != 0 || l[unix.RLIMIT_MEMLOCK].Max > clientMemlock {
		t.Errorf("%+v", a)
	}
}
