// Package harness runs the real binary on real clusters, each in a lab of its own. It holds what the packages of cluster
// tests share; a helper that one package uses belongs to that package.
//
// Relative paths assume that the test runs in a directory directly below test/. In scripts, the word UNUM stands for
// the binary. Checks end or fail the test in Cluster.T, so a subtest takes its own Cluster from In.
package harness

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/testenv"
)

// In returns the same lab for a subtest, to which failures are then reported.
func (c *Cluster) In(t *testing.T) *Cluster {
	s := *c
	s.T = t
	return &s
}

// BuiltBinary returns the path of bin/unum.
func BuiltBinary(t *testing.T) string {
	t.Helper()
	p, err := filepath.Abs("../../bin/unum")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(p); err != nil {
		t.Fatalf("%v: make build first", err)
	}
	return p
}

// Cluster is a lab for one test.
type Cluster struct {
	T    *testing.T
	Bin  string
	Name string

	installed string // in a lab of UpRelease, a directory with each node's own binary
}

// NeedRoot skips the test where there is no root to run a lab, for which the
// machine's namespaces, mounts and loop devices are needed. With
// UNUM_TEST_REQUIRE set it fails instead.
func NeedRoot(t *testing.T) {
	t.Helper()
	testenv.Root(t, "for namespaces, mounts and loop devices")
}

// Up makes a lab that lasts until the test ends. The flags go to unum lab up.
func Up(t *testing.T, nodes int, flags ...string) *Cluster {
	t.Helper()
	return UpWith(t, nil, nodes, flags...)
}

// UpWith is Up with more variables in the environment of the nodes' daemons.
func UpWith(t *testing.T, env []string, nodes int, flags ...string) *Cluster {
	t.Helper()
	NeedRoot(t)
	return UpBinary(t, BuiltBinary(t), env, nodes, flags...)
}

// UpBinary is UpWith for the program at bin.
func UpBinary(t *testing.T, bin string, env []string, nodes int, flags ...string) *Cluster {
	t.Helper()
	c := &Cluster{T: t, Bin: bin, Name: testenv.LabName(fmt.Sprint(time.Now().UnixNano() % 1e6))}
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := filepath.Glob("/var/lib/unum-lab/" + c.Name + "/logs/*.log")
			for _, l := range logs {
				if b, err := os.ReadFile(l); err == nil {
					t.Logf("%s:\n%s", l, b[max(0, len(b)-6000):])
				}
			}
		}
		if _, errOut, code := c.Unum(60*time.Second, "lab", "down", "--name", c.Name); code != 0 {
			t.Errorf("lab down: %d %s", code, errOut)
		}
	})
	args := append([]string{"lab", "up", "--name", c.Name, "--nodes", strconv.Itoa(nodes), "--disk-size", "2G", "--private-tmp"}, flags...)
	if _, errOut, code := c.unumWith(env, time.Duration(max(90, 10*nodes))*time.Second, args...); code != 0 {
		t.Fatalf("lab up: %d %s", code, errOut)
	}
	return c
}

// Command returns an invocation of unum outside the nodes.
func (c *Cluster) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.Bin, args...)
	cmd.Env = os.Environ()
	if len(args) < 2 || args[0] != "lab" || c.Bin != BuiltBinary(c.T) {
		return cmd
	}
	// Outside a node bin/unum unpacks its core for each call, which costs more than the call itself.
	// Only subcommands that start nodes need that. The lab runs UNUM_EXE in the node.
	startsNodes := slices.Contains([]string{"up", "add", "start", "restart"}, args[1])
	if program := c.programFor(args[1], args[2:]); program != c.Bin || !startsNodes {
		cmd.Path = filepath.Join(c.Bin, "../../cmd/unum/core/unum-core")
		cmd.Env = append(cmd.Env, "UNUM_EXE="+program)
	}
	return cmd
}

// Unum runs unum outside the nodes. The code is -1 if unum does not start, or exceeds the limit.
func (c *Cluster) Unum(limit time.Duration, args ...string) (out, errOut string, code int) {
	return c.unumWith(nil, limit, args...)
}

func (c *Cluster) unumWith(env []string, limit time.Duration, args ...string) (out, errOut string, code int) {
	ctx, cancel := context.WithTimeout(context.Background(), slowdown.Timeout(limit))
	defer cancel()
	cmd := c.Command(ctx, args...)
	cmd.Env = append(cmd.Env, env...)
	var o, e bytes.Buffer
	cmd.Stdout, cmd.Stderr = &o, &e
	err := cmd.Run()
	if err != nil && cmd.ProcessState == nil {
		return "", err.Error(), -1
	}
	if ctx.Err() != nil {
		return o.String(), e.String() + " (over time)", -1
	}
	return o.String(), e.String(), cmd.ProcessState.ExitCode()
}

// HangLimit ends a shell command that hangs. It says nothing about speed: beside other clusters
// on two processors, a script with many round trips takes ten times as long as alone.
const HangLimit = 3 * time.Minute

// unumWord stands for the binary in scripts.
var unumWord = regexp.MustCompile(`\bUNUM\b`)

// Sh runs a shell command in a node. After a failure, the output includes the standard error.
func (c *Cluster) Sh(node, script string) (out string, code int) {
	o, e, code := c.runScript(HangLimit, node, unumWord.ReplaceAllLiteralString(script, c.BinOn(node)))
	if code != 0 {
		o += e
	}
	return o, code
}

// Must runs a shell command in a node, which must succeed.
func (c *Cluster) Must(node, script string) string {
	c.T.Helper()
	out, code := c.Sh(node, script)
	if code != 0 {
		c.T.Fatalf("%s: %s: exit code %d: %s", node, script, code, out)
	}
	return out
}

// Lab runs a subcommand of unum lab on this lab, which must succeed.
func (c *Cluster) Lab(verb string, args ...string) {
	c.T.Helper()
	// The lab gives up after a minute, and then says which node is unhealthy and why.
	if _, e, code := c.Unum(90*time.Second, append([]string{"lab", verb, "--name", c.Name}, args...)...); code != 0 {
		c.T.Fatalf("lab %s %v: %d %s", verb, args, code, e)
	}
}

// Heal ends all cuts, and frees the disks of the given nodes, which a test has filled.
func (c *Cluster) Heal(full ...string) {
	for _, n := range full {
		c.Run(n, "rm -f /var/lib/unum/filler")
	}
	c.Lab("heal")
}

// ThreeNodes are the nodes of a lab of three.
var ThreeNodes = []string{"n1", "n2", "n3"}

// OnMachine runs a shell command outside the lab, with args as $1 and so on.
func OnMachine(t *testing.T, script string, args ...string) string {
	t.Helper()
	out, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}
