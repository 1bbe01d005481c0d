package migrate

import (
	"context"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/postcopy"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// spareMemory is how much memory a job's images leave free on their node, in bytes.
const spareMemory = 64 << 20

// memory describes a job's, for the choice of how it is dumped.
type memory struct {
	postcopy.Usage
	sum      int64 // over its processes, which bounds CRIU's time
	readable bool  // the daemon can read all of it

	precopied int64 // the part that pre-copy keeps out of the images
}

func measure(holds *inspect.Survey) memory {
	m := memory{Usage: postcopy.Usage{Own: holds.Memory}, sum: holds.Memory, readable: postcopy.Readable(holds.Here)}
	if len(holds.Here) > 1 {
		m.Usage = postcopy.Measure(holds.Here)
	}
	return m
}

// forked reports whether its processes share so much that the images hold those pages once.
func (m memory) forked() bool {
	return m.readable && m.precopied == 0 && m.Copies >= max(largeJob, m.Own/4)
}

// fewCopies is how many bytes a post-copy move may add to a job near its memory limit. The limit of a restored job is
// higher by more than that.
const fewCopies = 4 << 20

// copiesExceed reports whether a post-copy move would take a job beyond a limit, which is 0 if it has none.
func copiesExceed(u postcopy.Usage, limit int64) bool {
	return limit > 0 && u.Copies > 0 && u.Own+u.Copies > limit
}

// images returns how much its images take at least.
func (m memory) images() int64 {
	if m.forked() {
		return m.Own
	}
	return max(m.Own+m.Copies-m.precopied, 0)
}

// freeMemory returns how many bytes the machine can spare.
func freeMemory() int64 {
	b, _ := os.ReadFile("/proc/meminfo")
	return max(int64(procinfo.Status(b).Number("MemAvailable", 0))<<10-spareMemory, 0)
}

// roomFor returns an error if the machine cannot spare so many bytes beyond those promised. A small amount never fails:
// the spare covers it.
func (m *Service) roomFor(size, promised int64, what string) error {
	if free := max(freeMemory()-promised, 0); size > max(free, largeJob) {
		return errs.E(errs.NoSpace, "", "", "node %v has %d MiB of memory to spare, and %s needs %d MiB", m.cfg.Self, free>>20, what, size>>20)
	}
	return nil
}

// criuMemory is what CRIU itself needs in a job's control group, in bytes.
const criuMemory = 8 << 20

// writeBuffers is the most by which the daemon grows while it stores a checkpoint, in bytes.
const writeBuffers = 128 << 20

// reserveImages waits until the machine and the groups have room for images of that size, and promises it until release.
// The machine must also have room for the daemon's buffers, which all dumps share.
func (m *Service) reserveImages(ctx context.Context, size, buffers int64, groups []string) (release func(), err error) {
	return m.reserved.reserve(ctx, size+criuMemory, append(groups, wholeMachine), func(promised map[string]int64) error {
		if err := m.roomFor(size+buffers, promised[wholeMachine], "a copy of the job's memory"); err != nil {
			return err
		}
		for _, dir := range groups {
			if room := max(groupRoom(dir)-promised[dir], 0); size+criuMemory > room {
				return errs.E(errs.NoSpace, "", "", "the memory limit of %s leaves %d MiB, and a copy of the job's memory needs %d MiB", dir, room>>20, (size+criuMemory)>>20).
					WithRemedy("raise that limit; a move with --method precopy copies only shared and locked memory there")
			}
		}
		return nil
	})
}

// groupRoom returns how many more bytes one control group's own limit allows, if its cached files are evicted.
func groupRoom(dir string) int64 {
	read := func(name string) string {
		b, _ := os.ReadFile(filepath.Join(dir, name))
		return strings.TrimSpace(string(b))
	}
	limit, usage, prefix := read("memory.max"), read("memory.current"), ""
	if limit == "" { // version 1
		limit, usage, prefix = read("memory.limit_in_bytes"), read("memory.usage_in_bytes"), "total_"
	}
	most, err := strconv.ParseInt(limit, 10, 64)
	if err != nil {
		return math.MaxInt64
	}
	used, _ := strconv.ParseInt(usage, 10, 64)
	for line := range strings.SplitSeq(read("memory.stat"), "\n") {
		if key, value, _ := strings.Cut(line, " "); key == prefix+"active_file" || key == prefix+"inactive_file" {
			cached, _ := strconv.ParseInt(value, 10, 64)
			used -= cached
		}
	}
	return max(most-max(used, 0), 0)
}
