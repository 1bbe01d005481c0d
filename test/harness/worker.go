package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/fs/server"
)

// Workers holds the programs that a test binary can run inside a node, where the lab's /unum is. Packages register theirs in init.
var Workers = map[string]func(args []string) int{}

// SharedTmp is the temporary directory that the host and all nodes share.
const SharedTmp = "/var/tmp"

// Main is the TestMain of every package of cluster tests. It runs the tests, or else the worker that UNUM_TEST_WORKER names.
func Main(m *testing.M) {
	if name := os.Getenv("UNUM_TEST_WORKER"); name != "" {
		worker := Workers[name]
		if worker == nil {
			fmt.Fprintf(os.Stderr, "%s has no worker %q: its package or the harness must register one\n", os.Args[0], name)
			os.Exit(2)
		}
		os.Exit(worker(os.Args[1:]))
	}
	if os.Getenv(reservationVariable) == "" { // most tests use a dead node's files at once, and check what happens then
		os.Setenv(reservationVariable, server.Term.String())
	}
	// Nodes have a private /tmp, but must see this binary and the tests' temporary directories.
	os.Setenv("GOTMPDIR", SharedTmp)
	if self, _ := os.Executable(); strings.HasPrefix(self, "/tmp/") {
		const runCopy = `dir=$(mktemp -dp "$GOTMPDIR"); trap 'rm -r "$dir"' EXIT; cp "$0" "$dir"; "$dir/${0##*/}" "$@"`
		panic(syscall.Exec("/bin/sh", append([]string{"sh", "-ec", runCopy, self}, os.Args[1:]...), os.Environ()))
	}
	os.Exit(m.Run())
}

const reservationVariable = "UNUM_LAB_RESERVATION"

// RealReservation, passed to UpWith, makes a lab reserve an unresponsive node's files for as long as real clusters do.
var RealReservation = reservationVariable + "=" + server.Reservation.String()

// Worker returns the command that runs a worker on a node. The caller connects its standard streams.
func (c *Cluster) Worker(node, name string, args ...string) *exec.Cmd {
	return c.Command(context.Background(), append([]string{"lab", "exec", "--name", c.Name, node, "--",
		"env", "UNUM_TEST_WORKER=" + name, c.TestBinary()}, args...)...)
}

// TestBinary returns the path of this test binary.
func (c *Cluster) TestBinary() string {
	self, err := os.Executable()
	if err != nil {
		c.T.Fatal(err)
	}
	if self, err = filepath.EvalSymlinks(self); err != nil {
		c.T.Fatal(err)
	}
	return self
}
