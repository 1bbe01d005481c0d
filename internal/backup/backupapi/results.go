package backupapi

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/service/schedule"
)

const (
	// maxDestinations and maxResults bound the record. The destination that was used least recently gives way.
	maxDestinations, maxResults = 16, 10
	// maxFailure bounds the bytes of a recorded failure.
	maxFailure = 600
	// maxDelay is how long after its planned time a backup is overdue, unless the next one is planned sooner.
	maxDelay = 12 * time.Hour
	// unscheduledFailure is how long after its last use a destination without a schedule keeps its health conditions.
	unscheduledFailure = 7 * 24 * time.Hour
)

// result is one attempt. Times are Unix seconds.
type result struct {
	ID      string `cbor:"1,keyasint,omitempty"`
	Started int64  `cbor:"2,keyasint"`
	Ended   int64  `cbor:"3,keyasint"`
	Bytes   uint64 `cbor:"4,keyasint,omitempty"`
	Failure string `cbor:"5,keyasint,omitempty"`
}

// destination has the latest attempts for one destination.
type destination struct {
	Name    string   `cbor:"1,keyasint"`
	Success int64    `cbor:"2,keyasint,omitempty"` // when the last successful one ended
	Results []result `cbor:"3,keyasint"`           // oldest first
}

// record lists the destinations, the most recently used last.
type record []destination

func (r record) index(name string) int {
	return slices.IndexFunc(r, func(d destination) bool { return d.Name == name })
}

// add returns the record with another result. It never forgets a scheduled destination in favour of another.
func (r record) add(name string, res result, plans []schedule.Backup) record {
	d := destination{Name: name}
	i := r.index(name)
	if i >= 0 {
		d = r[i]
	} else if len(r) >= maxDestinations {
		i = max(0, slices.IndexFunc(r, func(d destination) bool {
			return !slices.ContainsFunc(plans, func(p schedule.Backup) bool { return p.Destination == d.Name })
		}))
	}
	if i >= 0 {
		r = slices.Delete(r, i, i+1)
	}
	if d.Results = append(d.Results[max(len(d.Results)-maxResults+1, 0):], res); res.Failure == "" {
		d.Success = res.Ended
	}
	return append(r, d)
}

// plan is a schedule of backups or verifications.
type plan struct {
	schedule.Backup
	stranded bool // its only node has left the cluster
}

// runs is the state of a destination's backups, or of its verifications.
type runs struct {
	schedules []string
	next      int64
	failure   string // of the latest attempt
	overdue   bool
}

// addPlan adds a schedule, given when the latest attempt and the latest successful one ended.
func (r *runs) addPlan(p plan, attempted, succeeded, now int64, delay time.Duration) {
	next, due := p.When.Next(now), p.When.Next(max(succeeded, p.Created))
	r.schedules, r.next = append(r.schedules, p.Name), min(cmp.Or(r.next, next), next)
	r.overdue = r.overdue || now >= min(p.When.Next(due), due+int64(delay.Seconds()))
	if p.stranded {
		r.failure = fmt.Sprintf("schedule %s runs only on %v, which is no longer in the cluster", p.Name, p.Node)
	} else if attempted < p.Planned { // its job has not reported, perhaps because it was killed
		r.failure = cmp.Or(r.failure, p.Problem)
	}
}

// status is the state of one destination.
type status struct {
	destination
	verified           verification
	backups, verifying runs
	nodes              map[string]uint64 // by schedule, if only one node can run it

	// These are health conditions, as is backups.overdue.
	failed, damaged, unverified bool
}

// statuses returns the status of each destination that has results or a schedule.
func (r record) statuses(verified verifications, plans []plan, now int64) (all []status) {
	for _, p := range plans {
		if r.index(p.Destination) < 0 {
			r = append(r, destination{Name: p.Destination})
		}
	}
	for _, d := range r {
		all = append(all, d.status(verified[d.Name], plans, now))
	}
	slices.SortFunc(all, func(a, b status) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (d destination) status(v verification, plans []plan, now int64) status {
	var last result
	if n := len(d.Results); n > 0 {
		last = d.Results[n-1]
	}
	s := status{destination: d, verified: v, backups: runs{failure: last.Failure}, verifying: runs{failure: v.Failure}, nodes: map[string]uint64{}}
	for _, p := range plans {
		if p.Destination != d.Name {
			continue
		}
		if p.Verifies {
			s.verifying.addPlan(p, v.Attempted, v.Finished, now, maxVerifyDelay)
		} else {
			s.backups.addPlan(p, last.Ended, d.Success, now, maxDelay)
		}
		if p.Node != 0 {
			s.nodes[p.Name] = uint64(p.Node)
		}
	}
	// A destination that has never worked may be a typing error, and one without a schedule may have been given up.
	// Nobody could clear their conditions.
	worked := d.Success != 0 || slices.ContainsFunc(d.Results, func(r result) bool { return r.ID != "" })
	recent := func(t int64) bool { return now-t < int64(unscheduledFailure.Seconds()) }
	s.failed = s.backups.failure != "" && (len(s.backups.schedules) > 0 || worked && recent(last.Ended))
	inUse := len(s.backups.schedules)+len(s.verifying.schedules) > 0 || worked && recent(max(last.Ended, v.Reported))
	s.damaged = inUse && len(v.Damaged) > 0
	s.unverified = inUse && (s.verifying.failure != "" || s.verifying.overdue)
	return s
}
