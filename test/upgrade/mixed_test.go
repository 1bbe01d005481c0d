package upgrade

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// pauseLimit is the longest that an upgrade may hold up a workload.
const pauseLimit = 5 * time.Second

// The lab's nodes beside the three server nodes. They all stay on the latest release.
const (
	connectedLaptop = "n4"
	offlineLaptop   = "n5"
	otherSite       = "n6"
)

var servers = harness.ThreeNodes

// A workload uses the cluster throughout an upgrade.
type workload interface {
	// start runs while all nodes have the latest release. A workload that keeps running reports through mixedLab.follow.
	start(m *mixedLab)
	// check runs after the last step. It ends the workload, and checks everything that the workload has stored.
	check(m *mixedLab)
}

// cheapWorkloads need neither an emulator nor an image, and tolerate a slow restart.
func cheapWorkloads() []workload {
	return []workload{&storedFiles{}, &savedJob{}, &offlineChanges{}, &mirror{}, &syncedWriters{}, &queuedJob{}, &attachedCommands{}}
}

// TestMixedVersions is the short form of TestUpgradeAndRollBack. It fails if a change keeps this version from running
// beside the latest release, or from being replaced by it.
func TestMixedVersions(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Upgrade)
	testenv.CRIU(t, criu.Find)
	old := release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	m := upMixed(t, old, cheapWorkloads())
	m.forwardBackForward()
	m.finalize()
	m.checkWorkloads()
}

// TestUpgradeAndRollBack takes a cluster of the latest release forward, back and forward again, node by node, finalizes the
// upgrade, and rolls it to another build of this version. No workload may see an error, restart, or pause for longer than
// pauseLimit. The test runs alone because of that limit.
func TestUpgradeAndRollBack(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	testenv.CRIU(t, criu.Find)
	harness.NeedQEMU(t)
	needNFSGuest(t)
	db := &database{registry: harness.BuildImages(t, harness.TicketImages...)}
	m := upMixed(t, release(t, latestRelease), append([]workload{db, &nfsClient{}, &virtualMachine{}}, cheapWorkloads()...))
	db.forbidReconnects()
	m.forwardBackForward()
	m.finalize()
	m.rollTo(anotherBuild(t, m.Bin))
	m.checkWorkloads()
	for _, s := range m.steps {
		for i, pause := range s.pauses {
			if pause > pauseLimit {
				t.Errorf("%s: %s paused for %.1f s", s.name, m.followed[i].name, pause.Seconds())
			}
		}
	}
}

// mixedLab is a cluster that the latest release has founded, with its workloads. Cluster.Bin is this version.
type mixedLab struct {
	*harness.Cluster
	old string // the latest release's binary
	dir string // shared by the test and all nodes, and independent of the cluster

	workloads []workload
	followed  []*progress
	commands  commandTours
	steps     []step
}

// A step is one action of the administrator, and the time until every workload has continued.
type step struct {
	name   string
	took   time.Duration
	pauses []time.Duration // the longest of each element of mixedLab.followed
}

func upMixed(t *testing.T, old string, workloads []workload) *mixedLab {
	m := &mixedLab{old: old, dir: t.TempDir(), workloads: workloads}
	m.Cluster = harness.UpRelease(t, old, len(servers), "--clients", "3", "--disk-size", "4G", "--resources", "cpus=4,mem=2GiB")
	t.Cleanup(m.logPauses)
	// The sites of a lab are all of one size, so a client leaves and founds the second cluster.
	m.Must(otherSite, "UNUM leave && rm /var/lib/unum/has-left")
	m.Lab("start", otherSite)
	m.Must(otherSite, "UNUM site link a "+m.Must("n1", "UNUM site invite b"))
	for _, laptop := range []string{connectedLaptop, offlineLaptop} {
		m.Must("n1", "test -d /unum/ana || { UNUM user add ana --uid 1000 && install -d -o 1000 -g 1000 /unum/ana; }")
		m.Must(laptop, "echo "+strings.TrimSpace(m.Must("n1", "UNUM user invite ana"))+" | UNUM login --account 1000")
	}
	m.Must("n1", "mkdir -m 777 /unum/load && UNUM volume create vol && mkdir -m 777 /unum/vol/load")
	for _, w := range workloads {
		began := time.Now()
		w.start(m)
		t.Logf("%T started in %.1f s", w, time.Since(began).Seconds())
	}
	m.awaitWorkloads() // and drop their pauses, because one during another workload's start says nothing about upgrades
	return m
}

// step performs an action, waits until every workload has continued, and records their pauses.
func (m *mixedLab) step(name string, action func()) {
	m.T.Helper()
	m.T.Log(name)
	began := time.Now()
	action()
	pauses := m.awaitWorkloads()
	m.steps = append(m.steps, step{name, time.Since(began), pauses})
}

// awaitWorkloads waits until every running workload has continued, and returns the longest pause of each since the previous call.
func (m *mixedLab) awaitWorkloads() (pauses []time.Duration) {
	m.T.Helper()
	now := time.Now()
	for _, p := range m.followed {
		p.awaitAfter(m.T, now)
		pauses = append(pauses, p.takeLongestPause())
	}
	return pauses
}

func (m *mixedLab) forwardBackForward() {
	m.replaceLeaderLast("forward", m.Bin)
	m.replaceLeaderLast("back", m.old)
	m.step("verify with the release", func() { m.commands.verify(m, m.Bin) })
	for _, n := range slices.Backward(m.leaderLast()) {
		m.step("forward again "+n, func() { m.Replace(n, m.Bin) })
	}
}

// replaceLeaderLast replaces all daemons, and uses the commands while only the leader is left. The two directions thus
// try the commands under a leader of each version.
func (m *mixedLab) replaceLeaderLast(direction, binary string) {
	order := m.leaderLast()
	for i, n := range order {
		if i == len(order)-1 {
			m.step("commands", func() { m.commands.runBetween(m, order[0], n) })
		}
		m.step(direction+" "+n, func() { m.Replace(n, binary) })
	}
}

// leaderLast returns the server nodes, with the leader of the cluster state at the end.
func (m *mixedLab) leaderLast() []string {
	leader := m.StateLeader("n1")
	return append(slices.DeleteFunc(slices.Clone(servers), func(n string) bool { return n == leader }), leader)
}

func (m *mixedLab) finalize() {
	m.awaitFinalized(false)
	m.step("finalize", func() { m.Must("n2", "UNUM upgrade finalize") })
	m.awaitFinalized(true)
}

// awaitFinalized waits until every server node reports that the upgrade is finalized, or that it is not.
func (m *mixedLab) awaitFinalized(want bool) {
	for _, n := range servers {
		harness.AwaitOutput(m.Cluster, n, "UNUM upgrade --json", fmt.Sprintf(`"finalized": %t`, want))
	}
}

// rollTo installs a binary on all server nodes, and has unum upgrade roll restart their daemons into it.
func (m *mixedLab) rollTo(binary string) {
	m.step("roll to the next build", func() {
		for _, n := range servers {
			m.Install(n, binary)
		}
		m.T.Log(m.Must("n1", "cd / && UNUM upgrade roll"))
		for _, n := range servers {
			m.AwaitVersion(n, binary)
		}
	})
}

func (m *mixedLab) checkWorkloads() {
	m.commands.verify(m, m.old)
	for _, w := range slices.Backward(m.workloads) {
		began := time.Now()
		w.check(m)
		m.T.Logf("%T checked in %.1f s", w, time.Since(began).Seconds())
	}
	m.Must("n2", "UNUM fsck --read")
	for _, n := range []string{connectedLaptop, offlineLaptop, otherSite} {
		m.AwaitVersion(n, m.old)
	}
}

// logPauses prints a table with a row for each step and a column for each running workload.
func (m *mixedLab) logPauses() {
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "step\ttook")
	for _, p := range m.followed {
		fmt.Fprint(w, "\t", p.name)
	}
	for _, s := range m.steps {
		fmt.Fprintf(w, "\n%s\t%.1f", s.name, s.took.Seconds())
		for _, pause := range s.pauses {
			fmt.Fprintf(w, "\t%.1f", pause.Seconds())
		}
	}
	w.Flush()
	m.T.Logf("the longest pauses, in seconds:\n%s", &table)
}

// anotherBuild returns a binary that differs from the given one as a build of the next commit would: in its version, and
// in the ID of its embedded core. Editing both strings saves linking the program twice.
func anotherBuild(t *testing.T, binary string) string {
	program, err := os.ReadFile(binary)
	if err != nil {
		t.Fatal(err)
	}
	edited, path := string(program), t.TempDir()+"/unum"
	version := harness.VersionOf(t, binary)
	for _, text := range []string{version, strings.TrimSpace(harness.OnMachine(t, "cat ../../cmd/unum/core/unum-core.id"))} {
		last, other := len(text)-1, "9"
		if text[last:] == other {
			other = "8"
		}
		edited = strings.ReplaceAll(edited, text, text[:last]+other)
	}
	if err := os.WriteFile(path, []byte(edited), 0o755); err != nil {
		t.Fatal(err)
	}
	if harness.VersionOf(t, path) == version {
		t.Fatalf("the second build has the version %s too", version)
	}
	return path
}
