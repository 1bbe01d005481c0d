package block

import "sync/atomic"

// activity tells background work whether programs are using the file system, so that it can make way for them.
type activity struct {
	*env
	events atomic.Uint64
}

// record counts a get, a put, a peer's put or a hint.
func (a *activity) record() { a.events.Add(1) }

// count returns a number that grows while programs use the file system.
func (a *activity) count() uint64 {
	n := a.events.Load()
	if a.cfg.Changes != nil {
		n += a.cfg.Changes()
	}
	return n
}
