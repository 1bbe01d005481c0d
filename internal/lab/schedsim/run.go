package schedsim

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sched/policy"
)

// thrash is how much slower a machine without memory is: the paper's figure.
const thrash = 10

// Result is what became of a scenario under a policy.
type Result struct {
	Slowdown float64 // the mean over its jobs
	Moves    int
}

// What an Event tells.
const (
	Sent    = "sent"    // a decision: the job goes to a machine, or from one to another
	Started = "started" // the job computes there from now on
	Left    = "left"    // it does no longer: it moves
	Ended   = "ended"
)

// Event is something that happened to a job.
type Event struct {
	At      float64
	What    string
	Job     int
	Machine int
	Inputs  *policy.Inputs // of Sent: what was decided by; good until the watcher returns
}

// machine is a machine while a scenario runs. Its jobs all get the same, so that
// one number says what each has received.
type machine struct {
	speed   float64 // CPU seconds that a CPU gives in a second; load has it relative to the fastest
	got     float64 // CPU seconds that a job here since the beginning would have received
	at      float64 // when that was so
	rate    float64 // its growth in a second
	next    float64 // when the first job ends
	first   int     // which, an index of jobs
	jobs    []int
	load    policy.Load // as it knows itself
	told    policy.Load // as others know it: of the last full second
	news    bool        // load was changed since
	changed float64     // when jobs came or went last

	rules   policy.Balancer
	gate    policy.Gate
	sending bool // a job is migrating from here
}

// job is a job while a scenario runs.
type job struct {
	end   float64 // what got of its machine must reach
	left  float64 // CPU seconds that it still needs, while it is on no machine
	slow  float64 // how much longer talking makes it take
	on    int     // its machine; -1: it has not come yet, is on its way, or has ended
	ended bool
	since float64 // when it came to its machine
	moves uint64
}

// travel is a job on its way.
type travel struct {
	at      float64 // when it is there
	job, to int
	memory  uint64     // what it is expected to need
	move    *migration // nil: the job is new
}

// sent is a new job that its home has sent to another machine and knows of before it
// is told.
type sent struct {
	from, to int
	memory   uint64 // what it is expected to need
}

type world struct {
	sc    *Scenario
	watch func(Event)
	seed  uint64
	now   float64
	best  float64 // speed of the fastest CPU
	m     []machine
	j     []job
	way   []travel
	sent  []sent // since the last full second
	known []int
	in    policy.Inputs
	jobs  []policy.Running
	talk  []policy.Exchange
	limit policy.Limit
	seen  float64 // when limit was last told
	moves int
}

func newWorld(sc *Scenario, p policy.Policy, seed uint64, watch func(Event)) *world {
	w := &world{sc: sc, watch: watch, seed: seed, m: make([]machine, len(sc.Machines)), j: make([]job, len(sc.Jobs))}
	w.in = policy.Inputs{Policy: p, Nodes: len(sc.Machines)}
	for _, m := range sc.Machines {
		w.best = max(w.best, m.Speed)
	}
	for i, m := range sc.Machines {
		w.m[i].next, w.m[i].speed = math.Inf(1), m.Speed
		w.m[i].load = policy.Load{Node: ids.Node(i + 1), CPUs: float64(m.CPUs), Speed: m.Speed / w.best, MemTotal: m.Memory, NetMax: sc.Network}
		w.m[i].told = w.m[i].load
	}
	for i := range w.j {
		w.j[i].on = -1
	}
	return w
}

// Run plays a scenario under a policy, until ctx ends: what it returns then says
// nothing. watch, unless nil, is told what happens.
func Run(ctx context.Context, sc *Scenario, p policy.Policy, seed uint64, watch func(Event)) Result {
	w := newWorld(sc, p, seed, watch)
	second := math.Inf(1)
	if p.Moves() || sc.Known > 0 {
		second = 1
	}
	sum, ended := 0.0, 0
	for arrived := 0; ended < len(sc.Jobs) && ctx.Err() == nil; {
		if arrived == ended { // nobody is there: the seconds until the next one comes tell nothing
			second = max(second, math.Ceil(sc.Jobs[arrived].At)-1)
		}
		next, what, which := second, 0, 0
		if arrived < len(sc.Jobs) && sc.Jobs[arrived].At <= next {
			next, what = sc.Jobs[arrived].At, 1
		}
		for i := range w.m {
			if w.m[i].next < next {
				next, what, which = w.m[i].next, 2, i
			}
		}
		for i := range w.way {
			if w.way[i].at < next {
				next, what, which = w.way[i].at, 3, i
			}
		}
		w.now = next
		switch what {
		case 0:
			w.balance()
			second++
		case 1:
			w.place(arrived)
			arrived++
		case 2:
			m := &w.m[which]
			k := m.jobs[m.first]
			w.take(which, m.first, Ended)
			m.load.Ended.Add(sc.Jobs[k].CPU, 1)
			sum += sc.slowdown(&sc.Jobs[k], w.now-sc.Jobs[k].At, w.best)
			ended++
		case 3:
			t := w.way[which]
			w.way = slices.Delete(w.way, which, which+1)
			m := &w.m[t.to]
			m.load.PendingJobs--
			m.load.PendingMemory -= t.memory
			w.put(t.job, t.to)
			if t.move != nil {
				w.arrived(t.move, t.to)
			}
		}
	}
	return Result{Slowdown: sum / float64(len(sc.Jobs)), Moves: w.moves}
}

func (w *world) tell(what string, job, machine int, in *policy.Inputs) {
	if w.watch != nil {
		w.watch(Event{At: w.now, What: what, Job: job, Machine: machine, Inputs: in})
	}
}

// settle brings a machine's account up to now.
func (w *world) settle(m *machine) {
	m.got += m.rate * (w.now - m.at)
	m.at = w.now
}

// reckon finds rate and next end after a machine's jobs have changed.
func (w *world) reckon(m *machine) {
	m.load.Runnable = float64(len(m.jobs))
	m.changed, m.news = w.now, true
	if m.load.MemStall = 0; m.load.MemUsed > m.load.MemTotal {
		m.load.MemStall = 1 - 1.0/thrash
	}
	if len(m.jobs) == 0 {
		m.rate, m.next = 0, math.Inf(1)
		return
	}
	n := float64(len(m.jobs))
	m.rate = m.speed * min(m.load.CPUs, n) / n
	if m.load.MemUsed > m.load.MemTotal {
		m.rate /= thrash
	}
	m.first = 0
	for k, j := range m.jobs {
		if w.j[j].end < w.j[m.jobs[m.first]].end {
			m.first = k
		}
	}
	m.next = w.now + max(0, w.j[m.jobs[m.first]].end-m.got)/m.rate
}

// put lets a job compute on machine i.
func (w *world) put(k, i int) {
	m, j := &w.m[i], &w.j[k]
	w.settle(m)
	j.on, j.since = i, w.now
	j.slow = w.slowness(k)
	j.end = m.got + j.left*j.slow
	m.jobs = append(m.jobs, k)
	m.load.MemUsed += w.sc.Jobs[k].Memory
	w.reckon(m)
	w.tell(Started, k, i, nil)
	w.peer(k)
}

// take takes the n-th job of machine i away.
func (w *world) take(i, n int, why string) {
	m := &w.m[i]
	w.settle(m)
	k := m.jobs[n]
	j := &w.j[k]
	j.left, j.on = max(0, j.end-m.got)/j.slow, -1
	m.jobs = slices.Delete(m.jobs, n, n+1)
	m.load.MemUsed -= w.sc.Jobs[k].Memory
	w.reckon(m)
	w.tell(why, k, i, nil)
	if why == Ended {
		j.ended = true
	}
	w.peer(k)
}

// slowness is how much longer job k takes where it is, for talking.
func (w *world) slowness(k int) float64 {
	jb := &w.sc.Jobs[k]
	if p := &w.j[jb.Peer]; jb.Peer == k || p.ended || p.on == w.j[k].on {
		return 1
	}
	return 1 + float64(jb.Talk)/float64(w.sc.Network)
}

// peer reckons anew with whom k talks, after k has come or gone.
func (w *world) peer(k int) {
	p := w.sc.Jobs[k].Peer
	if p == k || w.j[p].on < 0 {
		return
	}
	j, m := &w.j[p], &w.m[w.j[p].on]
	if slow := w.slowness(p); slow != j.slow {
		w.settle(m)
		j.end = m.got + (j.end-m.got)/j.slow*slow
		j.slow = slow
		w.reckon(m)
	}
}

// age is the CPU seconds that job k has used on machine m.
func (w *world) age(m *machine, k int) float64 {
	j := &w.j[k]
	return max(0, w.sc.Jobs[k].CPU-max(0, j.end-m.got-m.rate*(w.now-m.at))/j.slow)
}

// look counts the ages of a machine's jobs and returns its load.
func (w *world) look(m *machine) *policy.Load {
	m.load.Ages = policy.Ages{}
	for _, k := range m.jobs {
		m.load.Ages.Add(w.age(m, k), 1)
	}
	return &m.load
}

// place sends a new job somewhere.
func (w *world) place(k int) {
	jb := &w.sc.Jobs[k]
	in := &w.in
	in.At, in.Home, in.Turn = 0, ids.Node(jb.Home+1), uint64(k)
	in.Seed = w.draw(uint64(k), 0)
	w.j[k].left = jb.CPU
	w.talk = w.talk[:0]
	in.Demand = w.demand(k)
	if jb.Data > 0 {
		in.Demand.Data = []policy.Bytes{{Node: ids.Node(jb.DataAt + 1), Bytes: jb.Data}}
	}
	switch {
	case w.sc.Known > 0 && in.Policy.ByLoad(), in.Policy == policy.Unum:
		w.know(jb.Home, uint64(k))
		w.view(jb.Home)
	default:
		in.Loads = in.Loads[:0]
		for i := range w.m {
			in.Loads = append(in.Loads, w.m[i].load)
		}
	}
	w.observe()
	to := int(policy.Choose(in)) - 1
	w.tell(Sent, k, to, in)
	w.sent = append(w.sent, sent{jb.Home, to, in.Demand.Memory})
	fetch := uint64(0)
	if to != jb.DataAt {
		fetch = jb.Data
	}
	w.send(travel{job: k, to: to, memory: in.Demand.Memory}, float64(fetch)/float64(w.sc.Network))
}

// observe lets the limit follow the largest load per CPU.
func (w *world) observe() {
	most := 0.0
	for i := range w.m {
		most = max(most, w.m[i].load.Runnable/w.m[i].load.CPUs)
	}
	w.limit.Observe(most, time.Duration((w.now-w.seen)*float64(time.Second)))
	w.seen = w.now
	w.in.Limit = w.limit.Value()
}

// demand is what may be known of a new job.
func (w *world) demand(k int) policy.Demand {
	jb := &w.sc.Jobs[k]
	d := policy.Demand{CPUs: 1, Memory: jb.Memory, Talk: w.talkOf(k)}
	if w.sc.Unknown {
		d.Memory = jb.Stated
	}
	return d
}

// talkOf returns what job k exchanges with a running peer. The result is valid until w.talk is emptied.
func (w *world) talkOf(k int) []policy.Exchange {
	jb := &w.sc.Jobs[k]
	p := &w.j[jb.Peer]
	if jb.Peer == k || p.on < 0 {
		return nil
	}
	w.talk = append(w.talk, policy.Exchange{Node: ids.Node(p.on + 1), Bytes: jb.Talk})
	return w.talk[len(w.talk)-1:]
}

// send lets a job begin on its machine after so many seconds.
func (w *world) send(t travel, after float64) {
	if after == 0 {
		w.put(t.job, t.to)
		return
	}
	t.at = w.now + after
	w.way = append(w.way, t)
	m := &w.m[t.to]
	m.load.PendingJobs++
	m.load.PendingMemory += t.memory
	m.news = true
}

// draw is a number that depends on the scenario, the second and what is asked.
func (w *world) draw(a, b uint64) uint64 {
	x := w.seed
	for _, y := range []uint64{math.Float64bits(w.now), a, b} {
		x = (x ^ y) + 0x9e3779b97f4a7c15
		x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
		x = (x ^ x>>27) * 0x94d049bb133111eb
		x ^= x >> 31
	}
	return x
}

// know lets known be the machines that machine i knows: itself and all others, or Scenario.Known of them, which are
// drawn for each question.
func (w *world) know(i int, question uint64) {
	w.known = append(w.known[:0], i)
	if others := len(w.m) - 1; others > 0 {
		first := int(w.draw(uint64(i), question) % uint64(others))
		for k := range min(cmp.Or(w.sc.Known, others), others) {
			w.known = append(w.known, (i+1+(first+k)%others)%len(w.m))
		}
	}
}

// view lets in.Loads be what machine i knows of known[1:], and its own load.
func (w *world) view(i int) {
	w.in.Loads = append(w.in.Loads[:0], *w.look(&w.m[i]))
	for _, o := range w.known[1:] {
		w.in.Loads = append(w.in.Loads, w.m[o].told)
		l := &w.in.Loads[len(w.in.Loads)-1]
		for _, s := range w.sent {
			if s.from == i && s.to == o {
				l.PendingJobs++
				l.PendingMemory += s.memory
			}
		}
	}
}
