package queue

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
)

const (
	// maxPromises bounds the waiting jobs with a deadline, because every round rebuilds their calendar.
	maxPromises = 1000
	// offerTime is added to the earliest deadline that a refusal offers, so that it still holds when the user has typed it.
	offerTime = 10 * time.Second
	// shareWindow is the time over which promised and recent work must stay within a user's fair share. It exceeds the
	// mean life of usage, so a user who keeps to that share can always get a promise.
	shareWindow = 48 * time.Hour
)

// DeadlineError is the cause of a refusal by Admit if a later deadline could be promised.
type DeadlineError struct {
	Earliest int64 // Unix nanoseconds, in whole seconds
}

// Error prints the time in UTC.
func (e *DeadlineError) Error() string {
	return "the earliest deadline that can be promised is " + time.Unix(0, e.Earliest).UTC().Format("2006-01-02 15:04:05 MST")
}

func refuse(class errs.Class, format string, args ...any) *errs.Error {
	return errs.E(class, "", "", format, args...)
}

// Admit checks that a submission could ever run, and returns the promise for its deadline if it has one. The submission
// has no ID and no Pending yet. Without a deadline, Admit reads only in.Queue.Capacities, in.Nodes, in.Quotas
// and in.Settings. Class Permission: only an administrator could get this deadline.
func Admit(in *Inputs, s *queuestate.Submission) (*queuestate.Promise, error) {
	q := &s.Request
	if q.Each.CPUs < 0 || q.Each.Memory < 0 || q.Time < 0 {
		return nil, refuse(errs.Invalid, "the job asks for a negative amount of CPUs, memory or time")
	}
	r := &round{in: in, nodes: newNodes(in), byUID: map[uint32]*user{}}
	s, err := r.firstForm(s)
	if err != nil {
		return nil, err
	}
	if text := r.beyondLicenses(s); text != "" {
		return nil, refuse(errs.Invalid, "the job %s", text).WithRemedy("scontrol show licenses")
	}
	if part := r.beyondLimit(s, queuestate.Holding{}); part != "" {
		return nil, refuse(errs.Invalid, "the job asks for more than your limit of %s", part).WithRemedy("unum usage limit")
	}
	var obstacle string
	switch {
	case q.Deadline == 0:
		return nil, nil
	case q.Time == 0:
		return nil, refuse(errs.Invalid, "a deadline needs a time limit").WithRemedy("add --time")
	case len(s.Array) > 0:
		return nil, refuse(errs.Invalid, "a deadline cannot be promised to an array").WithRemedy("submit each task as a job with the deadline")
	case len(q.After) > 0 || q.Singleton:
		obstacle = "waits for other jobs"
	case s.Held:
		obstacle = "is held"
	case len(q.Licenses) > 0 || q.Reservation != "":
		obstacle = "needs licences or a reservation"
	case len(q.Layouts) > 0 || len(q.Partitions) > 1:
		obstacle = "has a choice of layouts or partitions"
	default:
		return newRound(in).promise(s)
	}
	return nil, refuse(errs.Invalid, "a deadline cannot be promised to a job that %s", obstacle)
}

// FirstForm returns the first layout and partition of a submission that could ever run. It reads what Admit does.
func FirstForm(in *Inputs, s *queuestate.Submission) (*queuestate.Submission, error) {
	return (&round{in: in, nodes: newNodes(in)}).firstForm(s)
}

func (r *round) firstForm(s *queuestate.Submission) (_ *queuestate.Submission, refusal error) {
	// A member that is about to report its capacity may suit. If it does not, the scheduler fails the job.
	incomplete := r.unreported(func(n Node) bool { return n.Status != Down })
	for form, o := range r.forms(s, false) {
		switch {
		case o == nil && (incomplete || possible(r.nodes, &form.Request)):
			return form, nil
		case refusal != nil:
		case o != nil:
			refusal = refuse(errs.Invalid, "the job %s", o().Text).WithRemedy("sinfo")
		default:
			refusal = refuse(errs.Invalid, "the job %s", impossible(r.nodes, &form.Request)).WithRemedy("unum nodes")
		}
	}
	return nil, refusal
}

// fairShare refuses a promise with which a user would hold more than an equal share of the cluster, both at once and over
// shareWindow. A promised job preempts and never yields, so nothing could correct that later.
func (r *round) fairShare(c *candidate) error {
	uid := c.sub.UID
	if uid == 0 || r.in.Privileged {
		return nil
	}
	users := map[uint32]bool{uid: true}
	var held int64
	var work float64 // share times nanoseconds
	add := func(s *queuestate.Submission) {
		size := r.size(&candidate{sub: s})
		held, work = held+size, work+float64(size)*float64(s.Request.Time)
	}
	add(c.sub)
	for i := range r.in.Queue.Submissions {
		s := &r.in.Queue.Submissions[i]
		if users[s.UID] = true; s.UID == uid && s.Promise != nil {
			add(s)
		}
	}
	if len(users) > 1 { // what nobody else wanted was free
		work += r.user(uid).usage / rate(r.total) * wholeShare * float64(time.Second)
	}
	parts := max(len(users), 2) // another user may come
	if fair := int64(wholeShare) / int64(parts); held <= fair || work <= float64(fair)*float64(shareWindow) {
		return nil
	}
	return refuse(errs.Permission, "no deadline can be promised: with your recent and promised jobs, this one would take more than your fair share, 1/%d of the cluster over %.0f hours",
		parts, shareWindow.Hours()).WithRemedy("shorten --time, ask for less, or submit it without a deadline")
}

// promise finds a booking for a new submission.
func (r *round) promise(s *queuestate.Submission) (*queuestate.Promise, error) {
	r.gather()
	if len(r.promised) >= maxPromises {
		return nil, refuse(errs.TooLarge, "%d jobs with a deadline are waiting already, which is the limit", maxPromises)
	}
	r.book()
	for _, n := range r.nodes {
		if n.calendar == nil {
			r.openCalendar(n)
		}
		r.enterLeaving(n, func(t *task) bool { return t.leaving() || t.Want != queuestate.Move && evictable(t.sub, t.Unsavable) })
	}
	c := &candidate{sub: s}
	if q := r.user(s.UID).quota; q != nil {
		if part := r.beyondLimit(s, q.held); part != "" {
			return nil, refuse(errs.Invalid, "no deadline can be promised, because your running and promised jobs have reached your limit of %s", part).
				WithRemedy("submit it without a deadline")
		}
	}
	if o := r.hinders(s, true); o != nil {
		return nil, refuse(errs.Unavailable, "no deadline can be promised to a job that %s", o().Text)
	}
	nodes := r.usable(c)
	if len(nodes) < c.width() {
		if _, reserved := r.reserved(c); reserved {
			return nil, refuse(errs.Unavailable, "no deadline can be promised, because the job's nodes are reserved before it").WithRemedy("scontrol show reservation")
		}
		return nil, refuse(errs.Unavailable, "no deadline can be promised while the nodes that could run the job are down or drained").WithRemedy("unum nodes")
	}
	// Promises are spread, so that the loss of a node endangers few.
	slices.SortStableFunc(nodes, func(a, b *node) int {
		return cmp.Compare(len(a.calendar.profiles[suspending]), len(b.calendar.profiles[suspending]))
	})
	from := max(r.now, s.Request.Begin)
	first := firstGap(c, nodes, from)
	if first == nil {
		return nil, refuse(errs.Invalid, "no deadline can be promised, because jobs that have no time limit and cannot be moved aside hold what the job needs").
			WithRemedy("submit it without a deadline")
	}
	end := after(first.start, slot(s))
	if after(end, int64(offerTime+time.Second)) == forever {
		return nil, refuse(errs.Invalid, "no deadline can be promised to a job with so long a time limit")
	}
	if err := r.fairShare(c); err != nil {
		return nil, err
	}
	if end > s.Request.Deadline {
		earliest := time.Unix(0, end).Add(offerTime + time.Second - 1).Truncate(time.Second).UnixNano()
		return nil, &errs.Error{Class: errs.Invalid, Err: fmt.Errorf("the deadline cannot be kept: %w", &DeadlineError{earliest})}
	}
	b := lastGap(c, nodes, first)
	return &queuestate.Promise{Nodes: idsOf(b.nodes), Start: b.start}, nil
}

// lastGap returns the latest booking that leaves some slack before the deadline, or else first. A late booking preempts
// less often, and leaves the near future to tighter deadlines.
func lastGap(c *candidate, nodes []*node, first *booking) *booking {
	length, spare := slot(c.sub), int64(slack)
	if length < spare { // whole slots, so that equal jobs can fill the slack too
		spare -= spare % length
	}
	latest := c.sub.Request.Deadline - length - spare
	starts := []int64{latest}
	for _, n := range nodes {
		for _, p := range n.calendar.profiles {
			for _, s := range p {
				starts = append(starts, s.at-length)
			}
		}
	}
	starts = slices.DeleteFunc(starts, func(at int64) bool { return at <= first.start || at > latest })
	slices.Sort(starts)
	for _, at := range slices.Backward(slices.Compact(starts)) {
		var free []*node
		for _, n := range nodes {
			k := n.calendar
			if k.allows(func(o outlook) bool { return k.profiles[o].free(c.need(n), n.capacity, at, at+length) }) {
				if free = append(free, n); len(free) == c.width() {
					return &booking{free, at}
				}
			}
		}
	}
	return first
}
