package testenv

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// The test runs itself as scripts/testrun would. The child can have read its input to the end only if it has waited for that.
func TestParallelAfterSetupWaits(t *testing.T) {
	if os.Getenv(GateVariable) != "" {
		ParallelAfterSetup(t)
		rest, err := io.ReadAll(os.Stdin)
		fmt.Printf("unread: %q, %v\n", rest, err)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), GateVariable+"=1")
	cmd.Stdin = strings.NewReader("input")
	out, err := cmd.Output()
	if want := GateLine + "unread: \"\", <nil>\n"; err != nil || !strings.HasPrefix(string(out), want) {
		t.Errorf("the child printed %q (%v), want %q", out, err, want)
	}
}
