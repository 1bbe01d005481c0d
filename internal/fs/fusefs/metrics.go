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
		metric.Counter("unum_fusefs_requests_total", "Requests of the kernel to the tree, but for those that want no answer.", &m.traffic.requests),
		metric.Counter("unum_fusefs_read_bytes_total", "Bytes of files that the kernel has read: what it had in its caches is not among them.", &m.traffic.read),
		metric.Counter("unum_fusefs_written_bytes_total", "Bytes of files that the kernel has written.", &m.traffic.written),
	}
}
