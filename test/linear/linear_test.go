package linear

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// linHang is longer than any operation may take (P7).
const linHang = 40 * time.Second

// linStall is the longest that a fault of one node may hold up an operation on another:
// the dead leader's session ends 5 s after its last renewal; a busy machine may take
// thrice as long.
const linStall = 15 * time.Second

// linFaults are what nodes suffer while their programs' histories are recorded.
// Each strikes one node.
var linFaults = []recFault{
	{name: "power loss of the leader", few: 1, leader: 1, begin: (*recStorm).kill, end: (*recStorm).start},
	{name: "daemon killed", few: 1, begin: (*recStorm).killDaemon, end: (*recStorm).start},
	{name: "cut", few: 1, pause: true, begin: (*recStorm).cut, end: (*recStorm).heal},
	{name: "one-way cut", few: 1, pause: true, begin: (*recStorm).oneWay, end: (*recStorm).heal},
	{name: "pause of the node", few: 1, pause: true, begin: (*recStorm).pauseNode, end: (*recStorm).resumePrograms},
	{name: "pause of the daemon", few: 1, pause: true, begin: (*recStorm).pauseDaemon, end: (*recStorm).resume},
}

// resumePrograms lets a node go on, at times its programs before the daemon.
func (s *recStorm) resumePrograms(victims []string) {
	if s.rng.IntN(2) == 0 {
		s.how += ", whose programs went on first"
		harness.SignalMarked(s.t, s.mark(victims[0]), syscall.SIGCONT)
		time.Sleep(time.Duration(s.rng.Int64N(int64(time.Second)))) // their head start
	}
	s.resume(victims)
}

// mark is in the command line of a node's workers.
func (s *recStorm) mark(node string) string { return "mark-" + s.c.Name + "-" + node }

// fileHistory returns what was recorded of files, once all workers have ended.
func (r *recRecorder) fileHistory(lost map[string][][2]int64) *linHistory {
	r.wg.Wait()
	return &linHistory{ops: append(slices.Clone(r.linOps), slices.Collect(maps.Values(r.linBegan))...), nodes: r.nodes, lost: lost}
}

// losses returns, by node, from when to when it lost its sessions.
func (s *recStorm) losses() map[string][][2]int64 {
	s.t.Helper()
	lost := map[string][][2]int64{}
	shift := time.Now().UnixNano() - harness.MonotonicNow()
	for _, n := range s.nodes {
		log, err := os.ReadFile("/var/lib/unum-lab/" + s.c.Name + "/logs/" + n + ".log")
		if err != nil {
			s.t.Fatal(err)
		}
		if l := sessionLosses(s.t, log, s.volume, shift, s.rec.struck[n]); l != nil {
			lost[n] = l
		}
	}
	return lost
}

// startLinear starts a worker of the judge of files.
func startLinear(c *harness.Cluster, r *recRecorder, node string) *recProcess {
	return linearIn(c, 0, r, node, fmt.Sprint("-wide=", testenv.Runs(testenv.Full)))
}

// linearIn is linear for a directory that is in another volume than the root volume.
func linearIn(c *harness.Cluster, volume uint32, r *recRecorder, node string, flags ...string) *recProcess {
	return r.start(c, node, "linear", append(flags, "-at", "/unum", "-root", "linear", "-volume", fmt.Sprint(volume), "-from", fmt.Sprint(r.from), "-mark", "mark-"+c.Name+"-"+node)...)
}

// awaitFileOps waits until that many operations on files have ended, so that a slow machine checks as many as a fast one.
func (s *recStorm) awaitFileOps(ops int) {
	s.t.Helper()
	seen, ended := 0, 0
	harness.Until(s.t, fmt.Sprint(ops, " operations have ended"), testenv.Pick(harness.HangLimit, harness.HangLimit, time.Hour), func() bool {
		s.rec.mu.Lock()
		defer s.rec.mu.Unlock()
		for ; seen < len(s.rec.linOps); seen++ {
			if s.rec.linOps[seen].ended() {
				ended++
			}
		}
		return ended >= ops
	})
}

// files ends the load on files, reads what is left on all nodes, and returns what
// was seen.
func (s *recStorm) files() *linHistory {
	s.t.Helper()
	s.end()
	epochs := (harness.MonotonicNow()-s.rec.from)/int64(linEpoch) + 1
	for _, n := range s.nodes {
		p := s.rec.start(s.c, n, "linear-read", "-at", "/unum", "-root", "linear", "-epochs", fmt.Sprint(epochs))
		if err := p.stop(); err != nil {
			s.t.Error(err)
		}
	}
	return s.rec.fileHistory(s.losses())
}

// complainOfFiles fails the test for operations on files that failed, or were not
// answered, on a node with which nothing was wrong.
func (s *recStorm) complainOfFiles(h *linHistory) {
	s.t.Helper()
	excused, bad := map[string]int{}, map[string][]string{}
	for i := range h.ops {
		op := &h.ops[i]
		if op.ended() {
			continue
		}
		n, end := h.node(op), op.Return
		what := op.At + ": " + op.Errno.Error()
		if end == 0 {
			what, end = "no answer", never
		}
		during := func(from, to int64) bool { return op.Call < to+int64(linHang) && end > from }
		if slices.ContainsFunc(s.rec.struck[n], func(f recStruck) bool { return during(f.from, f.to) }) ||
			slices.ContainsFunc(h.lost[n], func(l [2]int64) bool { return during(l[0], l[1]) }) {
			excused[what]++
			continue
		}
		what = n + " " + op.Kind + ": " + what
		bad[what] = append(bad[what], fmt.Sprintf("%.3f..%.3f", float64(op.Call-s.rec.from)/1e9, float64(op.Return-s.rec.from)/1e9))
	}
	s.t.Logf("failed on nodes that something was wrong with: %v", excused)
	for what, when := range bad {
		s.t.Errorf("%d times %s, at %v s", len(when), what, when[:min(5, len(when))])
	}
}

// awaitHeldUpOps waits for the file operations that these nodes began before a fault was repaired. Otherwise the next
// fault could hold them up too, and stalls would charge both delays to the first. Waits for locks have no bound.
func (s *recStorm) awaitHeldUpOps(nodes []string, repaired int64) {
	s.t.Helper()
	harness.Until(s.t, "the operations that the fault held up have ended", recMends, func() bool {
		s.rec.mu.Lock()
		defer s.rec.mu.Unlock()
		for _, op := range s.rec.linBegan {
			running := func(n string) bool { return op.Client/linClients == s.load[n].first/linClients }
			if op.Kind != linLock && op.Call < repaired && slices.ContainsFunc(nodes, running) {
				return false
			}
		}
		return true
	})
}

// stalls returns, by kind of fault, how long an operation took at most on the nodes
// that it did not strike. Waits for locks have no bound.
func (s *recStorm) stalls(h *linHistory) map[string]time.Duration {
	worst := map[string]time.Duration{}
	for victim, fs := range s.rec.struck {
		for _, f := range fs {
			if f.name == linNoQuorum { // it strikes all nodes
				continue
			}
			for i := range h.ops {
				op := &h.ops[i]
				if op.ended() && op.Kind != linLock && h.node(op) != victim && op.Call < f.to && op.Return > f.from {
					worst[f.name] = max(worst[f.name], time.Duration(op.Return-max(op.Call, f.from)))
				}
			}
		}
	}
	return worst
}

// judge checks a history of real mounts.
func (h *linHistory) judge(t *testing.T) (all, overlapping int) {
	t.Helper()
	all, overlapping = h.counts()
	kinds := map[string]int{}
	for i := range h.ops {
		if h.ops[i].ended() {
			kinds[h.ops[i].Kind]++
		}
	}
	began := time.Now()
	illegal, unknown := h.check()
	t.Logf("%d operations (%v), %d of them (%d %%) overlapped with one of another mount on the same file or name; %d histories judged in %.1f s",
		all, kinds, overlapping, 100*overlapping/max(1, all), len(h.partitions()), time.Since(began).Seconds())
	if len(unknown) > 0 {
		t.Errorf("no verdict on %v", unknown)
	}
	for i, key := range illegal {
		t.Errorf("%s: not linearizable", key)
		if i < 8 {
			h.explain(t, key)
		}
	}
	return all, overlapping
}

// healthy reports whether every node of the lab is.
func healthy(c *harness.Cluster) bool {
	out, _, code := c.Unum(20*time.Second, "lab", "status", "--name", c.Name, "--json")
	var st struct {
		Nodes []struct {
			Healthy bool `json:"healthy"`
		} `json:"nodes"`
	}
	if code != 0 || json.Unmarshal([]byte(out), &st) != nil || len(st.Nodes) == 0 {
		return false
	}
	for _, n := range st.Nodes {
		if !n.Healthy {
			return false
		}
	}
	return true
}

// linRun is how much is asked of a run. UNUM_TEST_LINEAR=4m asks for a part of the
// long one.
func linRun(t *testing.T) recRun {
	t.Helper()
	const long = 10 * time.Minute
	length := long
	if s := os.Getenv("UNUM_TEST_LINEAR"); s != "" {
		var err error
		if length, err = time.ParseDuration(s); err != nil {
			t.Fatal(err)
		}
	} else if !testenv.Runs(testenv.Torture) {
		return recRun{length: 30 * time.Second, limit: 4 * time.Minute, ops: 1000, each: 1, longest: 7 * time.Second}
	}
	return recRun{length: length, limit: 4 * length, ops: int(50_000 * length / long), each: int(10 * length / long), longest: 20 * time.Second}
}

// TestLinearizable records what programs on three storage nodes and a client see of a few files and
// names while nodes lose power, are cut off, stand still and lose their daemons: it
// is what one copy would have given (P1), what was seen never un-happens (P4), and
// only what a node had not shipped when it lost its session is lost (P3, P5).
func TestLinearizable(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	linearizable(t, harness.Up, linAllFaults())
}

// TestLinearizableBeforeFinalize is the same in a cluster that still uses the formats of the latest release.
func TestLinearizableBeforeFinalize(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	linearizable(t, harness.UpBeforeFinalize, linAllFaults())
}

// linAllFaults returns the faults of storage nodes and of clients.
func linAllFaults() []recFault {
	ofClient := slices.Clone(linFaults)
	for i := range ofClient {
		f := &ofClient[i]
		f.name, f.leader, f.client = "client: "+strings.TrimSuffix(f.name, " of the leader"), 0, true
	}
	if !testenv.Runs(testenv.Torture) {
		ofClient = slices.DeleteFunc(ofClient, func(f recFault) bool { return f.name != "client: cut" })
	}
	return slices.Concat(linFaults, ofClient)
}

// TestLinearizableInPeace is the same without faults, and then no session is lost.
func TestLinearizableInPeace(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	linearizable(t, harness.Up, nil)
}

// TestLinearizableOnTwoNodes is small enough for an emulated machine. It records all kinds of operations, and then
// only those on the cells of one page, so that mappings and write-only handles of both nodes keep meeting there.
// Neither node may lose its session, so every acknowledged write must stay.
func TestLinearizableOnTwoNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 2)
	for _, load := range []struct {
		name  string
		ops   int
		flags []string
	}{{"files", 1000, nil}, {"page", 2000, []string{"-cells"}}} {
		t.Run(load.name, func(t *testing.T) {
			c := c.In(t)
			c.Must("n1", "rm -rf /unum/linear && mkdir -m 777 /unum/linear && sync /unum/linear")
			s := newStorm(t, c, []string{"n1", "n2"}, 0, 0, func(r *recRecorder, node string) *recProcess { return linearIn(c, 0, r, node, load.flags...) })
			s.awaitFileOps(load.ops * testenv.Pick(1, 1, 25))
			h := s.files()
			if len(h.lost) > 0 {
				t.Errorf("sessions were lost without a fault: %v", h.lost)
			}
			s.complainOfFiles(h)
			if all, overlapping := h.judge(t); overlapping*5 < all {
				t.Errorf("%d of %d operations overlapped with those of the other mount: less than a fifth", overlapping, all)
			}
		})
	}
}

func linearizable(t *testing.T, up func(*testing.T, int, ...string) *harness.Cluster, faults []recFault) {
	t.Helper()
	run := linRun(t)
	if len(faults) == 0 && !testenv.Runs(testenv.Torture) {
		run.length, run.ops = run.length/3, run.ops/3
	}
	n := testenv.Seed(t)
	c, client := up(t, 3, "--clients", "1"), "n4"
	c.Lab("login")
	c.Must("n1", "mkdir -m 777 /unum/linear && sync /unum/linear")
	s := newStorm(t, c, []string{"n1", "n2", "n3", client}, n, run.longest, func(r *recRecorder, node string) *recProcess { return startLinear(c, r, node) })
	s.clients = []string{client}
	if testenv.Runs(testenv.Full) {
		s.attractLeader()
	}
	var h *linHistory
	if len(faults) > 0 && testenv.Runs(testenv.Full) {
		h = s.blowWithOutages(faults, run)
	} else {
		s.blow(faults, run)
		s.awaitFileOps(run.ops)
		h = s.files()
	}
	s.complainOfFiles(h)
	for n, l := range h.lost {
		if t.Logf("%s lost %d sessions", n, len(l)); len(faults) == 0 && len(l) > 0 {
			t.Errorf("%s lost sessions without a fault", n)
		}
	}
	stalls := s.stalls(h)
	t.Logf("longest operation on nodes that a fault did not strike: %v", stalls)
	for what, took := range stalls {
		if took > linStall {
			t.Errorf("%s: an operation on another node took %v", what, took)
		}
	}
	all, overlapping := h.judge(t)
	if all < run.ops {
		t.Errorf("%d operations, at least %d are wanted", all, run.ops)
	}
	if overlapping*5 < all {
		t.Errorf("%d of %d operations overlapped with those of other mounts: less than a fifth", overlapping, all)
	}
}

// TestLinearCheckSeesIncoherence is the check's own: it accepts what two programs
// see of one directory, and refuses what they see through two mounts of it whose
// caches nobody empties.
func TestLinearCheckSeesIncoherence(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	harness.NeedRoot(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	record := func(dir string, cached bool) *linHistory {
		rec := newRecorder(t)
		start := func(i int, worker string, args ...string) *recProcess {
			args = append(args, "-from", fmt.Sprint(rec.from), "-root")
			if cached && worker == "linear" {
				args = append(args, t.TempDir(), "-cached", dir)
			} else {
				args = append(args, dir)
			}
			return rec.launch(fmt.Sprint("m", i+1), func(args ...string) *exec.Cmd {
				cmd := exec.Command(self, args...)
				cmd.Env = append(os.Environ(), "UNUM_TEST_WORKER="+worker)
				cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
				return cmd
			}, args...)
		}
		ps := []*recProcess{start(0, "linear"), start(1, "linear")}
		time.Sleep(5 * time.Second) // the length of the run
		for _, p := range ps {
			if err := p.stop(); err != nil {
				t.Error(err)
			}
		}
		if err := start(0, "linear-read", "-epochs", "1").stop(); err != nil {
			t.Error(err)
		}
		return rec.fileHistory(nil)
	}
	one := record(t.TempDir(), false)
	if all, _ := one.judge(t); all < 100 {
		t.Errorf("%d operations on one directory", all)
	}
	two := record(t.TempDir(), true)
	all, overlapping := two.counts()
	illegal, unknown := two.check()
	t.Logf("two incoherent mounts: %d operations, %d overlapping, illegal %v, no verdict on %v", all, overlapping, illegal, unknown)
	for _, kind := range []string{"r", "d", "a", "l"} {
		if !slices.ContainsFunc(illegal, func(key string) bool { return strings.HasPrefix(filepath.Base(key), kind) }) {
			t.Errorf("the check accepts what was seen of %s* through two incoherent mounts", kind)
		}
	}
}

// TestLinearCheckSeesAMissingRecall is the check's own: it refuses what is seen of
// a product whose leader leaves a recall out, without any fault of the world.
func TestLinearCheckSeesAMissingRecall(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	harness.NeedRoot(t)
	core := filepath.Join(t.TempDir(), "unum-core")
	if out, err := exec.Command("go", "build", "-tags", "grpcnotrace,plant", "-ldflags", "-s -w", "-o", core, "../../cmd/unum-core").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testenv.ParallelAfterSetup(t)
	nodes := []string{"n1", "n2", "n3"}
	c := harness.UpWith(t, []string{"UNUM_CORE=" + core}, len(nodes))
	s := newStorm(t, c, nodes, testenv.Seed(t), 0, func(r *recRecorder, node string) *recProcess { return startLinear(c, r, node) })
	time.Sleep(5 * time.Second) // the length of the run
	h := s.files()
	illegal, unknown := h.check()
	all, _ := h.counts()
	t.Logf("a recall left out: %d operations, illegal %v, no verdict on %v", all, illegal, unknown)
	// Directories that many change are not leased: there is seldom one to recall.
	if !slices.ContainsFunc(illegal, func(key string) bool { return strings.HasPrefix(filepath.Base(key), "r") }) {
		t.Error("the check accepts what was seen of the registers")
	}
}
