package soak

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/test/harness"
)

// soakReach says what a disturbance excuses.
type soakReach int

const (
	slowsDown    soakReach = iota // nothing
	silencesAll                   // the interruptions of soakExcuses
	silencesNode                  // also a takeover of that node's work
)

// soakDisturbance is a kind of trouble. apply returns when it is over.
type soakDisturbance struct {
	name        string
	least, most float64 // seconds
	reach       soakReach
	targets     []string // one is chosen; the nodes of a list are struck in turn
	apply       func(s *soak, node string, d time.Duration)
}

var soakDisturbances = []soakDisturbance{
	{"cut", 2, 20, silencesNode, harness.ThreeNodes, labFault("cut", "heal")},
	{"long-cut", 20, 120, silencesNode, harness.ThreeNodes, labFault("cut", "heal")},
	{"laptop-cut", 2, 120, slowsDown, []string{soakLaptop}, labFault("cut", "heal")},
	{"switch", 20, 90, silencesAll, []string{"all"}, rebootSwitch},
	{"loss", 10, 40, slowsDown, harness.ThreeNodes, labFault("loss", "heal", "5%")},
	{"daemon", 3, 60, silencesNode, harness.ThreeNodes, labFault("pause", "resume", "--daemon")},
	{"disk", 10, 40, silencesNode, harness.ThreeNodes, labFault("stall-disk", "heal")},
	{"cpu", 10, 40, slowsDown, harness.ThreeNodes, pressCPU},
	{"memory", 10, 40, slowsDown, harness.ThreeNodes, pressMemory},
	{"restart", 1, 45, silencesNode, []string{"n1 n2 n3", "n3 n2 n1"}, restartDaemon},
}

func labFault(begin, end string, args ...string) func(*soak, string, time.Duration) {
	return func(s *soak, node string, d time.Duration) {
		s.Lab(begin, append([]string{node}, args...)...)
		time.Sleep(d)
		s.Lab(end, node)
	}
}

// rebootSwitch isolates every machine. The first two cuts end the majority.
func rebootSwitch(s *soak, _ string, d time.Duration) {
	for _, node := range soakDaemons {
		s.Lab("cut", node)
	}
	time.Sleep(d)
	s.Lab("heal")
}

func restartDaemon(s *soak, node string, d time.Duration) {
	s.Must(node, "cd /; UNUM down --keep")
	time.Sleep(d)
	s.Lab("start", node)
}

func pressCPU(s *soak, node string, d time.Duration) {
	s.Must(node, fmt.Sprintf(`for i in $(seq $((4 * $(nproc)))); do timeout %f sh -c 'while :; do :; done' & done; wait`, d.Seconds()))
}

// pressMemory limits the lab node's own cgroup to little more than it cannot give back, and floods its page cache.
func pressMemory(s *soak, node string, d time.Duration) {
	const group = `if cd "/sys/fs/cgroup/memory/unum-lab/$1" 2>/dev/null
		then used=memory.usage_in_bytes limit=memory.limit_in_bytes none=-1 prefix=total_
		else cd "/sys/fs/cgroup/unum-lab/$1" || exit; used=memory.current limit=memory.high none=max prefix=
		fi; `
	harness.OnMachine(s.T, group+`cache=$(sed -En "s/^$prefix(in)?active_file /-/p" memory.stat); echo $(($(cat $used) $cache + (192 << 20))) > $limit`, s.Name+"/"+node)
	s.Must(node, fmt.Sprintf(`f=/var/lib/unum/flood; truncate -s 1G $f && timeout %f sh -c "while cat $f; do :; done" > /dev/null; test $? = 124 && rm $f`, d.Seconds()))
	harness.OnMachine(s.T, group+`echo $none > $limit`, s.Name+"/"+node)
}

// chosenDisturbances reads a list such as "cut,disk". An empty one means all.
func chosenDisturbances(t *testing.T, list string) (chosen []soakDisturbance) {
	switch list {
	case "":
		return soakDisturbances
	case "none":
		return nil
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.IndexFunc(soakDisturbances, func(d soakDisturbance) bool { return d.name == name })
		if i < 0 {
			t.Fatalf("unknown disturbance %q; docs/internals/soak.md lists them", name)
		}
		chosen = append(chosen, soakDisturbances[i])
	}
	return chosen
}

// soakStrike is a disturbance that has happened.
type soakStrike struct {
	name, node          string
	reach               soakReach
	from, to, recovered time.Time
}

// disturb applies every disturbance once in a random order, again and again until the end.
func (s *soak) disturb(rng *rand.Rand, faults []soakDisturbance, end time.Time) {
	for len(faults) == 0 && time.Now().Before(end) {
		s.awaitProgress()
	}
	for deck := []int(nil); time.Now().Before(end); deck = deck[1:] {
		if len(deck) == 0 {
			deck = rng.Perm(len(faults))
		}
		f := faults[deck[0]]
		for _, node := range strings.Fields(f.targets[rng.IntN(len(f.targets))]) {
			length := time.Duration(f.least * math.Pow(f.most/f.least, rng.Float64()) * float64(time.Second))
			s.strike(f, node, min(length, max(time.Until(end), time.Second)))
		}
		time.Sleep(time.Duration(rng.IntN(10000)) * time.Millisecond)
	}
}

func (s *soak) strike(f soakDisturbance, node string, length time.Duration) {
	k := soakStrike{name: f.name, node: node, reach: f.reach, from: time.Now()}
	f.apply(s, node, length)
	k.to = time.Now()
	slowest := s.awaitProgress()
	k.recovered = time.Now()
	s.strikes = append(s.strikes, k)
	s.T.Logf("%s %s %s for %.0f s; all workloads had continued %.0f s later, %s last", k.from.Format(time.TimeOnly), k.name, node,
		k.to.Sub(k.from).Seconds(), k.recovered.Sub(k.to).Seconds(), slowest)
}
