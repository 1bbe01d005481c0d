package power

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
	rules "github.com/unum-os/unum/internal/sched/power"
)

const (
	// drainLimit bounds the migration of a node's jobs.
	drainLimit = 10 * time.Minute
	// settleLimit is how long an emptied node waits for its files to be closed and its addresses to be handed over.
	settleLimit = 20 * time.Second
	// busyCPUs is how many CPUs the programs outside Unum may use on a node that goes to sleep.
	busyCPUs = 0.5
)

// moveReason appears in unum why.
const moveReason = "that node was emptied to save power"

// follow does what this node's record asks for.
func (s *Service) follow(ctx context.Context) {
	reason, failure := "its daemon has started again", ""
	for clock.Sleep(ctx, pollEvery) {
		if !s.Resting(s.cfg.Self) {
			continue
		}
		rs, err := s.readLatest(ctx)
		if err != nil {
			continue
		}
		switch r := rs.of(s.cfg.Self); {
		case r.Phase == rules.Draining:
			reason, failure = s.sleep(ctx, r, rs.settings.Timeout)
		case r.Phase != rules.Awake && s.rejoined(ctx):
			r.Failure = cmp.Or(failure, r.Failure)
			if err := s.enter(ctx, r, rules.Awake, reason, ""); err != nil {
				s.cfg.Log.Debug("cannot record that this node is awake yet", "err", err)
			}
		}
	}
}

// rejoined reports whether this node could run a job, and the leader would give it one.
func (s *Service) rejoined(ctx context.Context) (seen bool) {
	leader, _ := s.cfg.State.Group().Leader()
	if leader == 0 || !s.cfg.Files.Ready() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	_, err := s.cfg.RPC.Call(ctx, leader, methodSees, nil, nil, &seen)
	return err == nil && seen
}

// sleep empties and suspends this node. It returns when the node runs again, and says why it does.
func (s *Service) sleep(ctx context.Context, r record, timeout time.Duration) (reason, failure string) {
	why := s.obstacle(ctx)
	if why == "" {
		why = s.empty(ctx)
	}
	var err error
	if why == "" {
		if r.Target, err = s.target(ctx); err != nil {
			why = errs.Line(err)
		}
	}
	if why != "" {
		if err := s.enter(ctx, r, rules.Awake, why, ""); err != nil {
			s.cfg.Log.Debug("cannot end the drain", "err", err)
		}
		return why, ""
	}
	if err := s.enter(ctx, r, rules.Asleep, r.Reason, ""); err != nil {
		return errs.Line(err), ""
	}
	if _, err := s.readLatest(ctx); err != nil { // for a job or a vote that it was given just before
		return errs.Line(err), ""
	}
	if why := s.release(ctx); why != "" {
		return why, ""
	}
	if err := suspend(ctx, s.cfg.Log, s.cfg.SuspendCommand, timeout); err != nil {
		failure = "did not suspend: " + errs.Line(err)
		return "it " + failure, failure
	}
	return "it was woken", ""
}

// obstacle says why this node cannot be emptied and suspended, or returns "".
func (s *Service) obstacle(ctx context.Context) string {
	if s.cfg.SuspendCommand == "" {
		return "it has no setting suspend-command"
	}
	if _, err := s.target(ctx); err != nil {
		return "it could not be woken: " + errs.Line(err)
	}
	if why := cmp.Or(s.duty(ctx), s.booking()); why != "" {
		return why
	}
	jobs := s.cfg.Manager.Jobs()
	for i := range jobs {
		if why := s.stays(ctx, &jobs[i].Record); why != "" {
			return fmt.Sprintf("job %d stays: %s", jobs[i].Record.ID, why)
		}
	}
	tasks, err := s.tasks()
	if err != nil {
		return errs.Line(err)
	}
	if len(tasks) > 0 {
		room := s.cfg.Queue.Destinations(tasks)
		if i := slices.IndexFunc(tasks, func(job ids.Job) bool { return len(room[job]) == 0 }); i >= 0 {
			return fmt.Sprintf("the queue cannot move job %d", tasks[i])
		}
	}
	if len(jobs) == 0 {
		return s.localUse()
	}
	return ""
}

// stays says why a job is not moved to save power.
func (s *Service) stays(ctx context.Context, j *jobstate.Job) string {
	switch {
	case j.Local.Named && j.Moves == 0:
		return "it was started with --on"
	case proto.IsWorker(j):
		return "it is a worker of unum each"
	case j.Local.Replica.Replaced(): // a drain would stop it and start another
		return "it is a replica of service " + j.Local.Replica.Service
	case j.Local.Replica == nil && !j.Local.Root.Layered() && j.Local.Root.FirstNode() == 0:
		return "it would go on using this node's files after a move"
	}
	leader, _ := s.cfg.State.Group().Leader() // stands for the target, which the migration checks again
	return s.cfg.Manager.Hindrance(ctx, j.ID, leader)
}

// tasks lists the queue's tasks that have room on this node.
func (s *Service) tasks() (jobs []ids.Job, err error) {
	all, err := s.cfg.State.View().Tasks()
	for i := range all {
		if slices.Contains(all[i].Nodes, s.cfg.Self) {
			jobs = append(jobs, all[i].Job)
		}
	}
	return jobs, err
}

// booking names a job whose deadline relies on this node.
func (s *Service) booking() string {
	q, err := s.cfg.State.View().Queue()
	if err != nil {
		return errs.Line(err)
	}
	for i := range q.Submissions {
		if sub := &q.Submissions[i]; sub.Promise != nil && len(sub.Pending) > 0 && slices.Contains(sub.Promise.Nodes, s.cfg.Self) {
			return fmt.Sprintf("it is booked for the deadline of job %d", sub.ID)
		}
	}
	return ""
}

// duty says who depends on this node, apart from its jobs.
func (s *Service) duty(ctx context.Context) string {
	self := s.cfg.Cluster.Known()[s.cfg.Self]
	load, _ := s.cfg.Peers.Load(s.cfg.Self)
	n := rules.Node{Alive: true, Stores: self.Keeps(), Votes: slices.Contains(s.cfg.Voters(), s.cfg.Self), Reclaimed: load.Reclaimed}
	if why := n.Exempt(); why != "" {
		return why
	}
	if jobs := s.cfg.Home.RootUsers(ctx, s.cfg.Self); len(jobs) > 0 {
		return fmt.Sprintf("job %d uses its files", jobs[0].Record.ID)
	}
	if nodes := s.cfg.Borrowers(); len(nodes) > 0 { // such a node may not have answered
		return fmt.Sprintf("a job on %v uses its files", nodes[0])
	}
	if s.cfg.Home.Attending() {
		return "it is the home of an attached job"
	}
	return ""
}

// localUse says what other programs are doing on a node without jobs.
func (s *Service) localUse() string {
	if s.cfg.Files.InUse() || s.cfg.Remote.InUse() {
		return "its programs have shared files open"
	}
	if l, _ := s.cfg.Peers.Load(s.cfg.Self); l.Used*l.CPUs > busyCPUs {
		return "its own programs are busy"
	}
	return ""
}

// empty moves this node's jobs away and waits until it holds nothing. It returns why that failed, or "".
func (s *Service) empty(ctx context.Context) (why string) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	go func() {
		for s.cfg.Cluster.Power(s.cfg.Self).Phase == rules.Draining && clock.Sleep(ctx, pollEvery) {
		}
		cancel()
	}()
	s.cfg.Drainer.Propagate(ctx)
	tasks, err := s.tasks()
	if err != nil {
		return errs.Line(err)
	}
	for _, job := range tasks { // the queue knows where they have room
		room := s.cfg.Queue.Destinations([]ids.Job{job})[job]
		if len(room) == 0 {
			return fmt.Sprintf("the queue cannot move job %d", job)
		}
		if err := s.cfg.Queue.Move(ctx, job, room[0], nil, moveReason); err != nil && !errs.Has(err, errs.NotFound) {
			return errs.Line(err)
		}
	}
	left, err := s.cfg.Drainer.Drain(ctx, home.Drain{Node: s.cfg.Self, Reason: moveReason, Going: true,
		Say: func(line string) { s.cfg.Log.Info("moving jobs before this node sleeps", "drain", line) }})
	if err != nil {
		return errs.Line(err)
	} else if len(left) > 0 {
		return fmt.Sprintf("job %d did not move", left[0])
	}
	for began := time.Now(); ; {
		if why = s.release(ctx); why == "" || time.Since(began) > settleLimit || !clock.Sleep(ctx, pollEvery) {
			return why
		}
	}
}

// release flushes this node's writes and gives back its leases. It returns what the node still holds, or "".
func (s *Service) release(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, settleLimit)
	defer cancel()
	if why := s.duty(ctx); why != "" {
		return why
	}
	if err := cmp.Or(s.cfg.Secure(ctx, clock.Now()), s.cfg.Remote.Flush(ctx)); err != nil {
		return "it cannot flush its writes: " + errs.Line(err)
	}
	s.cfg.Files.ReleaseLeases(ctx)
	s.cfg.Remote.ReleaseLeases(ctx)
	if tasks, err := s.tasks(); len(tasks)+len(s.cfg.Manager.Jobs()) > 0 || err != nil {
		return "it has jobs"
	}
	return s.localUse()
}
