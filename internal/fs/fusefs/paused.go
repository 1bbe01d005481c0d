package fusefs

import (
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// thawGrace is how long a caller still counts as paused, because its job may thaw before all sessions have resumed.
const thawGrace = 10 * time.Second

var cgroupMount = sync.OnceValue(cgroup.Mount)

func (r *request) Paused() bool {
	if r.abandoned.Load() || r.answered.Load() {
		return false
	}
	return r.notePause(procinfo.StatusOf(int(r.pid)))
}

// notePause is Paused for a known status. A blocked thread stops only after its call, so this looks for the order to stop.
func (r *request) notePause(s procinfo.Status) bool {
	if (s.Bits("SigPnd")|s.Bits("ShdPnd"))&signals(unix.SIGSTOP) != 0 ||
		strings.HasPrefix(cgroup.Dir(cgroupMount()+cgroup.Of(int(r.pid))).Read("cgroup.freeze"), "1") {
		r.pausedUntil.Store(int64(clock.Now().Add(thawGrace)))
	}
	return clock.Now() < clock.Instant(r.pausedUntil.Load())
}
