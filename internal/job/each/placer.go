package each

import (
	"cmp"
	"context"
	"math"
	"runtime"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	// aheadTime is how much queued work a node gets if tasks are short: a few round trips to it.
	aheadTime = 20 * time.Millisecond
	// aheadMost bounds the tasks that a node gets beyond its capacity for that reason.
	aheadMost = 16
	// avoidFirst is how long a node is avoided after its worker was lost or did not start. It doubles each time.
	avoidFirst = time.Second
	// avoidMost bounds that time.
	avoidMost = time.Minute
	// idleLimit is how long a stall may last before it is reported. A restarted daemon is back by then.
	idleLimit = 10 * time.Second
)

// placer chooses the node for each task.
type placer struct {
	cfg     *Config
	tasksOn func(ids.Node) int  // the number of our tasks on a node
	admits  func(ids.Node) bool // the user's limit allows another task there
	allowed func(ids.Node) bool
	waiting func(ids.Node) bool

	self      ids.Node
	limit     float64
	policy    policy.Policy
	table     *load.Table
	available map[ids.Node]bool
	avoided   map[ids.Node]*penalty
	turn      uint64
	pace      time.Duration // the moving average of a task's duration
	stall     *stall        // nil: none
}

// penalty says how long a node is avoided.
type penalty struct {
	until time.Time
	next  backoff.Backoff
}

// stall is a period in which no task runs and no node can take one.
type stall struct {
	since  time.Time
	hope   time.Time // when a node was last seen that could take a task if it were idle
	warned bool
}

func newPlacer(cfg *Config, pool *pool) *placer {
	return &placer{cfg: cfg, tasksOn: pool.tasksOn, admits: pool.admits, waiting: pool.waiting, table: load.NewTable(), avoided: map[ids.Node]*penalty{}}
}

// discover fetches the first loads and resolves the names of the allowed nodes.
func (p *placer) discover(ctx context.Context, c *api.Client) error {
	r, err := c.Node.Loads(ctx, &api.LoadsRequest{})
	if err != nil {
		return err
	}
	p.update(r)
	if len(p.cfg.On)+len(p.cfg.NotOn) == 0 {
		p.allowed = func(ids.Node) bool { return true }
		return nil
	}
	on, err := c.Node.Resolve(ctx, &api.ResolveRequest{Names: p.cfg.On})
	if err != nil {
		return err
	}
	not, err := c.Node.Resolve(ctx, &api.ResolveRequest{Names: p.cfg.NotOn})
	if err != nil {
		return err
	}
	if len(on.Nodes) > 0 && !slices.ContainsFunc(on.Nodes, func(n uint64) bool { return !slices.Contains(r.Drained, n) }) {
		return errs.E(errs.Busy, "", "", "all nodes that may run the commands are drained").WithRemedy("sudo unum undrain %v", ids.Node(on.Nodes[0]))
	}
	p.allowed = func(n ids.Node) bool {
		return (len(on.Nodes) == 0 || slices.Contains(on.Nodes, uint64(n))) && !slices.Contains(not.Nodes, uint64(n))
	}
	return nil
}

// update records the nodes' loads, and returns the nodes that are available.
func (p *placer) update(r *api.LoadsResponse) map[ids.Node]bool {
	p.self, p.limit, p.policy = ids.Node(r.Node), r.Limit, policy.Policy(r.Policy)
	now := clock.Now()
	seen := map[ids.Node]bool{}
	for _, l := range load.FromAPI(r.Loads) {
		if len(p.cfg.On) == 0 && l.Runs() != runtime.GOARCH {
			continue
		}
		seen[l.Node] = true
		p.table.Put(now.Add(-l.Age), l)
	}
	for _, l := range p.table.Snapshot(now) {
		if !seen[l.Node] { // dead, leaving, drained, or for other programs
			p.table.Remove(l.Node)
		}
	}
	p.available = seen
	return seen
}

// able reports whether a node could take the commands if it were idle.
func (p *placer) able(l policy.Load) bool {
	return p.allowed(l.Node) && (l.MemTotal == 0 || l.MemTotal >= p.cfg.Demand.Memory)
}

// choose returns the node where a task costs least, 0 if none has spare capacity.
func (p *placer) choose(t *task) ids.Node {
	now := clock.Now()
	loads := p.table.Snapshot(now)
	if len(t.not) > 0 && !slices.ContainsFunc(loads, func(l policy.Load) bool { return p.able(l) && !slices.Contains(t.not, l.Node) }) {
		t.not, t.last = nil, true
	}
	home := t.last && slices.ContainsFunc(loads, func(l policy.Load) bool { return l.Node == p.self && p.able(l) })
	var not []ids.Node
	for _, l := range loads {
		if r := p.avoided[l.Node]; !p.allowed(l.Node) || r != nil && time.Now().Before(r.until) || !p.hasCapacity(l) || !p.admits(l.Node) || p.waiting(l.Node) ||
			slices.Contains(t.not, l.Node) || home && l.Node != p.self {
			not = append(not, l.Node)
		}
	}
	if len(not) == len(loads) {
		return 0
	}
	p.turn++
	return policy.Decide(policy.Inputs{Policy: p.policy, Home: p.self, Seed: uint64(now) ^ p.turn<<32, Turn: p.turn, Limit: max(p.limit, p.table.Limit()), Demand: p.cfg.Demand, Loads: loads, Exclude: not}).Chosen
}

// hasCapacity reports whether a node can take one more task.
func (p *placer) hasCapacity(l policy.Load) bool {
	if p.cfg.Jobs > 0 {
		return true
	}
	ours := p.tasksOn(l.Node)
	each := cmp.Or(p.cfg.Demand.CPUs, 1)
	others := max(0, l.Jobs()-float64(ours)*each)
	have := max(1, int(math.Round((l.CPUs-others)/each)))
	if p.pace > 0 {
		have += int(min(aheadMost, aheadTime/p.pace))
	}
	return ours < have
}

// placed adds a task to a node's load, until done is called.
func (p *placer) placed(n ids.Node) (done func()) {
	return p.table.Placed(clock.Now(), n, p.cfg.Demand)
}

// observe records how long a task took.
func (p *placer) observe(took time.Duration) {
	p.pace = max((7*cmp.Or(p.pace, took)+took)/8, 1)
}

// avoid gives a node no tasks for a while, which grows with each call until trust.
func (p *placer) avoid(n ids.Node) {
	r := p.avoided[n]
	if r == nil {
		r = &penalty{next: backoff.New(avoidFirst, avoidMost)}
		p.avoided[n] = r
	}
	r.until = time.Now().Add(r.next.Next())
}

func (p *placer) trust(n ids.Node) { delete(p.avoided, n) }

// stalled notes that no task runs and no node can take the next. If that lasts, it warns once, or fails if no
// node ever could.
func (p *placer) stalled(warn func(string)) error {
	now := time.Now()
	if p.stall == nil {
		p.stall = &stall{since: now, hope: now}
	}
	w := p.stall
	loads := slices.DeleteFunc(p.table.Snapshot(clock.Now()), func(l policy.Load) bool { return !p.allowed(l.Node) })
	if slices.ContainsFunc(loads, p.able) {
		w.hope = now
	}
	switch {
	case now.Sub(w.hope) > idleLimit && len(loads) == 0 && now.Sub(w.hope) > socket.Patience(socket.Path(), p.cfg.Patience):
		return errs.E(errs.Unavailable, "", "", "none of the nodes that may run the commands is available").WithRemedy("unum nodes")
	case now.Sub(w.hope) > idleLimit && len(loads) > 0:
		return errs.E(errs.Busy, "", "", "none of the nodes that may run the commands has enough memory").WithRemedy("unum nodes, and a smaller --mem")
	case now.Sub(w.since) > idleLimit && !w.warned:
		w.warned = true
		warn("waiting: no node can take a command now (see unum nodes)")
	}
	return nil
}

func (p *placer) unstalled() { p.stall = nil }

// loadReport is the daemon's answer to a request for the nodes' loads.
type loadReport struct {
	r    *api.LoadsResponse
	room int64 // see askRoom
	err  error
}

// watchLoads reports the nodes' loads, and the result of room unless that is nil, until ctx ends. It then closes c.
// If the daemon goes away, it asks the next one, which takes over the workers if it starts in time.
func watchLoads(ctx context.Context, c *api.Client, own patience.Choice, room func(*api.Client) (int64, error), to chan<- loadReport) {
	defer func() { c.Close() }()
	t := time.NewTicker(load.Every)
	defer t.Stop()
	for away := time.Duration(0); ctx.Err() == nil; {
		var more int64
		asked := time.Now()
		r, err := c.Node.Loads(ctx, &api.LoadsRequest{})
		if err == nil && room != nil {
			more, err = room(c)
		}
		if errs.Transient(err) && away < jobapi.GiveUpAfter(socket.Patience(socket.Path(), own)) {
			away += max(load.Every, min(time.Since(asked), jobapi.NoticeAfter)) // this process may have been stopped
			if next, derr := api.Dial(ctx, socket.Path()); derr == nil {
				c.Close()
				c = next
			}
		} else {
			away = 0
			select {
			case to <- loadReport{r, more, err}:
			case <-ctx.Done():
			}
		}
		select {
		case <-t.C:
		case <-ctx.Done():
		}
	}
}
