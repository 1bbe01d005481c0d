package harness

import (
	_ "embed"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// LatestRelease is the commit of the release that must run beside bin/unum in one cluster.
var LatestRelease = strings.TrimSpace(latestRelease)

//go:embed latest_release.txt
var latestRelease string

// Release returns a release's binary. It may have to compile it, so call it before testenv.ParallelAfterSetup.
func Release(t *testing.T, commit string) string {
	t.Helper()
	NeedRoot(t)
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

// UpRelease makes a lab whose cluster is founded by a release's binary, and in which each node has its own installed
// binary. UNUM in a node's scripts is that binary, and so is every daemon that the lab starts there later. Cluster.Bin is bin/unum.
func UpRelease(t *testing.T, release string, nodes int, flags ...string) *Cluster {
	t.Helper()
	dir, err := os.MkdirTemp(SharedTmp, "unum-installed")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	OnMachine(t, `chmod 755 "$1"`, dir)
	c := UpBinary(t, release, nil, nodes, flags...)
	c.Bin, c.installed = BuiltBinary(t), dir
	for _, n := range c.LabNodes() {
		c.Install(n.Name, release)
	}
	return c
}

// UpBeforeFinalize is Up for a cluster that the latest release has founded, and whose nodes all run bin/unum. It therefore
// uses none of the new formats. Like Release, it may have to compile.
func UpBeforeFinalize(t *testing.T, nodes int, flags ...string) *Cluster {
	t.Helper()
	c := UpRelease(t, Release(t, LatestRelease), nodes, flags...)
	for _, n := range c.LabNodes() {
		c.Replace(n.Name, c.Bin)
	}
	c.installed = ""
	if status := c.Must("n1", "UNUM upgrade"); !strings.Contains(status, "is not finalized") {
		t.Fatalf("unum upgrade: %s", status)
	}
	return c
}

// BinOn returns the path of the binary that is installed on a node.
func (c *Cluster) BinOn(node string) string {
	if c.installed == "" {
		return c.Bin
	}
	return filepath.Join(c.installed, node, "unum")
}

var nodeName = regexp.MustCompile(`^n\d+`)

// programFor returns the binary that a subcommand of unum lab is to run in the node that its arguments name.
func (c *Cluster) programFor(verb string, args []string) string {
	i := slices.IndexFunc(args, nodeName.MatchString)
	if c.installed == "" || i < 0 || verb != "exec" && verb != "start" && verb != "restart" {
		return c.Bin
	}
	if verb != "exec" && (strings.Contains(args[i], ",") || slices.ContainsFunc(args[i+1:], nodeName.MatchString)) {
		c.T.Fatalf("lab %s %v: each node has its own binary, so name one node at a time", verb, args)
	}
	return c.BinOn(args[i])
}

// Install replaces the binary of a node in a lab of UpRelease. As with a package, the running daemon stays.
func (c *Cluster) Install(node, binary string) {
	c.T.Helper()
	OnMachine(c.T, `umask 022; mkdir -p "${2%/*}"; [ ! "$1" -ef "$2" ] || exit 0; ln "$1" "$2.new" || cp "$1" "$2.new"; mv "$2.new" "$2"`, binary, c.BinOn(node))
}

// Replace installs a binary on a node, and restarts the daemon into it as systemctl restart does, keeping mounts and jobs.
// It returns when the node is healthy.
func (c *Cluster) Replace(node, binary string) {
	c.T.Helper()
	c.Install(node, binary)
	c.Lab("restart", "--planned", node)
	c.AwaitHealthy(c.T, "after the restart", node) // the lab does not wait while any node is cut off
	c.AwaitVersion(node, binary)
}

// VersionOf returns the version that a binary reports.
func VersionOf(t *testing.T, binary string) string {
	t.Helper()
	return strings.Fields(OnMachine(t, `"$1" version`, binary))[1]
}

// AwaitVersion waits until a node's daemon reports the version of a binary.
func (c *Cluster) AwaitVersion(node, binary string) {
	c.T.Helper()
	want := VersionOf(c.T, binary)
	Until(c.T, node+" runs "+want, time.Minute, func() bool {
		return slices.ContainsFunc(c.Members(node), func(m Member) bool { return m.Hostname == node && m.Version == want })
	})
}
