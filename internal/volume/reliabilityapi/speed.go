package reliabilityapi

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/member/datadir"
)

const (
	// sampleEvery is how often the progress of repair is read.
	sampleEvery = time.Second
	// leastRepair is the smallest repair that counts as a measurement, in bytes.
	leastRepair = 16 << 20
	// leastBacklog is how many missing blocks keep repair busy. Fewer are late copies, which say nothing about speed.
	leastBacklog = 8
	// longestStall is the longest time without progress that counts as slow repair. After it, repair is waiting for a node.
	longestStall = 30 * time.Second
	// saveEvery is how often a long repair updates the measurement.
	saveEvery = time.Minute
	// remembered is how much time of earlier repairs weighs against a new one.
	remembered = time.Hour
)

// measurement is an amount of repair work. It is the record datadir.FileRepairSpeed.
type measurement struct {
	Bytes uint64        `cbor:"1,keyasint"`
	Took  time.Duration `cbor:"2,keyasint"`
}

// speed returns bytes a second, or 0.
func (m measurement) speed() float64 {
	if m.Took <= 0 {
		return 0
	}
	return float64(m.Bytes) / m.Took.Seconds()
}

// meter derives the repair speed from samples. Partly idle intervals count in full, so it errs low.
type meter struct {
	total   measurement
	current measurement   // not yet in total
	stall   time.Duration // since the last progress
	busy    bool          // at the last sample
}

// sample takes the time and the bytes repaired since the last sample, and the blocks still missing. It reports
// whether total has changed.
func (m *meter) sample(elapsed time.Duration, bytes uint64, missing int) bool {
	wasBusy := m.busy
	m.busy = missing >= leastBacklog
	if m.stall += elapsed; bytes > 0 && (wasBusy || m.busy || bytes >= leastRepair) {
		if m.stall > longestStall {
			m.stall = elapsed
		}
		m.current, m.stall = measurement{m.current.Bytes + bytes, m.current.Took + m.stall}, 0
	}
	done := m.current.Took >= saveEvery || !m.busy && m.current.Bytes >= leastRepair
	if done {
		if m.total.Took > remembered {
			m.total = measurement{uint64(m.total.speed() * remembered.Seconds()), remembered}
		}
		m.total = measurement{m.total.Bytes + m.current.Bytes, m.total.Took + m.current.Took}
	}
	if done || !m.busy {
		m.current, m.stall = measurement{}, 0
	}
	return done
}

// load restores the last measurement.
func (sv *Service) load() {
	var m measurement
	if err := sv.cfg.Dir.LoadRecord(datadir.FileRepairSpeed, &m); err != nil {
		if m = (measurement{}); !errors.Is(err, fs.ErrNotExist) {
			sv.cfg.Log.Warn("ignoring the saved repair speed", "err", err)
		}
	}
	sv.measured.Store(&m)
}

// Run measures this node's repairs until ctx ends.
func (sv *Service) Run(ctx context.Context) error {
	m := meter{total: *sv.measured.Load()}
	last, before := time.Now(), sv.cfg.Repair.Totals().Bytes
	for clock.Sleep(ctx, sampleEvery) {
		now, repaired := time.Now(), sv.cfg.Repair.Totals().Bytes
		if m.sample(now.Sub(last), repaired-before, sv.cfg.Repair.Missing()) {
			if err := sv.cfg.Dir.SaveRecord(datadir.FileRepairSpeed, m.total); err != nil {
				sv.cfg.Log.Warn("cannot save the repair speed", "err", err)
			}
			sv.measured.Store(new(m.total))
		}
		last, before = now, repaired
	}
	return nil
}
