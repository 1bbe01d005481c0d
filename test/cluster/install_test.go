package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestGoInstall checks that the go command alone builds a complete program, which works
// outside the checkout.
func TestGoInstall(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	harness.NeedRoot(t)
	dir, err := os.MkdirTemp("/var/tmp", "unum-install-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	bin := filepath.Join(dir, "unum")
	// -tags overrides the Makefile's embedcore. grpcnotrace only saves compiling gRPC again.
	if out, err := exec.Command("go", "build", "-tags=grpcnotrace", "-o", bin, "../../cmd/unum").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	testenv.ParallelAfterSetup(t)
	c := harness.UpBinary(t, bin, nil, 2)
	c.Must("n1", "echo shared > /unum/f")
	if got := c.Must("n2", "cat /unum/f"); got != "shared\n" {
		t.Errorf("n2 reads %q", got)
	}
	if got := c.Must("n1", "cd /unum && UNUM run --on n2 sh -c 'hostname; cat f'"); got != "n2\nshared\n" {
		t.Errorf("the remote command printed %q", got)
	}
	if got := c.Must("n1", "cd /unum && seq 2 | UNUM each --ordered --on n2 echo"); got != "1\n2\n" {
		t.Errorf("unum each printed %q", got)
	}
	// The lab passes n2's token as an argument.
	got := c.Must("n2", `cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' ' '`)
	if !strings.Contains(got, "unum join ") || strings.Contains(got, "unum1-") {
		t.Errorf("want a daemon without a token in its arguments, got %q", got)
	}
}
