package testenv

import (
	"fmt"
	"io"
	"os"
	"testing"
)

// scripts/testrun gives each cluster test its own process. If it has set GateVariable, ParallelAfterSetup prints
// GateLine, and testrun closes the standard input when the test may continue.
const (
	GateVariable = "UNUM_TEST_GATE"
	GateLine     = "the setup is complete; waiting for a turn\n"
)

// ParallelAfterSetup is t.Parallel for a cluster test whose setup keeps the machine busy, for example with a compiler.
// No other test runs beside the statements before the call, not even one of another package.
func ParallelAfterSetup(t *testing.T) {
	t.Parallel()
	if os.Getenv(GateVariable) == "" {
		return
	}
	fmt.Print(GateLine)
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		t.Fatalf("wait for scripts/testrun: %v", err)
	}
}
