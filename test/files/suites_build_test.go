package files

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// buildSource unpacks and builds it in /unum/build, then prints the sums of all files.
// What configure notes of itself has process numbers in it.
const buildSource = `set -e
cd /unum/build
export LC_ALL=C SOURCE_DATE_EPOCH=1700000000
dpkg-source -q -x ./*.dsc src >&2
cd src
./configure --quiet >&2
make -j8 "$@" >&2
find . -type f ! -name config.log | sort | xargs sha256sum`

// TestDebianBuild: make spreads a real package's build over three nodes by its shell, in
// which makes start makes, and the result is that of a local build, byte for byte.
func TestDebianBuild(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Files)
	for _, p := range []string{"make", "gcc", "dpkg-source", "unshare"} {
		testenv.Program(t, p)
	}
	c := harness.Up(t, 3)
	dir := t.TempDir()
	build := filepath.Join(dir, "build")
	if err := os.Mkdir(build, 0o755); err != nil {
		t.Fatal(err)
	}
	run := func(limit time.Duration, cmd *exec.Cmd) string {
		t.Helper()
		var out, errOut strings.Builder
		cmd.Stdout, cmd.Stderr = &out, &errOut
		late := time.AfterFunc(limit, func() { cmd.Process.Kill() })
		defer late.Stop()
		if err := cmd.Run(); err != nil {
			s := errOut.String()
			t.Fatalf("%v: %s", err, s[max(0, len(s)-4000):])
		}
		if s := errOut.String(); strings.Contains(s, "jobserver unavailable") {
			t.Errorf("a make lost its parallelism: %s", s[max(0, len(s)-4000):])
		}
		return out.String()
	}
	fetch := exec.Command("sh", "-c", harness.FetchSource, "sh", "hello")
	fetch.Dir = build
	run(5*time.Minute, fetch)

	c.Must("n1", "cp -r "+build+" /unum/build")
	began := time.Now()
	spread := run(20*time.Minute, exec.Command(c.Bin, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c", buildSource, "sh", "SHELL="+c.Bin+" sh"))
	t.Logf("on the cluster: %v", time.Since(began).Round(time.Second))
	// Its own place has the same name, for names are in what is built.
	began = time.Now()
	local := run(20*time.Minute, exec.Command("unshare", "-m", "sh", "-c", "mkdir -p /unum && mount --bind "+dir+" /unum && exec sh -c \"$0\"", buildSource))
	t.Logf("here: %v", time.Since(began).Round(time.Second))

	theirs := strings.Split(spread, "\n")
	differ := 0
	for i, line := range strings.Split(local, "\n") {
		if i >= len(theirs) || theirs[i] != line {
			if differ++; differ < 10 {
				t.Errorf("local %q, on the cluster %q", line, theirs[min(i, len(theirs)-1)])
			}
		}
	}
	if !strings.Contains(local, "./hello\n") || differ > 0 {
		t.Errorf("%d of %d files differ", differ, strings.Count(local, "\n"))
	}
	ran := map[string]int{}
	for _, j := range c.JobsByID("n1") {
		ran[j.Node]++
	}
	t.Logf("%d files are the same; commands ran on %v", strings.Count(local, "\n")-differ, ran)
	for _, n := range labNodes {
		if ran[n] == 0 {
			t.Errorf("%s ran nothing", n)
		}
	}
}
