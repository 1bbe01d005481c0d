package test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// workers are the programs that this test binary is when a node runs it with
// UNUM_TEST_WORKER set: tests that act inside a node, where the lab's /unum is.
var workers = map[string]func(args []string) int{}

// sharedTmp is the temporary directory that the host and all nodes share.
const sharedTmp = "/var/tmp"

func TestMain(m *testing.M) {
	if w := workers[os.Getenv("UNUM_TEST_WORKER")]; w != nil {
		os.Exit(w(os.Args[1:]))
	}
	// Nodes have a private /tmp, but must see this binary and the tests' temporary directories.
	os.Setenv("GOTMPDIR", sharedTmp)
	if self, _ := os.Executable(); strings.HasPrefix(self, "/tmp/") {
		const runCopy = `dir=$(mktemp -dp "$GOTMPDIR"); trap 'rm -r "$dir"' EXIT; cp "$0" "$dir"; "$dir/${0##*/}" "$@"`
		panic(syscall.Exec("/bin/sh", append([]string{"sh", "-ec", runCopy, self}, os.Args[1:]...), os.Environ()))
	}
	os.Exit(m.Run())
}

// worker is the command that runs a worker on a node; its standard streams are
// the caller's to connect.
func (c *cluster) worker(node, name string, args ...string) *exec.Cmd {
	return c.command(context.Background(), append([]string{"lab", "exec", "--name", c.name, node, "--",
		"env", "UNUM_TEST_WORKER=" + name, c.self()}, args...)...)
}

// self returns the path of this test binary.
func (c *cluster) self() string {
	self, err := os.Executable()
	if err != nil {
		c.t.Fatal(err)
	}
	if self, err = filepath.EvalSymlinks(self); err != nil {
		c.t.Fatal(err)
	}
	return self
}
