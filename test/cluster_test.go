// Package test runs the real binary on real clusters, each in a lab of its own.
package test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/testenv"
)

// builtBinary is the built unum.
func builtBinary(t *testing.T) string {
	t.Helper()
	p, err := filepath.Abs("../bin/unum")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(p); err != nil {
		t.Fatalf("%v: make build first", err)
	}
	return p
}

// cluster is a lab for one test.
type cluster struct {
	t    *testing.T
	bin  string
	name string
}

// needRoot skips the test where there is no root to run a lab, for which the
// machine's namespaces, mounts and loop devices are needed. With
// UNUM_TEST_REQUIRE set it fails instead.
func needRoot(t *testing.T) {
	t.Helper()
	testenv.Root(t, "for namespaces, mounts and loop devices")
}

// up makes a lab; flags are more of lab up's.
func up(t *testing.T, nodes int, flags ...string) *cluster {
	t.Helper()
	return upWith(t, nil, nodes, flags...)
}

// upWith is up with more variables in the environment of the nodes' daemons.
func upWith(t *testing.T, env []string, nodes int, flags ...string) *cluster {
	t.Helper()
	needRoot(t)
	return upBinary(t, builtBinary(t), env, nodes, flags...)
}

// upBinary is upWith for the program at bin.
func upBinary(t *testing.T, bin string, env []string, nodes int, flags ...string) *cluster {
	t.Helper()
	c := &cluster{t: t, bin: bin, name: fmt.Sprintf("t%d-%d", os.Getpid(), time.Now().UnixNano()%1e6)}
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := filepath.Glob("/var/lib/unum-lab/" + c.name + "/logs/*.log")
			for _, l := range logs {
				if b, err := os.ReadFile(l); err == nil {
					t.Logf("%s:\n%s", l, b[max(0, len(b)-6000):])
				}
			}
		}
		if _, errOut, code := c.unum(60*time.Second, "lab", "down", "--name", c.name); code != 0 {
			t.Errorf("lab down: %d %s", code, errOut)
		}
	})
	args := append([]string{"lab", "up", "--name", c.name, "--nodes", strconv.Itoa(nodes), "--disk-size", "2G", "--private-tmp"}, flags...)
	if _, errOut, code := c.unumWith(env, time.Duration(max(90, 10*nodes))*time.Second, args...); code != 0 {
		t.Fatalf("lab up: %d %s", code, errOut)
	}
	return c
}

// command returns an invocation of unum outside the nodes.
func (c *cluster) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.bin, args...)
	cmd.Env = os.Environ()
	if len(args) > 1 && args[0] == "lab" && (args[1] == "exec" || args[1] == "status") && c.bin == builtBinary(c.t) {
		// Tests make thousands of these calls. Outside a node bin/unum unpacks its core for
		// each, which costs four times as much as the call itself.
		cmd.Path = filepath.Join(c.bin, "../../cmd/unum/core/unum-core")
		cmd.Env = append(cmd.Env, "UNUM_EXE="+c.bin)
	}
	return cmd
}

func (c *cluster) unum(limit time.Duration, args ...string) (out, errOut string, code int) {
	return c.unumWith(nil, limit, args...)
}

func (c *cluster) unumWith(env []string, limit time.Duration, args ...string) (out, errOut string, code int) {
	ctx, cancel := context.WithTimeout(context.Background(), slowdown.Timeout(limit))
	defer cancel()
	cmd := c.command(ctx, args...)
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

// hangLimit ends a shell command that hangs. It says nothing about speed: beside other clusters
// on two processors, a script with many round trips takes ten times as long as alone.
const hangLimit = 3 * time.Minute

// unumWord stands for the binary in scripts.
var unumWord = regexp.MustCompile(`\bUNUM\b`)

// sh runs a shell command in a node.
func (c *cluster) sh(node, script string) (out string, code int) {
	o, e, code := c.unum(hangLimit, "lab", "exec", "--name", c.name, node, "--", "sh", "-c", unumWord.ReplaceAllLiteralString(script, c.bin))
	if code != 0 {
		o += e
	}
	return o, code
}

// must runs a shell command in a node, which must succeed.
func (c *cluster) must(node, script string) string {
	c.t.Helper()
	out, code := c.sh(node, script)
	if code != 0 {
		c.t.Fatalf("%s: %s: exit code %d: %s", node, script, code, out)
	}
	return out
}

func (c *cluster) lab(verb string, args ...string) {
	c.t.Helper()
	// The lab gives up after a minute, and then says which node is unhealthy and why.
	if _, e, code := c.unum(90*time.Second, append([]string{"lab", verb, "--name", c.name}, args...)...); code != 0 {
		c.t.Fatalf("lab %s %v: %d %s", verb, args, code, e)
	}
}

func TestThreeNodesAreOneComputer(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Jobs)
	t.Parallel()
	c := up(t, 3)
	c.must("n1", "mkdir /unum/d && echo one > /unum/d/f")
	if got := c.must("n2", "cat /unum/d/f"); got != "one\n" {
		t.Fatalf("n2 reads %q", got)
	}
	c.must("n1", "touch /tmp/"+c.name)
	c.must("n2", "test ! -e /tmp/"+c.name) // the lab's --private-tmp
	// Rewritten in place and by rename, read at once elsewhere: never stale.
	for i := range 20 {
		want := fmt.Sprintf("round %d\n", i)
		if i%2 == 0 {
			c.must("n1", fmt.Sprintf("echo round %d > /unum/d/f", i))
		} else {
			c.must("n3", fmt.Sprintf("echo round %d > /unum/d/g && mv /unum/d/g /unum/d/f", i))
		}
		if got := c.must("n2", "cat /unum/d/f"); got != want {
			t.Fatalf("n2 reads %q, want %q", got, want)
		}
	}
	// Appends from three nodes at once: none lost.
	var wg sync.WaitGroup
	for _, n := range []string{"n1", "n2", "n3"} {
		wg.Go(func() {
			if out, code := c.sh(n, "i=0; while [ $i -lt 50 ]; do echo "+n+" $i >> /unum/d/log; i=$((i+1)); done"); code != 0 {
				t.Errorf("%s: %s", n, out)
			}
		})
	}
	wg.Wait()
	if got := strings.TrimSpace(c.must("n2", "sort -u /unum/d/log | wc -l")); got != "150" {
		t.Fatalf("%s of 150 appended lines are there", got)
	}
	// Commands: where they run, what they see, how they end.
	if got := c.must("n1", "cd /unum/d && UNUM run --on n2 sh -c 'hostname; pwd'"); got != "n2\n/unum/d\n" {
		t.Fatalf("run: %q", got)
	}
	for script, want := range map[string]int{
		"UNUM run --on n3 sh -c 'exit 7'":               7,
		"UNUM run --on n3 sh -c 'kill -9 $$'":           137,
		"UNUM run --on n3 /no/such":                     127,
		"UNUM run --on n3 /etc/passwd":                  126,
		"UNUM run --on n3 /etc":                         126,
		"UNUM run --on nowhere true":                    125,
		"UNUM sh -c 'exit 3'":                           3,
		"UNUM wait $(UNUM run --detach sh -c 'exit 5')": 5,
	} {
		if out, code := c.sh("n1", script); code != want {
			t.Errorf("%s: exit code %d, want %d: %s", script, code, want, out)
		}
	}
	if out := c.must("n2", "UNUM why $(UNUM run --detach true)"); !strings.Contains(out, "n1") || !strings.Contains(out, "n3") {
		t.Errorf("why: %s", out)
	}
	// Who looks for them with top or pgrep finds them, by name.
	const named = `cat /proc/[0-9]*/task/*/comm 2>/dev/null | sort -u`
	for _, name := range []string{"unum", "unum-guard", "unum-job", "unum-lab"} {
		if got := "\n" + c.must("n1", named); !strings.Contains(got, "\n"+name+"\n") || strings.Contains(got, "\nexe\n") || strings.Contains(got, "\n5\n") {
			t.Errorf("no %s, or one without a name: %q", name, got)
		}
	}
	// Files are named after processes (name.$$): no two that live have one number.
	const numbered = `mkdir p && for n in n1 n2 n3; do for i in 1 2 3 4 5; do
		UNUM run --on $n sh -c 'mkdir p/$$ || exit; for i in $(seq 300); do [ $(ls p | wc -l) = 15 ] && exit; sleep 0.1; done' 2>&1 &
	done; done; wait; ls p | wc -l`
	if got := c.must("n1", "cd /unum/d && "+numbered); got != "15\n" {
		t.Errorf("numbers of 15 shells: %s", got)
	}
	sweeps(t, c)
	orphan := asFiles(t, c)
	// Any one of three may die: files and writes go on, and so does a sweep.
	swept := sweepUnderLoss(t, c)
	printed := strings.TrimSpace(c.must("n2", `id=$(UNUM run --detach --on n1 seq 1000); UNUM wait $id; echo $id`))
	c.lab("kill", "n1")
	if got := c.must("n2", "sort -u /unum/d/log | wc -l; echo after > /unum/d/after; sync /unum/d/after"); strings.TrimSpace(got) != "150" {
		t.Fatalf("after n1 died: %s", got)
	}
	if got := c.must("n3", "cat /unum/d/after"); got != "after\n" {
		t.Fatalf("n3 reads %q", got)
	}
	swept()
	if got := c.must("n3", "UNUM logs "+printed); got != string(numbers(1, 1000)) {
		t.Errorf("what a job has printed on n1: %d bytes", len(got))
	}
	orphan()
	c.lab("start", "n1")
	if got := c.must("n1", "cat /unum/d/after"); got != "after\n" {
		t.Fatalf("n1 reads %q after its return", got)
	}
}

func TestAllLosePowerAndReturn(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c := up(t, 3)
	for i := range 3 {
		c.must("n1", fmt.Sprintf("head -c 300000 /dev/urandom > /unum/big%d && sync /unum/big%d && echo %d > /unum/small && sync /unum/small", i, i, i))
		sum := c.must("n2", fmt.Sprintf("sha256sum < /unum/big%d", i))
		c.lab("kill", "n1", "n2", "n3")
		c.lab("start", "n1", "n2", "n3")
		if got := c.must("n3", fmt.Sprintf("sha256sum < /unum/big%d", i)); got != sum {
			t.Fatalf("round %d: %s, was %s", i, got, sum)
		}
		if got := c.must("n2", "cat /unum/small"); got != fmt.Sprintf("%d\n", i) {
			t.Fatalf("round %d: small reads %q", i, got)
		}
	}
	stopTogether(t, c)
	addressesChange(t, c)
}
