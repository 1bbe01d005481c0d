package webdav

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestLitmus runs the conformance suite, of which only the test of shared locks may fail.
func TestLitmus(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	testenv.Program(t, "litmus")
	r := newRig(t)
	cmd := exec.CommandContext(t.Context(), "litmus", "--keep-going", r.ana.url+"/s/", "ana", "secret of ana")
	cmd.Dir = t.TempDir()
	out, _ := cmd.CombinedOutput()
	t.Logf("%s", regexp.MustCompile(`[^\n]*\r`).ReplaceAll(out, nil))
	if n := strings.Count(string(out), "<- summary"); n != 5 {
		t.Errorf("%d of 5 suites ran", n)
	}
	if n := strings.Count(string(out), " SKIPPED"); n != 7 {
		t.Errorf("%d tests were skipped, but 7 depend on lock_shared", n)
	}
	for _, m := range regexp.MustCompile(`(\w+)\.* (?:FAIL|WARNING)`).FindAllSubmatch(out, -1) {
		if name := string(m[1]); name != "lock_shared" {
			t.Errorf("%s did not pass", name)
		}
	}
}
