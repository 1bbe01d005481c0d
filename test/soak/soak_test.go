package soak

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
	"github.com/unum-os/unum/test/harness"
)

// The site has three storage nodes and these two machines.
const (
	soakLaptop  = "n4"
	soakOutside = "n5" // it does not run Unum
)

// soakWorkload is a script in testdata/soak.
type soakWorkload struct {
	name  string
	loop  string   // the function that runs throughout, if any
	nodes []string // where it does
	// replaceAfter returns how long a node must be silent before a unit of that age may restart elsewhere.
	replaceAfter func(age time.Duration) time.Duration
}

var soakWorkloads = []soakWorkload{
	{name: "postgres", loop: "client", nodes: []string{soakOutside}, replaceAfter: atAnyAge(5 * time.Second)},
	{name: "compose", loop: "client", nodes: []string{soakOutside}, replaceAfter: atAnyAge(5 * time.Second)},
	{name: "vm", loop: "client", nodes: harness.ThreeNodes, replaceAfter: atAnyAge(time.Minute)},
	{name: "jobs", replaceAfter: asLongAsItRan},
	{name: "array", replaceAfter: asLongAsItRan},
	{name: "build", loop: "run", nodes: []string{"n1"}},
	{name: "nfs", loop: "client", nodes: []string{soakOutside}},
	{name: "s3", loop: "client", nodes: []string{soakOutside}},
	{name: "laptop", loop: "client", nodes: []string{soakLaptop}},
	{name: "pipe", loop: "client", nodes: []string{soakLaptop}},
	{name: "snapshots", loop: "run", nodes: []string{"n2"}},
	{name: "stripes", loop: "run", nodes: []string{"n3"}},
	{name: "backup", loop: "client", nodes: []string{"n2"}},
	{name: "spread", loop: "run", nodes: []string{"n3"}},
	{name: "movable", loop: "run", nodes: []string{"n1", "n2"}},
}

// soakAddresses only observes.
var soakAddresses = soakWorkload{name: "addresses", loop: "client", nodes: harness.ThreeNodes}

func atAnyAge(d time.Duration) func(time.Duration) time.Duration {
	return func(time.Duration) time.Duration { return d }
}

func asLongAsItRan(age time.Duration) time.Duration {
	return min(max(age, 5*time.Second), patience.Default)
}

// soak is one run. Only the test's goroutine changes it.
type soak struct {
	*harness.Cluster
	dir     string // outside the cluster: the scripts and their journal
	began   time.Time
	loops   sync.WaitGroup
	notes   []soakNote
	read    int64 // bytes of the journal that are in notes
	strikes []soakStrike
	samples map[string][]daemonSample
	ended   sync.Map // names of the workloads that have exited or are stuck
}

// TestSoak runs a small site's workloads together, on default settings, while the site is upgraded from the latest
// release, and then while seeded disturbances strike.
func TestSoak(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Cluster)
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("UNUM_SOAK_DURATION"), "5m"))
	if err != nil || duration <= 0 {
		t.Fatalf("the duration is %q; want one such as 20m or 8h", os.Getenv("UNUM_SOAK_DURATION"))
	}
	faults := chosenDisturbances(t, os.Getenv("UNUM_SOAK_FAULTS"))
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	s := upSoak(t, duration)
	defer s.report()
	limit := duration + time.Hour
	s.startLoops(soakAddresses, limit)
	s.start(limit)
	s.began = time.Now()
	s.upgrade(rng)
	s.disturb(rng, faults, time.Now().Add(duration))

	harness.OnMachine(t, `touch "$1/stop"`, s.dir)
	stopped := make(chan struct{})
	go func() { s.loops.Wait(); close(stopped) }()
	select {
	case <-stopped:
	case <-time.After(harness.HangLimit):
		s.note("cluster", "error", "some workloads did not stop")
	}
	s.verify(harness.HangLimit + duration/10)
}

func upSoak(t *testing.T, duration time.Duration) *soak {
	harness.NeedQEMU(t)
	for _, program := range []string{"psql", "nfs-cp", "rclone", "cc", "make", "openssl", "curl", "python3", "busybox", "runc"} {
		testenv.Program(t, program)
	}
	testenv.CRIU(t, criu.Find)
	c := harness.UpRelease(t, harness.Release(t, harness.LatestRelease), 3, "--clients", "1")
	c.Must(soakLaptop, "echo "+strings.TrimSpace(c.Must("n1", "UNUM user add ana --uid 1000 >/dev/null && UNUM user invite ana"))+" | UNUM login --account 1000")
	c.Lab("add", "--client", "--no-join")
	c.Install(soakOutside, c.Bin) // the lab needs it to run commands there
	dir, err := os.MkdirTemp(harness.SharedTmp, "unum-soak-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			harness.OnMachine(t, `cp -r "/var/lib/unum-lab/$2/logs" "$1"`, dir, c.Name)
			t.Logf("the journal, the events and the logs are in %s", dir)
		} else {
			os.RemoveAll(dir)
		}
	})
	harness.OnMachine(t, `cp testdata/soak/* "$1"; echo "DURATION=$2 IMAGE=$4 SUBNET=${3%.*} TESTDATA='$PWD/../testdata'" > "$1/settings"
		chmod -R a+rX "$1"; install -m 660 -g postgres /dev/null "$1/journal"`, dir, fmt.Sprint(int(duration.Seconds())), c.LabNodes()[0].Addr.String(), pullBusybox(c))
	return &soak{Cluster: c, dir: dir, began: time.Now(), samples: map[string][]daemonSample{}}
}

// pullBusybox stores a small image for root, and returns its name.
func pullBusybox(c *harness.Cluster) string {
	reg := harness.DebianRegistry{Registry: registrytest.Start(c.T, c.T.TempDir())}
	files := harness.ImageLab{HomeLab: harness.HomeLab{Cluster: c}}.Layer("add /bin/busybox; for p in sh cat dd head md5sum nc; do ln -s busybox bin/$p; done")
	ref := reg.Push("busybox:1", reg.Image(runtime.GOARCH, v1.Config{}, files))
	c.Must("n1", reg.Serve(c)+"UNUM image pull -q "+ref)
	return ref
}

func named(name string) func(soakWorkload) bool {
	return func(w soakWorkload) bool { return w.name == name }
}

// start sets the workloads up, starts them, and waits for their first results.
func (s *soak) start(limit time.Duration) {
	for _, w := range soakWorkloads {
		s.Must("n1", fmt.Sprintf("%s/workload %s setup", s.dir, w.name))
	}
	for _, w := range soakWorkloads {
		s.startLoops(w, limit)
	}
	s.awaitProgress()
}

func (s *soak) startLoops(w soakWorkload, limit time.Duration) {
	for _, node := range w.nodes {
		s.loops.Go(func() { s.loop(w, node, limit) })
	}
}

// call runs a function of a workload, and notes its failure.
func (s *soak) call(node, workload, function string, limit time.Duration) {
	if _, text, code := s.Unum(limit, "lab", "exec", "--name", s.Name, node, "--", filepath.Join(s.dir, "workload"), workload, function); code != 0 || text != "" {
		s.note(workload, "error", fmt.Sprintf("%s on %s: exit code %d: %s", function, node, code, text))
	}
}

func (s *soak) loop(w soakWorkload, node string, limit time.Duration) {
	s.call(node, w.name, w.loop, limit)
	s.ended.Store(w.name, true)
	if _, err := os.Stat(filepath.Join(s.dir, "stop")); err != nil {
		s.note(w.name, "error", "it ended early")
	}
}

// awaitProgress waits until every started workload has verified a new result, and returns the last to do so.
func (s *soak) awaitProgress() (slowest string) {
	s.readJournal()
	from, waiting := len(s.notes), slices.Clone(soakWorkloads)
	for deadline := time.Now().Add(harness.HangLimit); len(waiting) > 0 && time.Now().Before(deadline); time.Sleep(250 * time.Millisecond) {
		s.readJournal()
		slowest = waiting[0].name
		waiting = slices.DeleteFunc(waiting, func(w soakWorkload) bool {
			_, ended := s.ended.Load(w.name)
			return ended || slices.ContainsFunc(s.notes[from:], func(n soakNote) bool { return n.workload == w.name && n.kind == "progress" })
		})
	}
	for _, w := range waiting {
		s.note(w.name, "error", fmt.Sprint("no progress for ", harness.HangLimit))
		s.ended.Store(w.name, true)
	}
	s.sampleDaemons()
	return slowest
}

// verify checks what the workloads have left, and what the cluster says about itself.
func (s *soak) verify(limit time.Duration) {
	for _, w := range soakWorkloads {
		s.call("n1", w.name, "verify", limit)
	}
	var jobs []view.JobJSON
	if err := json.Unmarshal([]byte(s.Must("n1", "UNUM ps --all --json")), &jobs); err != nil {
		s.T.Fatal(err)
	}
	for _, j := range jobs {
		if j.Ended != "" && (j.ExitCode == nil || *j.ExitCode != 0) && j.Name != "movable" { // movable.sh reports its own
			why, _ := s.Sh("n1", fmt.Sprintf("UNUM why %d | head -3; UNUM logs %[1]d 2>&1 | tail -5", j.ID))
			s.note("cluster", "error", j.Command+": "+why)
		}
	}
	if out, code := s.Sh("n1", "UNUM fsck --read"); code != 0 {
		s.note("cluster", "wrong", "fsck: "+strings.TrimSpace(out))
	}
	s.Sh("n1", "UNUM events > "+s.dir+"/events") // only for the diagnosis of a failure
}
