package scripts

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// The exit code of `make test` must follow that of every stage.
func TestExitCodeFollowsStages(t *testing.T) {
	for failing, want := range map[string]int{"none": 0, "./test": 1, "./internal/node": 1, "./internal/fs/meta": 1} {
		t.Run(filepath.Base(failing), func(t *testing.T) {
			fake := filepath.Join(t.TempDir(), "go")
			script := "#!/bin/sh\n[ \"$1\" = test ] || exit 0\nfor p; do [ \"$p\" != " + failing + " ] || exit 1; done\n"
			if err := os.WriteFile(fake, []byte(script), 0o755); err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command("./test", "--events")
			cmd.Env = append(os.Environ(), "GO="+fake)
			out, err := cmd.CombinedOutput()
			if got := cmd.ProcessState.ExitCode(); got != want {
				t.Errorf("exit code %d, want %d: %v\n%s", got, want, err, out)
			}
		})
	}
}
