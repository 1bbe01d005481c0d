package criu

import (
	"math/bits"
	"strings"
	"testing"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/cpuinfo"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestOlderProcessor has a job come from a processor that has only fewer registers than this one.
func TestOlderProcessor(t *testing.T) {
	testenv.CRIU(t, Find)
	var m Machine
	a, err := m.Abilities(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if isText(a.CPU) {
		t.Skip("CRIU describes only the processors of amd64")
	}
	e, cpu := &entries{rest: a.CPU}, new(cpuinfo.CpuinfoEntry)
	head := e.take(headSize)
	if !e.next(cpu) {
		t.Fatal(e.err)
	}
	x := cpu.X86Entry[0]
	*x.XfeaturesMask ^= 1 << (bits.Len64(*x.XfeaturesMask) - 1)
	*x.XsaveSize -= 64
	*x.XsaveSizeMax -= 64
	older, _ := appendEntry(head, cpu)
	if err := m.Runs(t.Context(), older); err == nil || !strings.Contains(err.Error(), "either direction") || strings.Contains(err.Error(), "lacks") {
		t.Error(err)
	}
	if class := (Abilities{CPU: older}).Class(); class == a.Class() || !strings.Contains(class, "XSAVE") {
		t.Errorf("%s, and this one has %s", class, a.Class())
	}
}
