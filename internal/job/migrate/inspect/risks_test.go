package inspect

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestRisksAt(t *testing.T) {
	here, other := unix.Mkdev(0, 1000), unix.Mkdev(0, 1001)
	locked := Risks{Device: here, OnOtherDevice: "locked"}
	sandboxed := Risks{Device: here}
	sandboxed.Add("sandbox")
	sandboxed.Add("sandbox")
	for name, c := range map[string]struct {
		risks    Risks
		device   uint64
		warnings int
		says     string
		safe     bool
	}{
		"same number":     {locked, here, 0, "", true},
		"other number":    {locked, other, 1, "0:1001 instead of 0:1000", false},
		"no answer":       {locked, 0, 1, "unknown", false},
		"no lock":         {Risks{Device: here}, other, 1, "another device number", true},
		"no mount":        {Risks{}, other, 0, "", true},
		"sandbox":         {sandboxed, here, 1, "sandbox", false},
		"sandbox, number": {sandboxed, other, 2, "sandbox", false},
	} {
		warnings, safe := c.risks.At(c.device)
		if len(warnings) != c.warnings || safe != c.safe || !strings.Contains(strings.Join(warnings, "\n"), c.says) {
			t.Errorf("%s: %q, safe: %v", name, warnings, safe)
		}
	}
}

func TestLockedTemporaryFileIsARisk(t *testing.T) {
	for words, want := range map[string]bool{"both=@/tmp/a": true, "both=@/tmp/a lock": false, "both=@/tmp/hsperfdata_root/7 lock": true} {
		dir := machine(t)
		must(t, os.Mkdir(dir+"/tmp/hsperfdata_root", 0o755), os.WriteFile(dir+"/tmp/hsperfdata_root/7", nil, 0o600))
		if warnings, safe := take(t, start(t, dir, words)).Risks.At(0); safe != want {
			t.Errorf("%s: safe is %v, with %q", words, safe, warnings)
		}
	}
}
