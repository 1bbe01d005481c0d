package files

import (
	"bufio"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/tuning"
	"github.com/unum-os/unum/test/harness"
)

// promptSave is the longest that a second user's creation and fsync of a file may take on an idle machine.
const promptSave = time.Second

// sizedMemory returns the daemon's allowance in docs/operations/sizing.md for this machine, in MiB.
func sizedMemory() int {
	return 500 + min(max(int(tuning.MachineMemory()>>20)-6<<10, 0)/128, 464)
}

// A fileLimit is a row on files in docs/reference/timeouts.md.
type fileLimit struct {
	row   string
	name  string // of the subtest, and of its directory in /unum/limits
	reach func() error
	admin bool   // reach runs as root
	then  string // runs on another node afterwards, in that directory
	want  string // is what it prints

	follows bool // it builds on the previous limit

	// Only a counter grows towards some limits, and no lab lives long enough. These name the test that sets the counter.
	file, test string
}

// fileLimits share one lab, in this order. Snapshots precede volumes, which a snapshot of the root volume would include.
var fileLimits = []fileLimit{
	{row: "Name; symbolic link target|255; 4095 bytes", name: "names", reach: reachNames,
		then: "find . -type l -printf '%f%l\n' | wc -L; rm -- *", want: "4350"},
	{row: "File size|2^50 bytes", name: "size", reach: reachFileSize,
		then: "stat -c %s f; tail -c 1 f; rm f", want: "1125899906842624 x"},
	{row: "Hard links per file; subdirectories per directory|65,000; 64,998", name: "links", reach: reachLinks,
		then: "stat -c %h f dirs; ls -l links | wc -l; ls -l dirs | wc -l", want: "65000 65000 65000 64999"},
	{row: "Extended attributes per file|256, of 64 KiB each and 1 MiB in total", name: "attributes", reach: reachAttributes,
		then: "cp --preserve=xattr 0 copy; rm -- *"},
	{row: "Locks per file|4096", name: "locks", reach: reachLocks, then: "rm -- *"},
	{row: "Users with quotas of their own, per volume|800", name: "quotas", reach: reachUserQuotas, admin: true,
		then: "unum volume quota root | grep -c '^ *20[0-9][0-9][0-9] '", want: "800"},
	{row: "Snapshots per volume|10,000", name: "snapshots", reach: reachSnapshots, admin: true,
		then: "cat /unum/.snapshot/s5000/limits/snapshots/f; ls /unum/.snapshot | wc -l", want: "5000 10000"},
	{row: "Volume name|64 bytes", name: "volume-name", reach: reachVolumeName, admin: true},
	{row: "Volumes besides the root volume|65,536", name: "volumes", reach: reachVolumes, admin: true,
		then: "ls | wc -l; unum volume list | wc -l", want: "5000 5002"},
	{row: "Volumes with their own `--copies` or `--ec`|10,000", name: "layouts", reach: reachLayouts, admin: true, follows: true,
		then: `until n=$(unum record get settings/placement | gzip -dcfq | grep -o '"copies":1' | wc -l); [ $n = 1000 ]; do sleep 1; done; echo $n`, want: "1000"},

	{row: "Inodes over a volume's lifetime|2^40", file: "internal/fs/meta/limits_test.go", test: "TestLimitOfInodeNumbers"},
	{row: "Volumes over a cluster's lifetime|4,194,303", file: "internal/cluster/state/volumes_test.go", test: "TestVolumes"},
}

// TestEachLimitHasATest compares fileLimits with the documentation.
func TestEachLimitHasATest(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	read := func(path string) string {
		b, err := os.ReadFile("../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	var documented, tested []string
	area := regexp.MustCompile(`(?m)^\|\*\*Files\*\*(\|.*\n(?:\|\|.*\n)*)`).FindStringSubmatch(read("docs/reference/timeouts.md"))
	if area == nil {
		t.Fatal("the table has no area for files")
	}
	for line := range strings.Lines(area[1]) {
		documented = append(documented, strings.Trim(line, "|\n"))
	}
	for _, l := range fileLimits {
		if tested = append(tested, l.row); !slices.Contains(documented, l.row) {
			t.Errorf("%q is not documented", l.row)
		}
		if l.reach == nil && !strings.Contains(read(l.file), "func "+l.test+"(") {
			t.Errorf("%s lacks %s", l.file, l.test)
		}
	}
	for _, row := range documented {
		if !slices.Contains(tested, row) {
			t.Errorf("%q has no test in fileLimits", row)
		}
	}
}

// TestLimits has one user reach each limit and step beyond it, while a second user saves files on both nodes.
func TestLimits(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	lab := harness.Up(t, 2, "--disk-size", "4G")
	nodes := []string{"n1", "n2"}
	for _, l := range fileLimits {
		if l.reach == nil {
			continue
		}
		t.Run(l.name, func(t *testing.T) {
			c, dir := lab.In(t), "/unum/limits/"+l.name
			if !l.follows { // so that the peaks are this limit's
				c.Lab("restart", append([]string{"--planned"}, nodes...)...)
			}
			c.Must("n1", "mkdir -p -m 777 "+dir)
			var savers []func() time.Duration
			for _, node := range nodes {
				savers = append(savers, startSaver(c, node, dir+"-"+node))
			}
			if out, err := c.Worker("n1", "limit", l.name, dir).CombinedOutput(); err != nil {
				t.Errorf("%v: %s", err, out)
			} else if l.then != "" {
				c.Prints("n2", "set -e; cd "+dir+"; out=$("+l.then+"); echo $out", l.want)
			}
			for i, node := range nodes {
				slowest := savers[i]()
				peak, err := strconv.Atoi(strings.TrimSpace(c.Must(node, "grep -sh VmHWM /proc/[0-9]*/status | awk '$2 > most {most = $2} END {print int(most / 1024)}'")))
				t.Logf("%s: the slowest save took %v, and the daemon's peak was %d MiB", node, slowest, peak)
				if err != nil || peak > sizedMemory() {
					t.Errorf("%s: the daemon has exceeded %d MiB (%v)", node, sizedMemory(), err)
				}
				if slowest > promptSave {
					harness.TooSlow(t, "%s: a save took %v", node, slowest)
				}
			}
		})
	}
}

// startSaver returns when the second user has saved a first file in dir. stop returns the longest that a later one took.
func startSaver(c *harness.Cluster, node, dir string) (stop func() time.Duration) {
	c.Must(node, "mkdir -m 777 "+dir)
	cmd := c.Worker(node, "saver", dir)
	in, err := cmd.StdinPipe()
	if err != nil {
		c.T.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if cmd.Stderr = cmd.Stdout; err == nil {
		err = cmd.Start()
	}
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { in.Close(); cmd.Wait() })
	lines := bufio.NewScanner(out)
	if lines.Scan(); lines.Text() != "saving" {
		c.T.Fatalf("the second user on %s: %s", node, lines.Text())
	}
	return func() time.Duration {
		in.Close()
		lines.Scan()
		slowest, err := time.ParseDuration(lines.Text())
		if err != nil {
			c.T.Errorf("the second user on %s: %s", node, lines.Text())
		}
		return slowest
	}
}
