package serviceapi

import (
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
)

// relayedCommands lists the commands in containers whose streams pass through this daemon. A container's monitor ends a
// command when its connection breaks, so a restart of the daemon ends them all. The zero value is empty.
type relayedCommands struct {
	mu     sync.Mutex
	places []*string // where each command runs, as users know it; the oldest first
}

// add lists a command until remove is called.
func (rc *relayedCommands) add(place string) (remove func()) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.places = append(rc.places, &place)
	return func() {
		rc.mu.Lock()
		defer rc.mu.Unlock()
		rc.places = slices.DeleteFunc(rc.places, func(p *string) bool { return p == &place })
	}
}

// CheckRestart returns an error if a restart of this daemon would end a command of unum app run or unum service exec.
func (sv *Server) CheckRestart() error {
	sv.relayed.mu.Lock()
	defer sv.relayed.mu.Unlock()
	if len(sv.relayed.places) == 0 {
		return nil
	}
	return errs.E(errs.Busy, "", "", "a restart would end a command or terminal that a user has started in %s", *sv.relayed.places[0]).
		WithRemedy("try again when that has ended; systemctl restart unum on that node ends it")
}
