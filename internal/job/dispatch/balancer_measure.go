package dispatch

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/waits"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/policy"
)

// measurement is an immutable sample of what this node's jobs use.
type measurement struct {
	at          clock.Instant
	jobs        map[ids.Job]jobUse
	ages, ended policy.Ages
	busy        bool // a job computes or waits for another node
	balanced    bool // the settings let the balancer move a job
}

type jobUse struct {
	incarnation ids.Incarnation
	since       clock.Instant // it was first seen
	cpu         time.Duration
	use         float64       // CPUs, since the measurement before
	reads       []policy.Read // likewise
	waited      float64       // seconds that it has waited for other nodes while it ran here
	drawn       policy.Read   // what it read from this node's disk before it moved here
	conversation
}

// measure samples the CPU use, the reads and the communication of this node's jobs.
func (bl *Balancer) measure() {
	jobs, ended := bl.cfg.Manager.Used()
	was, u := bl.used.Load(), &measurement{at: clock.Now(), jobs: map[ids.Job]jobUse{}}
	var l policy.Load
	for _, x := range bl.cfg.Loads.Snapshot(clock.Now()) {
		if x.Node == bl.cfg.Self {
			l = x
		}
	}
	if was == nil {
		was = &measurement{at: u.at}
	}
	elapsed := u.at.Sub(was.at)
	reads, leases := bl.take(bl.cfg.Reads, elapsed), bl.take(bl.cfg.Leases, elapsed)
	nodes := sync.OnceValue(func() map[netip.Addr]ids.Node {
		nodes, _ := ipam.Locate(bl.cfg.State.View()) // without them, connections are not priced
		return nodes
	})
	settings := bl.cfg.Settings()
	var origins []ids.Node // of jobs that have come to their partners
	var all []policy.Running
	for i := range jobs {
		r := &jobs[i].Record
		j := was.jobs[r.ID]
		if j.since == 0 || j.incarnation != r.Incarnation {
			d := lastMove(r)
			j = jobUse{incarnation: r.Incarnation, since: u.at, cpu: time.Duration(r.Local.CPUBefore), drawn: drawnBy(&d)}
			if from := j.arrive(u.at, bl.cfg.Self, &d); from != 0 {
				origins = append(origins, from)
			}
		}
		cpu := time.Duration(jobs[i].CPU)
		if elapsed > 0 {
			j.use = float64(cpu-j.cpu) / float64(elapsed)
		}
		j.cpu, j.reads = cpu, reads[r.ID]
		balanced := settings.Balances() && settings.WhyNotBalance(bl.cfg.Manager.Mobility(r.ID)) == ""
		u.balanced = u.balanced || balanced
		var flows map[[2]uint32]jobnet.Flow
		if r.Local.Net.OnLAN() && !u.running(&jobs[i]).Fixed && balanced {
			flows, _ = bl.cfg.Manager.JobFlows(r.ID) // it fails while the job starts, moves or ends
		}
		j.measure(leases[r.ID], flows, nodes, elapsed)
		u.jobs[r.ID] = j
	}
	for i := range jobs {
		r, running := &jobs[i].Record, u.running(&jobs[i])
		j := u.jobs[r.ID]
		for _, from := range origins {
			j.welcome(u.at, bl.cfg.Self, from)
		}
		j.waited += running.Waiting() * elapsed.Seconds()
		u.jobs[r.ID] = j
		u.busy = u.busy || running.Waiting() > 0
		all = append(all, running)
	}
	u.ages = policy.CountAges(all, &l)
	u.busy = u.busy || u.ages != policy.Ages{}
	for _, cpu := range ended {
		u.ended.Add(cpu.Seconds(), 1)
	}
	bl.used.Store(u)
}

// take returns the rates at which jobs have waited for nodes since the last call.
func (bl *Balancer) take(c *waits.Counter, elapsed time.Duration) map[ids.Job][]policy.Read {
	all := c.Take()
	if len(all) == 0 || elapsed <= 0 {
		return nil
	}
	jobs, out := bl.cfg.Manager.PIDNamespaces(), map[ids.Job][]policy.Read{}
	for who, r := range all {
		if id, ok := jobs[who.Namespace]; ok {
			out[id] = append(out[id], policy.Read{Node: who.Node, Bytes: uint64(float64(r.Bytes) / elapsed.Seconds()), Wait: float64(r.Took) / float64(elapsed)})
		}
	}
	for _, reads := range out {
		slices.SortFunc(reads, func(a, b policy.Read) int { return cmp.Compare(a.Node, b.Node) })
	}
	return out
}

// lastMove returns the decision that moved a job to its node. A move to a node that the user named has none.
func lastMove(r *jobstate.Job) (d policy.Decision) {
	if r.Moves > 0 {
		d, _ = policy.Decode(r.Receipt)
	}
	return d
}

// drawnBy returns what a job read from its node's disk before it moved there by decision d.
func drawnBy(d *policy.Decision) policy.Read {
	for _, read := range d.Inputs.Demand.Reads {
		if read.Node == d.Chosen {
			return read
		}
	}
	return policy.Read{}
}

// running is a job as the rules see it, but for where it may not go.
func (u *measurement) running(info *proto.JobInfo) policy.Running {
	r := &info.Record
	// The queue knows which nodes the user has named for a task.
	named := r.Local.Named && !r.Local.Queued
	j := policy.Running{Job: r.ID, Memory: uint64(max(info.RSS, 0)), Moves: r.Moves, Fixed: named || r.Local.Replica.Replaced() || proto.IsWorker(r) || info.Moving != "" || info.Stopped}
	if m, ok := u.jobs[r.ID]; ok && m.incarnation == r.Incarnation {
		j.Age, j.Use, j.Here = m.cpu.Seconds(), m.use, u.at.Sub(m.since)
		j.Reads, j.Waited, j.Drawn = m.reads, m.waited, m.drawn
		j.Talk, j.Joined = m.talk, m.joined.Faded(u.at.Sub(m.joinedAt))
	}
	if proto.IsWorker(r) { // its time is that of many tasks, of which nothing more is known
		j.Age = 0
	}
	return j
}
