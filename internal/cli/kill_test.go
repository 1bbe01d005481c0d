package cli

import (
	"strings"
	"testing"
)

// TestSignalFlag: a signal is said to unum kill as to kill(1), and nothing else is
// taken for one.
func TestSignalFlag(t *testing.T) {
	for line, want := range map[string]string{
		"kill -9 41": "9", "kill -KILL 41": "KILL", "kill -SIGTERM 41 42": "SIGTERM", "kill -0 41": "0",
		"kill -s INT 41": "INT", "kill -sINT 41": "INT", "kill --signal HUP 41": "HUP", "kill 41": "TERM",
	} {
		cmd, rest, err := rootCommand().Find(signalFlag(strings.Fields(line)))
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.ParseFlags(rest); err != nil {
			t.Errorf("unum %s: %v", line, err)
		}
		if got := cmd.Flags().Lookup("signal").Value.String(); got != want || cmd.Flags().Arg(0) != "41" {
			t.Errorf("unum %s: signal %s to %v", line, got, cmd.Flags().Args())
		}
	}
	for _, line := range []string{"kill -h", "lab kill -9 n1", "kill -99 41"} {
		if got := strings.Join(signalFlag(strings.Fields(line)), " "); got != line {
			t.Errorf("unum %s became %s", line, got)
		}
	}
}
