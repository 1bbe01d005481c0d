package engine

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/notify"
)

const (
	// maxEvents is how many events a tenant keeps. The stream of a client that falls further behind ends.
	maxEvents = 1024
	// maxTails bounds the requests of a tenant that hold the last lines of a log in memory. Others wait.
	maxTails = 8
)

// tenant is what all sockets of one user on this node share.
type tenant struct {
	owner       uint32
	latest      atomic.Pointer[snapshot]
	changed     notify.Broadcast
	connections atomic.Int32
	tails       chan struct{} // a semaphore
}

// snapshot is a tenant's state at one time. It never changes.
type snapshot struct {
	containers []*replica
	events     []event
	dropped    int // the number of earlier events
}

func newTenant(owner uint32) *tenant {
	return &tenant{owner: owner, tails: make(chan struct{}, maxTails)}
}

// publish replaces the snapshot, and adds the events that lead to the new one.
func (t *tenant) publish(containers []*replica) {
	next := &snapshot{containers: containers}
	if was := t.latest.Load(); was != nil {
		all := append(slices.Clip(was.events), eventsBetween(was.containers, containers, time.Now())...)
		excess := max(len(all)-maxEvents, 0)
		next.events, next.dropped = all[excess:], was.dropped+excess
	}
	t.latest.Store(next)
	t.changed.Notify()
}

func (t *tenant) containers() []*replica { return t.latest.Load().containers }
