package fusefs

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

// parkAfter is how long a request keeps its slot while others wait for one, and up to twice that.
const parkAfter = 250 * time.Millisecond

// admit waits until r has one of the mount's slots, and reports false if r ends first.
func (m *Mount) admit(r *request) bool {
	select {
	case m.slots <- struct{}{}:
	default:
		if !m.awaitSlot(r) {
			return false
		}
	}
	r.place.Store(&m.slots)
	return true
}

func (m *Mount) awaitSlot(r *request) bool {
	for {
		m.park()
		select {
		case m.slots <- struct{}{}:
			return true
		case <-r.Done():
			return false
		case <-time.After(parkAfter):
		}
	}
}

// park frees the slots of requests that have held them since the last scan. They may be waiting for an outage
// to pass, which must not stop the rest of the mount.
func (m *Mount) park() {
	t := &m.requests
	t.mu.Lock()
	defer t.mu.Unlock()
	if clock.Now().Sub(t.scanned) < parkAfter {
		return
	}
	t.scanned = clock.Now()
	for _, r := range t.running {
		if r.place.Load() != &m.slots {
			continue
		}
		if !r.scanned {
			r.scanned = true
			continue
		}
		select {
		case m.parked <- struct{}{}:
		default:
			return
		}
		if r.place.CompareAndSwap(&m.slots, &m.parked) {
			<-m.slots
		} else { // it has just ended
			<-m.parked
		}
	}
}

// vacate ends an admission.
func (r *request) vacate() { <-*r.place.Swap(nil) }
