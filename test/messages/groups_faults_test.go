package messages

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// groupProcess is a sender or a named receiver.
type groupProcess struct {
	role, name string
	node, job  string
	histories  []string // a file for each run
}

func (p *groupProcess) history() string { return p.histories[len(p.histories)-1] }

// groupStorm is a group with a sender and a receiver on each node at first. The group is in the root volume, whose
// leader orders its messages.
type groupStorm struct {
	harness.MigrationLab
	rng       *rand.Rand
	dir       string // of the histories
	processes []*groupProcess
}

const stormGroup = "/unum/group"

// TestGroupsUnderFaults injects every fault once, in random order. The torture tier repeats that for ten minutes.
func TestGroupsUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	testenv.CRIU(t, criu.Find)
	t.Parallel()
	s := &groupStorm{dir: t.TempDir(), rng: rand.New(rand.NewPCG(testenv.Seed(t), 0))}
	s.MigrationLab = harness.MigrationLab{Cluster: harness.Up(t, 3)}
	s.Must("n1", "UNUM group create --max-size 1G "+stormGroup)
	for _, role := range []string{"send", "receive"} {
		for i, node := range harness.ThreeNodes {
			p := &groupProcess{role: role, name: fmt.Sprint(role, i), node: node}
			s.processes = append(s.processes, p)
			s.start(p)
		}
	}
	s.progress("the start")

	orderer := func() string { return s.RootLeader("n1") }
	follower := func() string { return allBut(orderer())[s.rng.IntN(2)] }
	type fault struct {
		name   string
		inject func()
	}
	faults := []fault{
		{"the orderer's daemon is killed", func() { s.killDaemon(orderer()) }},
		{"the orderer loses power", func() { s.losePower(orderer()) }},
		{"the orderer is cut off", func() { s.partition(orderer()) }},
		{"all nodes lose power", func() { s.losePower(harness.ThreeNodes...) }},
		{"a sender migrates", func() { s.migrate(s.processes[:3]) }},
		{"a receiver migrates", func() { s.migrate(s.processes[3:]) }},
	}
	if testenv.Runs(testenv.Torture) {
		faults = append(faults,
			fault{"another daemon is killed", func() { s.killDaemon(follower()) }},
			fault{"another node loses power", func() { s.losePower(follower()) }},
			fault{"another node is cut off", func() { s.partition(follower()) }})
	}
	rounds := 0
	for end := time.Now().Add(testenv.Pick(0, 0, 10*time.Minute)); rounds == 0 || time.Now().Before(end); rounds++ {
		for _, i := range s.rng.Perm(len(faults)) {
			began := time.Now()
			faults[i].inject()
			s.progress(faults[i].name)
			s.AwaitHealthy(t, faults[i].name, harness.ThreeNodes...)
			t.Logf("%s: over after %.1f s", faults[i].name, time.Since(began).Seconds())
		}
	}

	h := s.finish()
	if err := h.check(); err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(h.log, func(e groupEvent) bool { return strings.Contains(e.members, "-receive") }) {
		t.Error("the group has no departure of a receiver that lost power")
	}
	t.Logf("%d faults, %d messages, %d acknowledged", rounds*len(faults), len(h.log), len(h.sent))
}

func allBut(nodes ...string) []string {
	return slices.DeleteFunc(slices.Clone(harness.ThreeNodes), func(n string) bool { return slices.Contains(nodes, n) })
}

func (s *groupStorm) script(role, history, name string) string {
	return fmt.Sprintf("%sgroup %s %s %s %s %s", harness.AsWorker, s.TestBinary(), role, stormGroup, history, name)
}

// start begins another run of a process.
func (s *groupStorm) start(p *groupProcess) {
	p.histories = append(p.histories, filepath.Join(s.dir, fmt.Sprint(p.name, ".", len(p.histories))))
	name := p.name
	if p.role == "send" {
		name = strconv.FormatUint(s.rng.Uint64(), 10)
	}
	p.job = strings.TrimSpace(s.Must(p.node, "cd /; UNUM run --detach --on "+p.node+" "+s.script(p.role, p.history(), name)))
}

// await waits for a condition, but not after a process has failed.
func (s *groupStorm) await(what string, ok func() bool) {
	s.T.Helper()
	harness.Until(s.T, what, harness.HangLimit, func() bool {
		if why, _ := os.ReadFile(filepath.Join(s.dir, "failed")); len(why) > 0 {
			s.T.Fatalf("while waiting until %s: %s", what, why)
		}
		return ok()
	})
}

func (p *groupProcess) recorded() int64 {
	info, err := os.Stat(p.history())
	if err != nil {
		return 0
	}
	return info.Size()
}

// progress waits until the processes, except on some nodes, have recorded more than can have been in flight.
func (s *groupStorm) progress(after string, except ...string) {
	s.T.Helper()
	const inFlight = 1000 // bytes; about 40 messages
	var before []int64
	for _, p := range s.processes {
		before = append(before, p.recorded())
	}
	for i, p := range s.processes {
		if !slices.Contains(except, p.node) {
			s.await(fmt.Sprintf("%s on %s makes progress after %q", p.name, p.node, after), func() bool { return p.recorded() > before[i]+inFlight })
		}
	}
}

// without waits until two nodes work without the third. The torture tier then prolongs the fault, at times until
// the group has dropped that node's receivers.
func (s *groupStorm) without(node, fault string) {
	s.T.Helper()
	s.progress(fault+" "+node, node)
	s.await("a node other than "+node+" orders", func() bool { return s.RootLeader(allBut(node)[0]) != node })
	if testenv.Runs(testenv.Torture) {
		time.Sleep(time.Duration(s.rng.IntN(15_000)) * time.Millisecond)
	}
}

func (s *groupStorm) killDaemon(node string) {
	const daemon = `pgrep -of '^[^ ]*unum[^ ]* (up|join)'`
	before := s.Must(node, daemon)
	if s.Lab("restart", node); s.Must(node, daemon) == before {
		s.T.Fatalf("%s still has the daemon %s", node, before)
	}
}

func (s *groupStorm) losePower(nodes ...string) {
	s.Lab("kill", nodes...)
	if len(nodes) == 1 {
		s.without(nodes[0], "kill")
	}
	s.Lab("start", nodes...)
	for _, p := range s.processes {
		if slices.Contains(nodes, p.node) {
			s.start(p)
		}
	}
}

func (s *groupStorm) partition(node string) {
	s.Lab("cut", node)
	s.without(node, "cut")
	s.Lab("heal")
}

// migrate moves one of a role's three processes. They never all share a node, so that any two nodes can make progress.
func (s *groupStorm) migrate(role []*groupProcess) {
	i := s.rng.IntN(3)
	p, targets := role[i], allBut(role[i].node)
	if other := role[(i+1)%3].node; other == role[(i+2)%3].node {
		targets = allBut(p.node, other)
	}
	from, to := p.node, targets[s.rng.IntN(len(targets))]
	for range 20 { // a move can meet the process while it records, with a file of its node open
		out, code := s.Sh("n1", "UNUM migrate "+p.job+" "+to+" 2>&1")
		if code != 0 && strings.Contains(out, "which is local to its machine") {
			continue
		} else if code != 0 {
			s.T.Fatalf("migrate %s to %s: exit code %d: %s", p.name, to, code, out)
		}
		if p.node = to; !strings.Contains(s.Must(to, "UNUM why "+p.job), "are those of node") {
			return
		}
		// A later fault of its old node would stop it.
		s.T.Logf("%s has moved with its history open, and starts again", p.name)
		s.Must(to, "UNUM kill --signal KILL "+p.job+"; UNUM wait "+p.job+"; true")
		p.node = from
		s.start(p)
		s.progress("a new start")
	}
	s.T.Fatalf("%s always uses the files of its old node", p.name)
}

// finish stops the senders, lets the receivers catch up, and returns the histories.
func (s *groupStorm) finish() (h groupHistory) {
	read := func(file string) []groupEvent {
		text, err := os.ReadFile(file)
		if err != nil {
			s.T.Fatal(err)
		}
		events, err := parseGroupEvents(string(text))
		if err != nil {
			s.T.Fatalf("%s: %v", file, err)
		}
		return events
	}
	if err := os.WriteFile(filepath.Join(s.dir, "stop"), nil, 0o644); err != nil {
		s.T.Fatal(err)
	}
	for _, p := range s.processes[:3] {
		s.Must(p.node, "UNUM wait "+p.job)
		for _, file := range p.histories {
			h.sent = append(h.sent, read(file)...)
		}
	}
	log := filepath.Join(s.dir, "log")
	s.Must("n1", s.script("read", log, "none"))
	h.log = read(log)
	for _, p := range s.processes[3:] {
		s.await(p.name+" has the last message", func() bool {
			return slices.ContainsFunc(read(p.history()), func(e groupEvent) bool { return e.number >= len(h.log) })
		})
		var runs [][]groupEvent
		for _, file := range p.histories {
			runs = append(runs, read(file))
		}
		h.receivers = append(h.receivers, runs)
	}
	return h
}
