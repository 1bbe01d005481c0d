package outage

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/queue"
)

const (
	// reviewEvery is the pause between two reviews while jobs wait for a node. It grows to idleReview while all of
	// them are overdue, which lasts until another node can take one.
	reviewEvery = 500 * time.Millisecond
	// idleReview is that pause while an unresponsive node has no jobs. A job's report may arrive late.
	idleReview = 5 * time.Second
	// verdictLimit bounds the search for a job's next node and the report of its loss. A later report might meet a
	// node that has returned.
	verdictLimit = 3 * time.Second
	// verdictWorkers is how many jobs are given up at a time.
	verdictWorkers = 32
)

// Judge gives up the jobs of unresponsive and former members, while this node leads the cluster state.
type Judge struct {
	Log      *slog.Logger
	Clock    clock.Clock
	State    *stateclient.Client
	Watcher  *Watcher
	Registry proto.Registry
	Home     *home.Home
	// Known returns all members, including former ones.
	Known func() map[ids.Node]state.Member
	Alive func(ids.Node) bool
	// Fence is agent.ManagerConfig.Fence. It fails while the node still has a session.
	Fence func(context.Context, ids.Node, ids.Job, ids.Incarnation) bool
	// Queue returns the scheduler's inputs.
	Queue func() (*queue.Inputs, error)
}

// Run works until ctx ends.
func (jd *Judge) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { jd.Watcher.Run(ctx) })
	jd.State.Loops().Run(ctx, leader.Loop{Name: "lost jobs", Begin: func(*sync.WaitGroup) leader.Round { return (&term{Judge: jd}).round }})
	return nil
}

// term is the memory of one period of leadership.
type term struct {
	*Judge
	absent []ids.Node // at the last review
	former int        // how many former members are known to have no jobs
	next   time.Time
	index  index
}

// round reviews the jobs if one may be due.
func (t *term) round(ctx context.Context) (leader.Pace, error) {
	pace, former := leader.Pace{Wait: watchEvery}, 0
	for _, m := range t.Known() {
		if !m.State.Belongs() {
			former++
		}
	}
	suspects := t.Watcher.Suspects()
	absent := slices.DeleteFunc(slices.Sorted(maps.Keys(suspects)), func(n ids.Node) bool { return suspects[n].For < leastWait })
	same := slices.Equal(absent, t.absent)
	if t.absent = absent; len(absent) == 0 && former == t.former || same && time.Now().Before(t.next) {
		return pace, nil
	}
	pause, err := t.review(ctx, suspects)
	if t.next = time.Now().Add(pause); err == nil {
		t.former = former
	}
	return pace, err
}

// stranded is an unfinished job with an unresponsive or former node.
type stranded struct {
	*entry
	node   ids.Node // the one that has been unresponsive longest; a gang has several
	status Status
	former bool // node is no longer a member
}

// review gives up the jobs that are due, and returns when the next may be.
func (t *term) review(ctx context.Context, suspects map[ids.Node]Status) (pause time.Duration, err error) {
	jobs, err := t.find(suspects)
	if err != nil {
		return reviewEvery, err
	}
	pause = idleReview
	cluster, avoid := t.Watcher.cluster.Patience(), slices.Collect(maps.Keys(suspects))
	spare := sync.OnceValues(func() (*queue.Spare, error) {
		in, err := t.Queue()
		if err != nil {
			return nil, err
		}
		return queue.NewSpare(in, avoid), nil
	})
	var g errgroup.Group
	g.SetLimit(verdictWorkers)
	for _, j := range jobs {
		left := wait(&j.Job, j.kind, j.status, cluster, t.Clock.Wall()) - j.status.For
		if pause = min(pause, max(reviewEvery, -left/100)); left > 0 && !j.former {
			pause = min(pause, left)
			continue
		}
		patience := j.Spec.Patience.Or(cluster)
		needsNode := j.kind >= restartable && patience > 0 && !j.former
		if needsNode && j.queued {
			// After the patience the task queues for a busy node, or it might never get one.
			if s, err := spare(); err != nil {
				g.Go(func() error { return err })
				continue
			} else if !s.Take(j.ID, j.status.For >= patience) {
				continue
			}
		}
		g.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, verdictLimit)
			defer cancel()
			if needsNode && !j.queued && !t.Home.Replaceable(ctx, j.Job, avoid) {
				return nil
			}
			return t.giveUp(ctx, j, patience)
		})
	}
	return pause, g.Wait()
}

// find returns the stranded jobs, with services first.
func (t *term) find(suspects map[ids.Node]Status) (found []*stranded, err error) {
	members := t.Known()
	if err := t.State.Snapshot(func(v state.View) error { return t.index.update(v, missing(suspects, members)) }); err != nil {
		return nil, err
	}
	for _, e := range t.index.jobs {
		if j := t.assess(e, suspects, members); j != nil {
			found = append(found, j)
		}
	}
	slices.SortFunc(found, func(a, b *stranded) int { return cmp.Or(cmp.Compare(b.kind, a.kind), cmp.Compare(a.ID, b.ID)) })
	return found, nil
}

// missing returns the unresponsive and the former members.
func missing(suspects map[ids.Node]Status, members map[ids.Node]state.Member) map[ids.Node]bool {
	nodes := map[ids.Node]bool{}
	for n, m := range members {
		if !m.State.Belongs() || suspects[n].For > 0 {
			nodes[n] = true
		}
	}
	return nodes
}

// assess returns nil unless the job is stranded.
func (jd *Judge) assess(e *entry, suspects map[ids.Node]Status, members map[ids.Node]state.Member) *stranded {
	j := &stranded{entry: e}
	for _, n := range e.nodes {
		if m, known := members[n]; known && !m.State.Belongs() {
			j.node, j.former = n, true
			break
		} else if suspects[n].For > j.status.For {
			j.node, j.status = n, suspects[n]
		}
	}
	if j.node == 0 || !j.Spec.Restart && !j.former && jd.Alive(j.node) { // such a job needs no session
		return nil
	}
	return j
}

func (jd *Judge) giveUp(ctx context.Context, j *stranded, patience time.Duration) error {
	r := j.Job
	r.State, r.End, r.Offer, r.Spec.Again = jobstate.Lost, jd.Clock.Wall().UnixNano(), nil, nil
	switch r.Text = fmt.Sprintf("node %v died", j.node); {
	case !j.former && jd.Watcher.Suspects()[j.node].For < j.status.For: // it has just returned
		return nil
	case j.node != r.Node:
		r.Text = fmt.Sprintf("node %v of its gang is down", j.node)
	case j.former:
		r.Text += " or was removed"
	case patience > 0:
		r.Text += fmt.Sprintf(" or was unreachable for %v", j.status.For.Round(time.Second))
	}
	if !jd.fence(ctx, j) {
		return nil
	}
	err := jd.Registry.Commit(ctx, r)
	if err == nil {
		jd.Log.Info("job given up", "job", uint64(r.ID), "reason", r.Text)
	}
	return err
}

// fence keeps a frozen job's blocked file operations from ever completing. That cannot be left to its successor,
// because it may never have one. A service fences its own replicas, and a former member cannot return.
func (jd *Judge) fence(ctx context.Context, j *stranded) bool {
	if !j.Spec.Restart || j.State != jobstate.Running || j.kind >= replica || j.former || jd.Watcher.Suspects()[j.Node].For == 0 {
		return true
	}
	return jd.Fence(ctx, j.Node, j.ID, j.Incarnation)
}

// Lapsed implements home.Outages.
func (jd *Judge) Lapsed(n ids.Node) bool { return jd.Watcher.Suspects()[n].For >= jobWait }

// Explain implements home.Outages.
func (jd *Judge) Explain(id ids.Job) string {
	v := jd.State.View()
	r, _ := v.Job(id) // without a record there is nothing to say
	suspects, members := jd.Watcher.Suspects(), jd.Known()
	e, err := readEntry(v, r, missing(suspects, members))
	if e == nil || err != nil {
		return ""
	}
	j := jd.assess(e, suspects, members)
	if j == nil || j.former {
		return ""
	}
	limit := wait(&j.Job, j.kind, j.status, jd.Watcher.cluster.Patience(), jd.Clock.Wall())
	text := fmt.Sprintf("node %v has been unresponsive for %v; unless it returns, ", j.node, j.status.For.Round(time.Second))
	switch left := (limit - j.status.For).Round(time.Second); {
	case j.kind < restartable:
		return text + fmt.Sprintf("the job is given up in %v", max(left, 0))
	case left > 0:
		return text + fmt.Sprintf("the job restarts in %v if another node can take it", left)
	}
	return text + "the job restarts as soon as another node can take it"
}
