package client

import (
	"maps"
	"math"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// explainAfter is how long a program waits for a reserved file before its user is told why. A successor never waits that long.
	explainAfter = 2 * time.Second
	// waitGap is the pause between two refusals of one thread that begins a new wait. A lock is refused every second.
	waitGap = 2 * time.Second
)

// reservedWaits tells users why their programs wait for another node, once in each reservation.
type reservedWaits struct {
	cfg *Config

	mu      sync.Mutex // a leaf
	threads map[uint32]*reservedWait
	told    map[uint32]clock.Instant // by local UID
}

type reservedWait struct {
	since, last clock.Instant
	explained   bool
}

// note implements session.Hooks.Reserved.
func (w *reservedWaits) note(thread uint32, why error) {
	if !w.isDue(thread) {
		return
	}
	status := procinfo.StatusOf(int(thread))
	uid, name := uint32(status.Number("Uid", 0)), status.Words("Name")
	if len(name) == 0 { // the daemon's own work, or a thread that has exited
		uid = math.MaxUint32
	}
	if !w.isNewsTo(uid) {
		return
	}
	w.cfg.Log.Warn("a program waits for a reserved file", "thread", thread, "why", errs.Line(why))
	if len(name) > 0 && w.cfg.Tell != nil {
		w.cfg.Tell(uid, name[0]+" is waiting for a file: "+why.Error())
	}
}

// isDue reports whether a thread's wait has just become long enough.
func (w *reservedWaits) isDue(thread uint32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now, wait := clock.Now(), w.threads[thread]
	if wait == nil || now.Sub(wait.last) > waitGap {
		if w.threads == nil {
			w.threads = map[uint32]*reservedWait{}
		}
		maps.DeleteFunc(w.threads, func(_ uint32, old *reservedWait) bool { return now.Sub(old.last) > waitGap })
		wait = &reservedWait{since: now}
		w.threads[thread] = wait
	}
	due := !wait.explained && now.Sub(wait.since) >= explainAfter
	wait.last, wait.explained = now, wait.explained || due
	return due
}

// isNewsTo reports whether a user has not been told lately, and records that the user is told now.
func (w *reservedWaits) isNewsTo(uid uint32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.told, func(_ uint32, at clock.Instant) bool { return clock.Now().Sub(at) > server.Reservation })
	if _, told := w.told[uid]; told {
		return false
	}
	if w.told == nil {
		w.told = map[uint32]clock.Instant{}
	}
	w.told[uid] = clock.Now()
	return true
}
