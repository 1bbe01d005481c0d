package backupapi

import (
	"cmp"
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
	// unscheduledFailure is how long the failure of a backup without a schedule stays a health condition.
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

// status is the state of the backups to one destination.
type status struct {
	destination
	schedules []string
	next      int64
	failure   string // of the latest attempt
	alarming  bool   // that failure is a health condition
	overdue   bool
}

// judge returns the status of each destination that has results or a schedule.
func (r record) judge(plans []schedule.Backup, now int64) (all []status) {
	for _, p := range plans {
		if r.index(p.Destination) < 0 {
			r = append(r, destination{Name: p.Destination})
		}
	}
	for _, d := range r {
		var last result
		if n := len(d.Results); n > 0 {
			last = d.Results[n-1]
		}
		s := status{destination: d, failure: last.Failure}
		for _, p := range plans {
			if p.Destination == d.Name {
				s.follow(p, last, now)
			}
		}
		// A destination that has never worked may be a typing error, which nobody could clear.
		s.alarming = s.failure != "" && (len(s.schedules) > 0 || d.Success != 0 && now-last.Ended < int64(unscheduledFailure.Seconds()))
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b status) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (s *status) follow(p schedule.Backup, last result, now int64) {
	next, due := p.When.Next(now), p.When.Next(max(s.Success, p.Created))
	s.schedules, s.next = append(s.schedules, p.Name), min(cmp.Or(s.next, next), next)
	s.overdue = s.overdue || now >= min(p.When.Next(due), due+int64(maxDelay.Seconds()))
	if last.Ended < p.Planned { // its job has not reported, perhaps because it was killed
		s.failure = cmp.Or(s.failure, p.Problem)
	}
}
