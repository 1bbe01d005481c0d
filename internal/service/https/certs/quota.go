package certs

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// maxFirstOrders bounds an ordinary user's orders in an hour for names that have no certificate yet. All users share
// the rate limits of one ACME account.
const maxFirstOrders = 20

// A quota has the times of each user's recent first orders. A new leader begins with none.
type quota map[uint32][]time.Time

// take reports whether a host may be ordered now, and counts the order.
func (q quota) take(snap *snapshot, host string, now time.Time) bool {
	owner := snap.hosts[host].Owner
	if owner == 0 || snap.record(host).cert != nil {
		return true
	}
	q[owner] = slices.DeleteFunc(q[owner], func(t time.Time) bool { return now.Sub(t).Abs() >= time.Hour })
	if len(q[owner]) >= maxFirstOrders {
		return false
	}
	q[owner] = append(q[owner], now)
	return true
}

// byUrgency returns the hosts: first those with a certificate to renew, then those that have failed least.
func (s *snapshot) byUrgency() []string {
	rank := func(host string) int {
		if r := s.record(host); r.cert == nil {
			return int(r.Order.Attempts)
		}
		return -1
	}
	return slices.SortedFunc(maps.Keys(s.hosts), func(a, b string) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a, b)) })
}
