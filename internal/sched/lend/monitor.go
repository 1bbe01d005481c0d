package lend

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// lookEvery is the time between checks for input. It leaves most of a second for freezing the guests.
	lookEvery = 100 * time.Millisecond
	// scanEvery is the time between searches for new devices and terminals, which read every process's state.
	scanEvery = 700 * time.Millisecond
)

// idleFile holds the boot ID while the owner is idle, so that a restart of the daemon does not evict the guests.
const idleFile = "idle"

// Config sets up a Monitor.
type Config struct {
	Rule  Rule
	Dir   string // the node's data directory
	Jobs  string // the control group of the node's jobs
	Clock clock.Clock
	Log   *slog.Logger
	// Changed is told whether the node is reclaimed: by NewMonitor, and then at each change. It must not block.
	Changed func(reclaimed bool)
}

// Monitor applies a Rule to this machine.
type Monitor struct {
	cfg       Config
	active    clock.Instant // when the owner was last seen
	idle      bool          // idleFile exists
	reclaimed bool
}

// NewMonitor returns a monitor. The owner counts as present, unless the previous daemon knew otherwise.
func NewMonitor(cfg Config) *Monitor {
	now := clock.Now()
	m := &Monitor{cfg: cfg, active: now}
	if boot, err := os.ReadFile(filepath.Join(cfg.Dir, idleFile)); err == nil && string(boot) == clock.BootID() {
		m.active, m.idle = now.Add(-cfg.Rule.idle), true
	}
	m.reclaimed = !m.lends(now)
	cfg.Changed(m.reclaimed)
	return m
}

func (m *Monitor) lends(now clock.Instant) bool {
	return m.cfg.Rule.Lends(m.cfg.Clock.Wall().Local(), now.Sub(m.active))
}

// Run watches the machine until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	if m.cfg.Rule.idle == 0 {
		m.storeIdle(false)
		for len(m.cfg.Rule.windows) > 0 && clock.Sleep(ctx, scanEvery) {
			m.update(clock.Now())
		}
		<-ctx.Done()
		return nil
	}
	devs, err := openDevices("/dev/input", m.cfg.Log)
	if err != nil {
		return errs.Wrap(err, "watch the input devices", "")
	}
	defer devs.close()
	procs := &processes{each: procinfo.NewMachine("/proc", func(string, error) {}).Processes, unums: inGroup(m.cfg.Jobs)}
	for ; ctx.Err() == nil; clock.Sleep(ctx, lookEvery) {
		now := clock.Now()
		if devs.used() || procs.typed() {
			m.active = now
		}
		m.update(now)
		if now.Sub(procs.scanned) >= scanEvery {
			if devs.scan(); procs.scan(now) {
				m.active = now
				m.update(now)
			}
		}
		m.storeIdle(now.Sub(m.active) >= m.cfg.Rule.idle)
	}
	return nil
}

func (m *Monitor) update(now clock.Instant) {
	if reclaimed := !m.lends(now); reclaimed != m.reclaimed {
		m.reclaimed = reclaimed
		m.cfg.Changed(reclaimed)
		m.cfg.Log.Info("the node's availability for borrowing jobs has changed", "reclaimed", reclaimed)
	}
}

// storeIdle creates or removes idleFile. It needs no sync, because a reboot makes the file invalid.
func (m *Monitor) storeIdle(idle bool) {
	if idle == m.idle {
		return
	}
	var err error
	path := filepath.Join(m.cfg.Dir, idleFile)
	if m.idle = idle; idle {
		err = os.WriteFile(path, []byte(clock.BootID()), 0o600)
	} else {
		err = os.Remove(path)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.cfg.Log.Warn("cannot record whether the owner is idle", "err", err)
	}
}
