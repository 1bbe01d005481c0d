package upgrade

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// The commits of the releases.
const (
	firstRelease  = "091ccdd"
	secondRelease = "0502f17"
	thirdRelease  = "74940c2"
	latestRelease = "ddcf60e5"
)

// release returns a release's binary. It may have to compile it, so call it before testenv.ParallelAfterSetup.
func release(t *testing.T, commit string) string {
	t.Helper()
	harness.NeedRoot(t)
	var messages strings.Builder
	cmd := exec.Command("../../scripts/build-release", commit)
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if cmd.ProcessState.ExitCode() == 3 {
		testenv.Missing(t, "%s", &messages)
	} else if err != nil {
		t.Fatalf("build release %s: %v\n%s", commit, err, &messages)
	}
	return strings.TrimSpace(string(out))
}
