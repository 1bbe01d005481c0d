package files

import (
	"bufio"
	"bytes"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hanwen/go-fuse/v2/posixtest"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

func init() { harness.Workers["posix"] = posixWorker }

// posixWorker runs the list's cases, each in a directory of its own below
// args[0]; further arguments name the cases wanted.
func posixWorker(args []string) int {
	testing.Init()
	if err := flag.CommandLine.Parse([]string{"-test.v", "-test.parallel=1"}); err != nil {
		panic(err)
	}
	var cases []testing.InternalTest
	for _, name := range slices.Sorted(maps.Keys(posixtest.All)) {
		if len(args) > 1 && !slices.Contains(args[1:], name) {
			continue
		}
		cases = append(cases, testing.InternalTest{Name: name, F: func(t *testing.T) {
			dir := filepath.Join(args[0], name)
			if err := os.MkdirAll(dir, 0o777); err != nil {
				t.Fatal(err)
			}
			posixtest.All[name](t, dir)
		}})
	}
	testing.Main(func(_, _ string) (bool, error) { return true, nil }, cases, nil, nil) // exits
	return 0
}

// cases runs the list on a node, in a directory of its own, and returns each case's
// verdict (PASS, FAIL or SKIP) and what was printed.
func cases(c *harness.Cluster, node, dir string) (map[string]string, []byte) {
	c.T.Helper()
	out, err := c.Worker(node, "posix", dir).CombinedOutput()
	verdicts := map[string]string{}
	for s := bufio.NewScanner(bytes.NewReader(out)); s.Scan(); {
		if line, ok := strings.CutPrefix(s.Text(), "--- "); ok {
			verdict, rest, _ := strings.Cut(line, ": ")
			name, _, _ := strings.Cut(rest, " ")
			verdicts[name] = verdict
		}
	}
	if len(verdicts) != len(posixtest.All) {
		c.T.Fatalf("%d cases of %d ended in %s (%v):\n%s", len(verdicts), len(posixtest.All), dir, err, out)
	}
	return verdicts, out
}

// failsOnLinux is the one case that no Linux file system passes: it expects a process's
// POSIX locks to conflict with each other.
const failsOnLinux = "FcntlFlockLocksFile"

// TestPosix runs all of posixtest on three nodes. A case may be skipped only if ext4 skips it too.
func TestPosix(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 3)
	local, _ := cases(c, "n2", behave.Ext4Dir(c, "n2"))
	shared, out := cases(c, "n2", "/unum/posix")
	if got := local[failsOnLinux]; got != "FAIL" {
		t.Errorf("%s on ext4: %q, want FAIL", failsOnLinux, got)
	}
	for name, verdict := range shared {
		want := "PASS"
		if name == failsOnLinux {
			want = "FAIL"
		}
		if verdict == "SKIP" && local[name] == "SKIP" {
			t.Logf("%s is skipped, as on ext4", name)
		} else if verdict != want {
			t.Errorf("%s: %s, want %s; on ext4 %s:\n%s", name, verdict, want, local[name], out)
		}
	}
}
