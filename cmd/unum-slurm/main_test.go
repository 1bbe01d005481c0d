package main

import (
	"os/exec"
	"strings"
	"testing"
)

// TestIsLight keeps the daemon's dependencies, whose initialization takes milliseconds, out of this program.
func TestIsLight(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", ".").Output()
	if err != nil || !strings.Contains(string(out), "internal/cli/slurm\n") {
		t.Fatalf("%v: %s", err, out)
	}
	for _, heavy := range []string{"github.com/cockroachdb/", "go.etcd.io/", "github.com/prometheus/", "github.com/compose-spec/", "github.com/spf13/cobra"} {
		if strings.Contains(string(out), heavy) {
			t.Errorf("cmd/unum-slurm imports %s", heavy)
		}
	}
}
