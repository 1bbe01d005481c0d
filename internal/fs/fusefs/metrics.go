package fusefs

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/metric"
)

// traffic is what the kernel has asked for: what programs find in its caches is not
// among it.
type traffic struct{ requests, read, written atomic.Uint64 }

// note counts a request of so many bytes that was answered with so many.
func (t *traffic) note(op uint32, in, out int) {
	t.requests.Add(1)
	switch op {
	case opRead:
		t.read.Add(uint64(max(out-outHeaderSize, 0)))
	case opWrite:
		t.written.Add(uint64(max(in-inHeaderSize-writeInSize, 0)))
	}
}

// Traffic returns how many requests the kernel has made, and the bytes read and written
// by them.
func (m *Mount) Traffic() (requests, read, written uint64) {
	return m.traffic.requests.Load(), m.traffic.read.Load(), m.traffic.written.Load()
}

// Collectors returns what the mount counts.
func (m *Mount) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		metric.Counter("unum_fusefs_requests_total", "FUSE requests to the shared file system, excluding those that need no reply.", &m.traffic.requests),
		metric.Counter("unum_fusefs_read_bytes_total", "File bytes read by the kernel, excluding page cache hits.", &m.traffic.read),
		metric.Counter("unum_fusefs_written_bytes_total", "File bytes written by the kernel.", &m.traffic.written),
	}
}
