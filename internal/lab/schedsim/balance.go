package schedsim

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sched/policy"
)

// overhead is the default of Scenario.Overhead, in seconds.
const overhead = 0.1

// Only ages change in a quiet cluster, so the simulator saves most of its time by looking less often there.
const (
	quiet  = 10 // seconds without a change or a worthwhile move, after which a machine looks less often
	seldom = 10 // seconds between its looks then
)

// migration is a move in progress.
type migration struct {
	from     int
	began    float64
	decision policy.Decision
}

func (w *world) clock() time.Duration { return time.Duration(nanoseconds(w.now)) }

// balance is a full second: every machine reports its load, and runs a round of the daemon's balancer.
func (w *world) balance() {
	again := math.Mod(w.now, seldom) == 0
	for i := range w.m {
		if m := &w.m[i]; m.news || again {
			m.told, m.news = *w.look(m), false
		}
	}
	w.sent = w.sent[:0]
	if !w.in.Policy.Moves() || w.sc.Stay {
		return
	}
	w.observe()
	for i := range w.m {
		m := &w.m[i]
		if m.sending {
			continue
		}
		w.know(i, 0)
		if len(m.jobs) == 0 || !again && !slices.ContainsFunc(w.known, func(k int) bool { return w.now-w.m[k].changed <= quiet }) {
			m.rules.Due(w.clock(), false)
			continue
		}
		w.view(i)
		w.in.At, w.in.Home, w.in.Seed = m.load.Node, m.load.Node, w.draw(uint64(i), 1)
		n, d := m.rules.Best(w.clock(), w.in, w.running(m))
		if n >= 0 {
			m.changed = w.now
		}
		if m.rules.Due(w.clock(), n >= 0) && w.m[d.Chosen-1].gate.Enter(w.clock(), m.load.Node) {
			w.migrate(i, n, d)
		}
	}
}

// running returns a machine's jobs as its daemon would measure them.
func (w *world) running(m *machine) []policy.Running {
	w.jobs, w.talk = w.jobs[:0], w.talk[:0]
	for _, k := range m.jobs {
		w.jobs = append(w.jobs, policy.Running{Job: ids.Job(k + 1), Age: w.age(m, k), Use: m.rate / m.speed, Memory: w.sc.Jobs[k].Memory,
			Here: time.Duration(nanoseconds(w.now - w.j[k].since)), Moves: w.j[k].moves, Talk: w.talkOf(k)})
	}
	return w.jobs
}

// migrate starts to move the n-th job of machine i.
func (w *world) migrate(i, n int, d policy.Decision) {
	k, to := w.m[i].jobs[n], int(d.Chosen)-1
	w.tell(Sent, k, to, &d.Inputs)
	w.moves++
	w.j[k].moves++
	w.m[i].sending = true
	w.take(i, n, Left)
	memory := w.sc.Jobs[k].Memory
	w.send(travel{job: k, to: to, memory: memory, move: &migration{i, w.now, d}}, cmp.Or(w.sc.Overhead, overhead)+float64(memory)/float64(w.sc.Network))
}

// arrived ends a migration to machine to.
func (w *world) arrived(move *migration, to int) {
	m := &w.m[move.from]
	m.sending = false
	m.rules.Moved(w.clock(), time.Duration(nanoseconds(w.now-move.began)), &move.decision)
	w.m[to].gate.Done(w.clock(), m.load.Node)
}
