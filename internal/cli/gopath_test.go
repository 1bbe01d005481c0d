package cli

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestHomeIsLeftAlone: package gopath is initialized before the one that would look into
// the caller's home.
func TestHomeIsLeftAlone(t *testing.T) {
	c := exec.Command(os.Args[0], "-test.run", "^$")
	c.Env = append(os.Environ(), "GODEBUG=inittrace=1")
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	own := strings.Index(string(out), "init github.com/unum-os/unum/internal/cli/gopath ")
	its := strings.Index(string(out), "init github.com/cockroachdb/errors/withstack ")
	if own < 0 || its < own {
		t.Errorf("gopath at %d, withstack at %d of\n%s", own, its, out)
	}
}
