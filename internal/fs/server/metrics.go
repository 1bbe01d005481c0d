package server

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/fs/meta"
)

// opWords name the kinds of operations.
var opWords = [...]string{meta.OpCreate: "create", meta.OpUnlink: "unlink", meta.OpRmdir: "rmdir", meta.OpRename: "rename", meta.OpLink: "link",
	meta.OpSetAttr: "setattr", meta.OpWrite: "write", meta.OpSetXattr: "setxattr", meta.OpRemoveXattr: "removexattr", meta.OpPunch: "punch",
	meta.OpSetLock: "setlock", meta.OpDrop: "drop", meta.OpRetire: "retire", meta.OpAccess: "access"}

// counts is what a server counts, over all times it led.
type counts struct {
	ops     [len(opWords)]atomic.Uint64
	ended   atomic.Uint64 // sessions
	folded  atomic.Uint64 // bytes
	folds   atomic.Uint64
	recalls prometheus.Histogram
	commits commitCounts

	compactions atomic.Uint64
	compacted   atomic.Uint64 // bytes
}

// done counts operations that were decided.
func (c *counts) done(ops []meta.Op) {
	for i := range ops {
		if k := int(ops[i].Kind); k < len(c.ops) {
			c.ops[k].Add(1)
		}
	}
}

func newCounts() *counts {
	return &counts{recalls: metric.Durations("unum_vice_recall_seconds", "Time from a recall until the reply that releases the lease.")}
}

// Folds returns how often this node, as leader, has looked for content to move to blocks.
func (s *Servers) Folds() uint64 { return s.count.folds.Load() }

// Collectors returns what the servers count, all volumes together.
func (s *Servers) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Gauge("unum_vice_leading", "Volumes that this node leads and serves.", s.led),
		metric.Gauge("unum_vice_sessions", "Open sessions on the volumes that this node leads.", s.sum(func(l *leadership) int { return l.sessions.size() })),
		metric.Gauges("unum_vice_leases", "Leases held on the volumes that this node leads, by mode.", "mode", func(yield func(string, float64)) {
			yield("read", s.sum(func(l *leadership) int { return l.leases.Counts().Read })())
			yield("write", s.sum(func(l *leadership) int { return l.leases.Counts().Write })())
		}),
		metric.Gauge("unum_vice_lease_waiters", "Requests waiting for a lease on the volumes that this node leads.", s.sum(func(l *leadership) int { return l.leases.Counts().Waiting })),
		s.count.recalls,
		metric.Counter("unum_vice_sessions_ended_total", "Sessions that this node ended as leader: not renewed, or replaced.", &s.count.ended),
		metric.Counter("unum_vice_folds_total", "Passes that this node ran as leader to move inline data to blocks.", &s.count.folds),
		metric.Counter("unum_vice_folded_bytes_total", "Bytes of inline data that this node, as leader, moved to blocks.", &s.count.folded),
		metric.Counter("unum_vice_compactions_total", "Compaction passes that this node ran as leader.", &s.count.compactions),
		metric.Counter("unum_vice_compacted_bytes_total", "Live bytes that this node, as leader, copied out of partly dead blocks.", &s.count.compacted),
		metric.Counters("unum_vice_operations_total", "File system operations that this node handled as leader, by kind, including refused ones.", "kind", func(yield func(string, float64)) {
			for k, word := range opWords {
				if word != "" {
					yield(word, float64(s.count.ops[k].Load()))
				}
			}
		}),
	}
}
