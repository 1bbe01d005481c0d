package queue

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	sec   = int64(time.Second)
	hour  = int64(time.Hour)
	gib   = int64(1 << 30)
	epoch = 500_000 * hour

	alice, bob, carol = 1, 2, 3
)

// cluster models the state machine and the nodes. It checks every decision that it applies.
type cluster struct {
	t testing.TB
	Inputs
	next    ids.Job
	work    map[ids.Job]int64 // by submission: how long each task runs
	gone    map[ids.Job]int64 // when an eviction or a migration will be complete
	frozen  map[ids.Job]bool  // it was suspended when its eviction began, so others have its CPUs
	started map[ids.Job]int64 // first starts
	ended   map[ids.Job]int64
	orders  map[qs.Want]int
	wake    int64
	stuck   bool // migrations fail
}

func size(cpus int, memory int64, gpus uint32) qs.Amount {
	a := qs.Amount{CPUs: qs.CPUs(cpus) * qs.CPU, Memory: memory}
	if gpus > 0 {
		a.Resources = []qs.Resource{{Name: qs.GPU, Count: gpus}}
	}
	return a
}

func newCluster(t testing.TB, nodes ...qs.Amount) *cluster {
	c := &cluster{t: t, next: 1, work: map[ids.Job]int64{}, gone: map[ids.Job]int64{}, started: map[ids.Job]int64{},
		ended: map[ids.Job]int64{}, orders: map[qs.Want]int{}, frozen: map[ids.Job]bool{}}
	c.Inputs = Inputs{Now: epoch, Starts: c.started, Nodes: map[ids.Node]Node{}, Ends: map[ids.Job]End{}, Users: map[uint32]string{alice: "alice", bob: "bob"}}
	for i, a := range nodes {
		id := ids.Node(i + 1)
		c.Queue.Capacities = append(c.Queue.Capacities, qs.Capacity{Node: id, Amount: a, Processor: "amd64"})
		c.Nodes[id] = Node{Load: policy.Load{Node: id, CPUs: float64(a.CPUs / qs.CPU), MemTotal: uint64(a.Memory)}}
	}
	return c
}

// equal returns a cluster of n nodes with some CPUs and 8 GiB each.
func equal(t testing.TB, n, cpus int) *cluster {
	return newCluster(t, slices.Repeat([]qs.Amount{size(cpus, 8*gib, 0)}, n)...)
}

func (c *cluster) change(id ids.Node, f func(*Node)) {
	n := c.Nodes[id]
	f(&n)
	c.Nodes[id] = n
}

func (c *cluster) status(id ids.Node, s Status) { c.change(id, func(n *Node) { n.Status = s }) }

// used gives a user a history of CPU seconds.
func (c *cluster) used(uid uint32, seconds uint64) {
	c.Usage = append(c.Usage, qs.Usage{Hour: c.Now - c.Now%hour, UID: uid, CPU: seconds * 1000})
}

type option func(*qs.Submission)

func cpus(n int) option     { return func(s *qs.Submission) { s.Request.Each.CPUs = qs.CPUs(n) * qs.CPU } }
func memory(n int64) option { return func(s *qs.Submission) { s.Request.Each.Memory = n } }
func gpus(n uint32) option {
	return func(s *qs.Submission) { s.Request.Each.Resources = size(0, 0, n).Resources }
}
func gang(n uint32) option         { return func(s *qs.Submission) { s.Request.Nodes = n } }
func limit(d int64) option         { return func(s *qs.Submission) { s.Request.Time = d } }
func deadline(at int64) option     { return func(s *qs.Submission) { s.Request.Deadline = at } }
func priority(p int32) option      { return func(s *qs.Submission) { s.Request.Priority = p } }
func on(n ...ids.Node) option      { return func(s *qs.Submission) { s.Request.On = n } }
func exclusive(s *qs.Submission)   { s.Request.Exclusive = true }
func checkpoints(s *qs.Submission) { s.Request.Checkpoints = true }
func preemptible(s *qs.Submission) { s.Request.Preemptible = true }
func held(s *qs.Submission)        { s.Held = true }

func array(n, atOnce uint32) option {
	return func(s *qs.Submission) { s.Array, s.Limit = qs.Ranges{{First: 1, Last: n, Step: 1}}, atOnce }
}

func depends(job ids.Job, when qs.Condition) option {
	return func(s *qs.Submission) { s.Request.After = append(s.Request.After, qs.Dependency{Job: job, When: when}) }
}

// try submits a job whose tasks each run for some time.
func (c *cluster) try(uid uint32, work int64, options ...option) (ids.Job, error) {
	s := qs.Submission{UID: uid, Submitted: c.Now, Request: qs.Request{Each: size(1, 0, 0), Nodes: 1, Processor: "amd64"}}
	for _, o := range options {
		o(&s)
	}
	var err error
	if s.Promise, err = Admit(&c.Inputs, &s); err != nil {
		return 0, err
	}
	s.ID, s.Pending = c.next, qs.Ranges{{Last: s.Tasks() - 1, Step: 1}}
	c.next, c.work[s.ID] = s.JobOf(s.Tasks()-1)+1, work
	c.Queue.Submissions = append(c.Queue.Submissions, s)
	return s.ID, nil
}

func (c *cluster) submit(uid uint32, work int64, options ...option) ids.Job {
	c.t.Helper()
	id, err := c.try(uid, work, options...)
	if err != nil {
		c.t.Fatal(err)
	}
	return id
}

func (c *cluster) task(job ids.Job) *qs.Active {
	if i := slices.IndexFunc(c.Queue.Tasks, func(a qs.Active) bool { return a.Job == job }); i >= 0 {
		return &c.Queue.Tasks[i]
	}
	return nil
}

func (c *cluster) owner(job ids.Job) *qs.Submission {
	return &c.Queue.Submissions[slices.IndexFunc(c.Queue.Submissions, func(s qs.Submission) bool {
		_, ok := s.TaskOf(job)
		return ok || s.ID == job
	})]
}

// charge stops a task's clock.
func (c *cluster) charge(a *qs.Active) {
	if a.Want != qs.Suspend && len(a.Nodes) > 0 {
		a.Ran += c.Now - a.Changed
		u := qs.Usage{Hour: c.Now - c.Now%hour, UID: c.owner(a.Job).UID}
		i := slices.IndexFunc(c.Usage, func(v qs.Usage) bool { return v.Hour == u.Hour && v.UID == u.UID })
		if i < 0 {
			i, c.Usage = len(c.Usage), append(c.Usage, u)
		}
		c.Usage[i].CPU += uint64((c.Now - a.Changed) / 1e6 * int64(a.Each.CPUs) * int64(len(a.Nodes)) / 1000)
	}
	a.Changed = c.Now
}

func (c *cluster) requeue(job ids.Job, why string) {
	a := c.task(job)
	c.charge(a)
	a.Move = nil
	a.Record.State, a.Record.Past, a.Record.Before = jobstate.Waiting, why, a.Nodes[:1]
	a.Nodes, a.Each, a.GPUs, a.Want, a.Why, a.Earlier, a.Ran = nil, qs.Amount{}, nil, qs.Run, "", a.Earlier+a.Ran, 0
	delete(c.gone, job)
	delete(c.frozen, job)
}

func (c *cluster) finish(job ids.Job, end End) {
	c.charge(c.task(job))
	s := c.owner(job)
	s.Active--
	if end == Succeeded {
		s.Completed++
	}
	c.ended[job], c.Ends[job] = c.Now, end
	delete(c.gone, job)
	c.Queue.Tasks = slices.DeleteFunc(c.Queue.Tasks, func(a qs.Active) bool { return a.Job == job })
	c.retire(s)
}

func (c *cluster) retire(s *qs.Submission) {
	if id := s.ID; s.Finished() {
		if c.ended[id], c.Ends[id] = c.Now, Unsuccessful; s.Succeeded() {
			c.Ends[id] = Succeeded
		}
		c.Queue.Submissions = slices.DeleteFunc(c.Queue.Submissions, func(s qs.Submission) bool { return s.ID == id })
	}
}

// apply carries out a decision, and returns it in words.
func (c *cluster) apply(d qs.Decision) (words []string) {
	c.t.Helper()
	for _, o := range d.Orders {
		a := c.task(o.Job)
		if o.Want == a.Want || a.Want > qs.Suspend || (firm(c.owner(o.Job)) || len(a.Nodes) > 1) && o.Why != ownerIsBack && a.Want != qs.Suspend || o.Want != qs.Run && a.Record.State != jobstate.Running {
			c.t.Fatalf("order %+v for %+v", o, a.Task)
		}
		if o.Want == qs.Move {
			if a.Move = (&qs.Transfer{To: o.Move.To, Suspended: a.Want == qs.Suspend}); c.Nodes[o.Move.To].Status != Up || len(a.Nodes) > 1 {
				c.t.Fatalf("order %+v for %+v", o, a.Task)
			}
		}
		if o.Want == qs.Evict || o.Want == qs.Move {
			c.gone[o.Job], c.frozen[o.Job] = c.Now+3*sec, a.Want == qs.Suspend
		}
		if o.Want == qs.Suspend || a.Want == qs.Suspend {
			c.charge(a)
		}
		a.Want, a.Why = o.Want, o.Why
		c.orders[o.Want]++
		words = append(words, fmt.Sprintf("%s %d", []string{"resume", "suspend", "evict", "move"}[o.Want], o.Job))
		if o.Move != nil {
			words[len(words)-1] += " to " + o.Move.To.String()
		}
	}
	for _, start := range d.Starts {
		c.place(start)
		words = append(words, fmt.Sprintf("start %d on %s", start.Job, nodeList(start.Nodes)))
	}
	for _, f := range d.Failures {
		if s := c.owner(f.Job); c.task(f.Job) != nil {
			c.finish(f.Job, Unsuccessful)
		} else if len(f.Tasks) > 0 {
			s.Drop(f.Tasks, f.Why)
		} else {
			s.Pending = nil
			c.retire(s)
		}
		words = append(words, fmt.Sprintf("fail %d: %s", f.Job, f.Why))
	}
	c.checkRoom()
	c.checkQuotas()
	for _, l := range Licensed(&c.Queue) {
		if l.Count > count(amount{Resources: c.Settings.Licenses}, l.Name) {
			c.t.Fatalf("the tasks hold %+v of %+v", l, c.Settings.Licenses)
		}
	}
	return words
}

func (c *cluster) place(start qs.Start) {
	c.t.Helper()
	s := c.owner(start.Job)
	if c.task(start.Job) == nil {
		if s.Limit > 0 && s.Active >= s.Limit || !new(qs.Active).Place(s, &start, c.Now) {
			c.t.Fatalf("job %d starts out of turn: %+v", start.Job, s)
		}
		c.started[start.Job] = c.Now
		c.Queue.Tasks = append(c.Queue.Tasks, qs.Active{Task: qs.Task{Job: start.Job, Submission: s.ID, Start: c.Now}})
		slices.SortFunc(c.Queue.Tasks, func(a, b qs.Active) int { return int(a.Job) - int(b.Job) })
	}
	a := c.task(start.Job)
	layout, allowed := s.Request.Layout(len(start.Nodes))
	if p := c.Settings.Partition(start.Partition); p != nil && (p.Down || slices.ContainsFunc(start.Nodes, func(n ids.Node) bool { return !p.Has(n) })) {
		c.t.Fatalf("start %+v in %+v", start, p)
	}
	if len(start.Shares) > 0 {
		split, count := s.Request.Split, uint32(0)
		allowed, layout.Each = len(start.Shares) == len(start.Nodes), amount{}
		for _, h := range start.Shares {
			count += h.Count
			allowed = allowed && h.CPUs == split.CPUs*qs.CPUs(h.Count) && h.Memory >= split.Memory*int64(h.Count)
		}
		allowed = allowed && count == split.Count
	}
	if len(a.Nodes) > 0 || s.Held || !allowed || !fits(layout.Each, amount{}, start.Each) ||
		slices.ContainsFunc(start.Nodes, func(n ids.Node) bool { return c.Nodes[n].Status != Up }) {
		c.t.Fatalf("start %+v for %+v", start, s)
	}
	for _, d := range s.Request.After {
		if c.Ends[d.Job] == Unfinished && d.When < qs.AfterStart && !s.Request.AnyOf {
			c.t.Fatalf("job %d starts before job %d has ended", start.Job, d.Job)
		}
	}
	a.Nodes, a.Each, a.GPUs, a.Changed, a.Record.State = start.Nodes, start.Each, start.GPUs, c.Now, jobstate.Running
	a.Starts, a.Partition, a.Shares = a.Starts+1, start.Partition, start.Shares
}

// checkRoom adds up the allocations by itself, so that it does not share a mistake with the scheduler.
func (c *cluster) checkRoom() {
	c.t.Helper()
	for _, n := range c.Queue.Capacities {
		var used qs.Amount
		var units []uint32
		for _, a := range c.Queue.Tasks {
			if a.Move != nil && a.Move.To == n.Node {
				used.CPUs, used.Memory = used.CPUs+a.Each.CPUs, used.Memory+a.Each.Memory
			}
			if i := slices.Index(a.Nodes, n.Node); i >= 0 {
				if len(a.Shares) > 0 {
					a.Each = qs.Amount{CPUs: a.Shares[i].CPUs, Memory: a.Shares[i].Memory}
				}
				if used.Memory += a.Each.Memory; a.Want != qs.Suspend && !c.frozen[a.Job] {
					used.CPUs += a.Each.CPUs
				}
				if k := count(a.Each, qs.GPU); k > 0 {
					units = append(units, a.GPUs[i][:k]...)
				}
			}
		}
		slices.Sort(units)
		if used.CPUs > n.Amount.CPUs || used.Memory > n.Amount.Memory ||
			len(units) > 0 && (units[len(units)-1] >= count(n.Amount, qs.GPU) || len(slices.Compact(slices.Clone(units))) < len(units)) {
			c.t.Fatalf("%v is overcommitted: %+v and GPUs %v of %+v", n.Node, used, units, n.Amount)
		}
	}
}

func (c *cluster) checkQuotas() {
	c.t.Helper()
	for uid, q := range c.Quotas {
		held := q.Unqueued
		for _, a := range c.Queue.Tasks {
			if c.owner(a.Job).UID != uid || len(a.Nodes) == 0 {
				continue
			}
			held.Jobs++
			if held.Amount.Memory += a.Each.Memory * int64(len(a.Nodes)); a.Want != qs.Suspend && (!c.frozen[a.Job] || a.Move != nil) {
				held.Amount.CPUs += a.Each.CPUs * qs.CPUs(len(a.Nodes))
			}
		}
		if l := q.Limit; l.Jobs > 0 && held.Jobs > l.Jobs || l.Amount.CPUs > 0 && held.Amount.CPUs > l.Amount.CPUs || l.Amount.Memory > 0 && held.Amount.Memory > l.Amount.Memory {
			c.t.Fatalf("user %d holds %+v under the limit %+v", uid, held, l)
		}
	}
}

// settle runs rounds until nothing is left to do, and returns the decisions in words.
func (c *cluster) settle() string {
	c.t.Helper()
	var all []string
	for range 50 {
		plan := Schedule(&c.Inputs)
		words := c.apply(plan.Decision)
		if c.wake = plan.Wake; len(words) == 0 {
			return strings.Join(all, "; ")
		}
		all = append(all, words...)
	}
	c.t.Fatalf("the rounds do not end: %v", all)
	return ""
}

func (c *cluster) expect(want string) {
	c.t.Helper()
	if got := c.settle(); got != want {
		c.t.Fatalf("after %v:\n got %q\nwant %q", time.Duration(c.Now-epoch), got, want)
	}
}

func (c *cluster) reason(job ids.Job, code Code, text string) Reason {
	c.t.Helper()
	got := Explain(&c.Inputs)[job]
	if got.Code != code || got.Text != text {
		c.t.Fatalf("job %d:\n got %s %q\nwant %s %q", job, got.Code, got.Text, code, text)
	}
	return got
}

// end returns when a task completes. An evicted task keeps its work.
func (c *cluster) end(a *qs.Active) int64 {
	if len(a.Nodes) == 0 || a.Want == qs.Suspend {
		return forever
	}
	return after(a.Changed, max(c.work[a.Submission]-a.Ran-a.Earlier, 0))
}

// pass lets time go by. The scheduler runs only after a change or when it has asked to, so a missing Wake shows.
func (c *cluster) pass(d int64) {
	c.t.Helper()
	for until := c.Now + d; ; {
		c.settle()
		next := forever
		if c.wake != 0 {
			next = c.wake
		}
		for i := range c.Queue.Tasks {
			next = min(next, c.end(&c.Queue.Tasks[i]))
		}
		for _, at := range c.gone {
			next = min(next, at)
		}
		if next > until {
			c.Now = until
			return
		}
		c.Now = max(c.Now, next)
		for _, a := range slices.Clone(c.Queue.Tasks) {
			if at, evicted := c.gone[a.Job]; c.end(&a) <= c.Now {
				c.finish(a.Job, Succeeded)
			} else if evicted && at <= c.Now && a.Move != nil {
				c.arrive(a.Job)
			} else if evicted && at <= c.Now {
				c.requeue(a.Job, a.Why)
			}
		}
	}
}

// arrive ends a migration.
func (c *cluster) arrive(job ids.Job) {
	a := c.task(job)
	if a.Want = qs.Run; !c.stuck && c.Nodes[a.Move.To].Status != Down {
		a.Nodes = []ids.Node{a.Move.To}
	} else if a.Stuck = c.Now; a.Move.Suspended {
		c.charge(a)
		a.Want = qs.Suspend
	}
	a.Move, a.Why = nil, ""
	delete(c.gone, job)
	delete(c.frozen, job)
}

// kill declares a node dead, which loses the tasks whose programs run there.
func (c *cluster) kill(id ids.Node) {
	c.status(id, Down)
	for _, a := range c.Queue.Tasks {
		if len(a.Nodes) > 0 && a.Nodes[0] == id {
			c.requeue(a.Job, "its node died")
		}
	}
}
