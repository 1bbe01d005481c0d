package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
)

// kernelSuite is what one guest runs on each kernel.
type kernelSuite struct {
	dir   string
	tier  testenv.Tier
	cpus  int      // of the guest; with more than one, an emulated guest's clock is too fast for a cluster
	names []string // nil: all of the tier
}

// kernelSuites are the tests of make test-kernels, the longest first.
var kernelSuites = []kernelSuite{
	{"test/files", testenv.Full, 1, []string{"TestWorkSurvivesDaemonKills"}},
	{"internal/fs/client", testenv.Quick, 1, nil},
	{"test/files", testenv.Full, 1, []string{"TestFilesOnTwoNodes"}},
	{"test/migration", testenv.Full, 1, []string{"TestJobsOnTwoNodes"}},
	{"test/linear", testenv.Full, 1, []string{"TestLinearizableOnTwoNodes"}},
	{"internal/fs/fusefs", testenv.Quick, 1, nil},
	{"test/jobs", testenv.Full, 1, []string{"TestSpreadOnTwoNodes"}},

	// The limits on memory, CPUs, processes and devices. A guest has only cgroup v2, as users do, whatever the host has.
	{"test/queue", testenv.Full, 1, []string{"TestGPUs", "TestSlurmScriptOutlivesMemoryKill"}},
	{"internal/job/driver/process", testenv.Full, 1, []string{"TestMemoryLimit", "TestWithinTheMemoryLimit", "TestSparedTaskOutlivesAKill",
		"TestCPULimit", "TestProcessLimit", "TestDeniedDevices", "TestSuspend", "TestNextJobOfAShimInheritsNothing"}},
	{"internal/job/driver/process", testenv.Full, 2, []string{"TestBoundTasksHaveProcessorsOfTheirOwn", "TestBoundTasksCannotWidenTheirAffinity"}},
	{"internal/job/driver/runc", testenv.Full, 1, []string{"TestLimits", "TestMemoryLimitKillsOneProcess", "TestContainerSeesItsCgroup",
		"TestConfinement", "TestDirectoryOfDevices", "TestLeaseFreezesContainer"}},
	{"internal/sys/cgroup", testenv.Full, 1, nil},
	{"internal/sys/devfilter", testenv.Full, 1, nil},
}

// kernelSkips lists the tests that need a feature which some kernels lack, with those kernels. Any other skip in a guest
// is a failure. A kernel from a directory may skip all of these tests.
var kernelSkips = map[string][]string{
	// Expiry of cached names.
	"TestPromisedNames":                {},
	"TestKeptListingIsTakenBack":       {},
	"TestKeptListingOfAMovedDirectory": {},
	"TestListingGoesOnInAnotherHandle": {},
	"TestUnknownCookieIsNoEnd":         {},
	// Expiry of cached absences.
	"TestPromisedAbsence": {"6.1", "6.12"},
	// Shared mappings of direct handles.
	"TestMappedWriteComesFromCache/direct=true": {"6.1"},
	// FUSE_TMPFILE.
	"TestPosix/Tmpfile":             {},
	"TestFilesOnTwoNodes/O_TMPFILE": {},
	// FUSE_STATX.
	"TestStat/birth_time":             {"6.1"},
	"TestFilesOnTwoNodes/birth_times": {"6.1"},
}

// releaseName matches the kernels that are not directories.
var releaseName = regexp.MustCompile(`^\d+\.\d+$`)

// guestsAtOnce bounds the guests that run together. Each has 4 GiB of memory.
const guestsAtOnce = 4

// guestTimeout ends a suite that hangs, with its goroutines' stacks. By an emulated guest's clock, each takes about a minute.
const guestTimeout = "10m"

// planKernels returns a suite for each guest.
func planKernels(tests []test, sel selection) ([]*suite, error) {
	only, err := regexp.Compile(sel.only)
	if err != nil {
		return nil, err
	}
	var suites []*suite
	for _, k := range kernelSuites {
		var names []string
		for _, t := range tests {
			if t.dir == k.dir && t.tier <= k.tier && (k.names == nil || slices.Contains(k.names, t.name)) {
				names = append(names, t.name)
			}
		}
		if len(names) == 0 || len(names) < len(k.names) {
			return nil, fmt.Errorf("%s has only %v of the kernel tests %v", k.dir, names, k.names)
		}
		names = slices.DeleteFunc(names, func(name string) bool { return !only.MatchString(name) })
		for kernel := range strings.SplitSeq(sel.kernels, ",") {
			if len(names) > 0 {
				suites = append(suites, &suite{stage: kernelStage, dir: k.dir, tier: k.tier, names: names,
					name: k.dir + "(" + filepath.Base(kernel) + ")", guest: &guest{kernel: kernel, cpus: k.cpus}})
			}
		}
	}
	if len(suites) == 0 {
		return nil, fmt.Errorf("no kernel test matches %q", sel.only)
	}
	return suites, nil
}

// guest is the virtual machine of a suite, with the verdicts of its tests.
type guest struct {
	kernel   string // as scripts/in-kernel takes it
	cpus     int
	verdicts map[string]string // by test or subtest: pass, fail or skip
	broken   bool              // the guest or the test binary failed
}

// command wraps a test binary's command line. The guest shows the root of the source tree wherever that lies.
func (g *guest) command(root, dir string, argv []string) []string {
	command := []string{"env", fmt.Sprint("IN_KERNEL_CPUS=", g.cpus), filepath.Join(root, "scripts/in-kernel"), g.kernel, "--",
		"env", "--chdir=" + dir, "UNUM_TEST_REQUIRE=1", "RAPID_SEED=" + os.Getenv("RAPID_SEED")}
	if !within(dir, clusterTests) {
		// These tests serve a mount and use it too. While one starts a program, its thread waits for the child, and some
		// kernels first have the child close the files that it inherited from that mount. Another thread must answer.
		command = append(command, "GOMAXPROCS=2")
	}
	return slices.Concat(command, argv, []string{"-test.timeout=" + guestTimeout})
}

// record keeps the verdict in an event of go test -json.
func (g *guest) record(e event) {
	if e.Test == "" || !e.isVerdict() {
		return
	}
	if g.verdicts == nil {
		g.verdicts = map[string]string{}
	}
	g.verdicts[e.Test] = e.Action
}

func (g *guest) maySkip(name string) bool {
	kernels, listed := kernelSkips[name]
	return slices.Contains(kernels, g.kernel) || listed && !releaseName.MatchString(g.kernel)
}

// summarizeKernels describes the results by kernel. It reports whether every test has passed or was allowed to skip.
func summarizeKernels(suites []*suite) (summary string, ok bool) {
	var kernels []string
	passed, remarks := map[string]int{}, map[string][]string{}
	ok = true
	for _, u := range suites {
		g := u.guest
		if !slices.Contains(kernels, g.kernel) {
			kernels = append(kernels, g.kernel)
		}
		fail := func(format string, args ...any) {
			ok, remarks[g.kernel] = false, append(remarks[g.kernel], "FAILED: "+fmt.Sprintf(format, args...))
		}
		explained := false
		for name, verdict := range g.verdicts {
			switch {
			case verdict == "pass":
				if slices.Contains(u.names, name) {
					passed[g.kernel]++
				}
			case verdict == "fail":
				explained = true
				fail("%s in %s", name, u.dir)
			case g.maySkip(name):
				remarks[g.kernel] = append(remarks[g.kernel], "skipped, because this kernel lacks the feature: "+name)
			default:
				fail("%s in %s was skipped, and scripts/testrun/kernels.go does not allow that", name, u.dir)
			}
		}
		if i := slices.IndexFunc(u.names, func(name string) bool { return g.verdicts[name] == "" }); i >= 0 {
			fail("%s ended without a verdict on %s", u.dir, u.names[i])
		} else if g.broken && !explained {
			fail("%s ended with an error", u.dir)
		}
	}
	for _, kernel := range kernels {
		summary += fmt.Sprintf("Kernel %s: %d tests passed\n", kernel, passed[kernel])
		slices.Sort(remarks[kernel])
		for _, remark := range remarks[kernel] {
			summary += "  " + remark + "\n"
		}
	}
	return summary, ok
}
