package server

import (
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// renewedLately is how old a session's last renewal may be for its node to count as responsive.
const renewedLately = RenewEvery * 3 / 2

// commitCounts counts the commits of clients' changes. A volume without any has no entry.
type commitCounts struct {
	mu sync.Mutex // a leaf
	by map[ids.Group]map[ids.Node]int
}

func (c *commitCounts) add(g ids.Group, n ids.Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.by == nil {
		c.by = map[ids.Group]map[ids.Node]int{}
	}
	if c.by[g] == nil {
		c.by[g] = map[ids.Node]int{}
	}
	c.by[g][n]++
}

// TakeCommits returns how many commits each node has asked of this leader since the last call, by group.
func (s *Servers) TakeCommits() (by map[ids.Group]map[ids.Node]int) {
	c := &s.count.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	by, c.by = c.by, nil
	return by
}

// CheckHandOver returns nil if another node could take over a group at once, and otherwise why the volume's users would
// have to wait. A new leader serves nobody until every session has reported its leases or has expired, and a session
// that expires that way may lose its pending changes.
func (s *Servers) CheckHandOver(g ids.Group) error {
	l := s.of(g).current()
	if l == nil || !l.isReady() {
		return notServed("hand over", g)
	}
	if len(l.holds.current().all()) > 0 {
		return errCommitting
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ss := range l.sessions.all() {
		if a := l.sessions.detachedOf(ss.id); a != nil && a.away { // the log says so, and no leader waits for it
			continue
		}
		if !ss.reported || clock.Awake().Sub(ss.renewed) > renewedLately {
			return errs.E(errs.Busy, "", "", "%v has not renewed its session lately", ss.node)
		}
	}
	return nil
}
