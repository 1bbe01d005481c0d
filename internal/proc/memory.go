package proc

import (
	"os"

	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/proc/held"
	"github.com/unum-os/unum/internal/proc/pages"
	"github.com/unum-os/unum/internal/procinfo"
)

// spareMemory is how much memory a job's images leave free on their node, in bytes.
const spareMemory = 64 << 20

// memory describes a job's, for the choice of how it is dumped.
type memory struct {
	pages.Usage
	sum      int64 // over its processes, which bounds CRIU's time
	readable bool  // the daemon can read all of it
}

func measure(holds *held.Survey) memory {
	m := memory{Usage: pages.Usage{Own: holds.Memory}, sum: holds.Memory, readable: pages.Readable(holds.Here)}
	if len(holds.Here) > 1 && m.sum >= lazyFrom {
		m.Usage = pages.Measure(holds.Here)
	}
	return m
}

// forked reports whether its processes share so much that the images hold those pages once.
func (m memory) forked() bool { return m.readable && m.Copies >= max(lazyFrom, m.Own/4) }

// images returns how much its complete images take at least.
func (m memory) images() int64 {
	if m.forked() {
		return m.Own
	}
	return m.Own + m.Copies
}

// freeMemory returns how many bytes the machine can spare.
func freeMemory() int64 {
	b, _ := os.ReadFile("/proc/meminfo")
	return max(int64(procinfo.Status(b).Number("MemAvailable", 0))<<10-spareMemory, 0)
}

// roomFor returns an error if the machine cannot spare so many bytes. A small amount never fails: the spare covers it.
func (m *Manager) roomFor(size int64, what string) error {
	if free := freeMemory(); size > max(free, lazyFrom) {
		return errs.E(errs.NoSpace, "", "", "node %v has %d MiB of memory to spare, and %s needs %d MiB", m.cfg.Self, free>>20, what, size>>20)
	}
	return nil
}
