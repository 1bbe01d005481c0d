package power

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// world is a cluster that spreads its work evenly and follows each decision within a few seconds.
type world struct {
	Inputs
	t       *testing.T
	planner Planner
	work    float64 // CPUs
	deaf    ids.Node
	changed map[ids.Node]time.Duration
}

func newWorld(t *testing.T, guests int) *world {
	w := &world{t: t, changed: map[ids.Node]time.Duration{}}
	w.Settings = Settings{Auto: true, Idle: time.Minute, Timeout: 30 * time.Second}
	w.Queue, w.Obstacle = func([]ids.Node) map[ids.Node]ids.Job { return nil }, func(ids.Node) string { return "" }
	for i := range 3 + guests {
		w.Nodes = append(w.Nodes, Node{ID: ids.Node(i + 1), Alive: true, Measured: true, Stores: i < 3, Votes: i < 3, CPUs: 4, Memory: 100})
	}
	return w
}

func (w *world) capacity() (cpus float64) {
	for _, n := range w.Nodes {
		if n.serves() {
			cpus += n.CPUs
		}
	}
	return cpus
}

// pass runs a round each second, checks the invariants, and returns the changes.
func (w *world) pass(d time.Duration) (changes []string) {
	w.t.Helper()
	for end := w.Now + d; w.Now < end; w.Now += time.Second {
		used := min(1, w.work/w.capacity())
		for i := range w.Nodes {
			n := &w.Nodes[i]
			if n.UsedCPUs = 0; n.serves() {
				n.UsedCPUs = used * n.CPUs
			}
		}
		for i, d := range w.planner.Plan(&w.Inputs) {
			n, age := &w.Nodes[i], w.Now-w.changed[d.Node]
			switch {
			case d.Reason == "" || d.Node != n.ID:
				w.t.Fatalf("%v: decision %+v", n.ID, d)
			case d.Phase != n.Phase:
				if d.Phase == Draining && (n.Stores || n.Votes || n.Reclaimed || n.Withdrawn || n.Failure != "" || age < w.Idle) {
					w.t.Fatalf("%+v is drained after %v", n, age)
				}
				if n.Phase, n.Reason = d.Phase, d.Reason; d.Failed {
					n.Failure = d.Reason
				}
				changes = append(changes, fmt.Sprint(n.ID, " ", n.Phase))
			case n.Phase == Draining && age > 3*time.Second:
				n.Phase, n.Alive = Asleep, false
			case n.Phase == Waking && age > 15*time.Second && n.ID != w.deaf:
				n.Phase, n.Alive = Awake, true
			default:
				continue
			}
			w.changed[n.ID] = w.Now
		}
	}
	return changes
}

func (w *world) expect(d time.Duration, want string) {
	w.t.Helper()
	if got := strings.Join(w.pass(d), ", "); got != want {
		w.t.Fatalf("until %v: %q, want %q", w.Now, got, want)
	}
}

func asleep(t *testing.T) *world {
	w := newWorld(t, 2)
	w.expect(time.Minute, "")
	w.expect(time.Minute, "n4 draining, n5 draining")
	return w
}

func TestWaking(t *testing.T) {
	job := func(d jobstate.Demand) func(*world) { return func(w *world) { w.Unplaced = []Job{{7, d}} } }
	for name, c := range map[string]struct {
		cause func(*world)
		want  string
	}{
		"moderate load":    {func(w *world) { w.work = 9 }, ""},
		"short overload":   {func(w *world) { w.work = 99; w.expect(8*time.Second, ""); w.work = 0 }, ""},
		"overload":         {func(w *world) { w.work = 12 }, "n4 waking"},
		"heavy overload":   {func(w *world) { w.work = 99 }, "n4 waking, n5 waking"},
		"drained sleeper":  {func(w *world) { w.work, w.Nodes[3].Withdrawn = 99, true }, "n5 waking"},
		"other processor":  {func(w *world) { w.work, w.Nodes[3].Processor = 99, "arm64" }, "n5 waking"},
		"does not wake":    {func(w *world) { w.work, w.deaf = 12, 4 }, "n4 waking, n4 asleep, n5 waking"},
		"lost voter":       {func(w *world) { w.LacksVoter = true }, "n4 waking"},
		"sleeping voter":   {func(w *world) { w.Nodes[4].Votes = true }, "n5 waking"},
		"off":              {func(w *world) { w.Auto, w.Nodes[3].Manual = false, true }, "n5 waking"},
		"ordinary restart": {job(jobstate.Demand{}), ""},
		"label":            {job(jobstate.Demand{Labels: []jobstate.Label{{Key: "place", Value: "attic"}}}), "n5 waking"},
		"memory":           {job(jobstate.Demand{Memory: 150}), "n5 waking"},
		"nearly fits":      {job(jobstate.Demand{Memory: 195}), "n5 waking"},
		"never fits":       {job(jobstate.Demand{Memory: 999}), ""},
	} {
		t.Run(name, func(t *testing.T) {
			w := asleep(t)
			n5 := &w.Nodes[4]
			n5.Labels, n5.Memory, n5.UsedMemory = map[string]string{"place": "attic"}, 200, 10
			c.cause(w)
			w.expect(15*time.Minute, c.want)
		})
	}
}

func TestFailedNodeIsRetriedAndThenKeptAwake(t *testing.T) {
	w := asleep(t)
	w.work, w.deaf = 99, 4
	w.expect(retryAfter, "n4 waking, n4 asleep, n5 waking")
	w.deaf = 0
	w.expect(2*time.Minute, "n4 waking")
	w.work = 0
	w.expect(10*time.Minute, "n5 draining")
}

func TestDemandCancelsDrain(t *testing.T) {
	w := newWorld(t, 1)
	w.expect(w.Idle+time.Second, "n4 draining")
	w.Queue = func([]ids.Node) map[ids.Node]ids.Job { return map[ids.Node]ids.Job{4: 7} }
	w.expect(10*time.Minute, "n4 awake")
}

func TestObstacleIsAskedRarely(t *testing.T) {
	w, asked := newWorld(t, 1), 0
	w.Obstacle = func(ids.Node) string { asked++; return "it is busy" }
	if w.expect(10*w.Idle, ""); asked == 0 || asked > 10 {
		t.Errorf("asked %d times", asked)
	}
}

func TestAdvise(t *testing.T) {
	w := newWorld(t, 2)
	w.Auto, w.work = false, 7
	w.expect(2*w.Idle, "")
	want := []Decision{
		{Node: 4, Reason: "without it, the others use 58% of their CPUs and 0% of their memory"},
		{Node: 5, Phase: Draining, Reason: "the load is low: without it, the others use 44% of their CPUs and 0% of their memory"},
	}
	if got := Advise(w.Inputs)[3:]; !slices.Equal(got, want) {
		t.Errorf("advice %+v", got)
	}
}

// After each change of the load, the cluster settles at a fitting size, and noise and new leaders change nothing back.
func TestNoFlapping(t *testing.T) {
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 0))
		w := newWorld(t, 1+rng.IntN(5))
		for i := range w.Nodes {
			n := &w.Nodes[i]
			if n.CPUs = float64(1 + rng.IntN(32)); !n.Stores {
				n.Votes, n.Reclaimed, n.Withdrawn = rng.IntN(10) == 0, rng.IntN(10) == 0, rng.IntN(10) == 0
			}
		}
		all := w.capacity()
		for range 4 {
			level := rng.Float64() * all
			w.work = level
			w.pass(5 * time.Minute)
			for _, n := range w.Nodes {
				spare := !n.Votes && n.serves() && level/(w.capacity()-n.CPUs) < lowCPU
				if spare || n.Phase != Awake && level/w.capacity() > highCPU {
					t.Fatalf("seed %d: %+v with %.1f of %.0f CPUs in use", seed, n, level, w.capacity())
				}
			}
			var changes []string
			for range 12 {
				if w.work = level * (0.8 + 0.4*rng.Float64()); rng.IntN(10) == 0 {
					w.planner = Planner{}
				}
				changes = append(changes, w.pass(time.Duration(rng.IntN(120))*time.Second)...)
			}
			if _, later, _ := strings.Cut(strings.Join(changes, " "), "draining"); strings.Contains(later, "wak") {
				t.Fatalf("seed %d: flapping: %v", seed, changes)
			}
		}
	}
}
