package watch

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
)

// inTransit is how old an event may be that a job's previous node has not raised yet.
const inTransit = 3 * time.Second

// arrival is a job that has been restored here. Service.mu guards it.
type arrival struct {
	left     clock.Instant // it was running elsewhere until then or later
	stays    []change.Stay
	has      func(pid int) bool
	restored clock.Instant // 0 until its watches exist
	served   bool          // a scan has asked for the events that it has missed
}

// Arriving says that a job's processes are about to be restored here. The caller must call restored when their watches
// exist, or the restore has failed. They then get the events since left, except those that they have read in stays.
func (s *Service) Arriving(job ids.Job, left clock.Instant, stays []change.Stay, has func(pid int) bool) (restored func()) {
	a := &arrival{left: left, stays: recent(stays), has: has}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.arrivals[job] = a
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		a.restored = clock.Now()
	})
}

// Stays returns a job's recent stays, of which the last is on this node and ends now. The job must be frozen, and the
// caller must check afterwards that it has no unread events.
func (s *Service) Stays(job ids.Job, self ids.Node) []change.Stay {
	s.mu.Lock()
	defer s.mu.Unlock()
	here, earlier := change.Stay{Node: self, To: clock.Now(), Wall: clock.Cluster().UnixNano()}, []change.Stay(nil)
	if a := s.arrivals[job]; a != nil {
		here.From, earlier = a.restored, a.stays
	}
	return recent(append(slices.Clone(earlier), here))
}

// recent drops the stays whose events no history has. After a reboot, their instants would stand for other events.
func recent(stays []change.Stay) []change.Stay {
	return slices.DeleteFunc(slices.Clone(stays[max(0, len(stays)-change.MaxStays):]), func(s change.Stay) bool {
		return clock.Cluster().Sub(time.Unix(0, s.Wall)) > change.KeepFor
	})
}

// unserved returns the arrivals that concern a scan which began at an instant and has just ended. In these copies,
// restored is 0 if the scan may have missed some of their watches.
func (s *Service) unserved(began clock.Instant) (found []arrival) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.arrivals, func(_ ids.Job, a *arrival) bool { return a.served && began.Sub(a.restored) > change.KeepFor })
	for _, a := range s.arrivals {
		if !a.served {
			found = append(found, *a)
			if a.served = a.restored != 0 && a.restored <= began; !a.served {
				found[len(found)-1].restored = 0
			}
		}
	}
	return found
}
