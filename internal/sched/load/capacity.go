package load

import (
	"cmp"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

// memoryStep is the unit, in bytes, to which detected memory is rounded down. A machine's total varies a little.
const memoryStep = 16 << 20

// Capacity returns what this node offers to the batch queue, and false while that is unknown. It changes only
// with the hardware and the cgroup limits. Any goroutine may call it.
func (m *Meter) Capacity() (queuestate.Capacity, bool) {
	p := m.capacity.Load()
	if p == nil {
		return queuestate.Capacity{}, false
	}
	c := *p
	c.Amount.Resources = slices.Clone(c.Amount.Resources)
	return c, true
}

// measureCapacity keeps the last result if the machine's memory cannot be read.
func (m *Meter) measureCapacity() {
	set := m.cfg.Resources
	a := queuestate.Amount{CPUs: cmp.Or(set.CPUs, m.wholeCPUs()), Memory: cmp.Or(set.Memory, m.jobsMemory()), Resources: slices.Clone(set.Resources)}
	if a.Memory == 0 {
		return
	}
	// Nodes that share a machine would each hand out the same GPUs.
	if m.cfg.Share == 0 && !slices.ContainsFunc(a.Resources, func(r queuestate.Resource) bool { return r.Name == queuestate.GPU }) {
		a.Resources = append(a.Resources, queuestate.Resource{Name: queuestate.GPU, Count: m.gpus()})
	}
	if a.Resources = slices.DeleteFunc(a.Resources, func(r queuestate.Resource) bool { return r.Count == 0 }); len(a.Resources) == 0 {
		a.Resources = nil // as after decoding
	}
	slices.SortFunc(a.Resources, func(a, b queuestate.Resource) int { return cmp.Compare(a.Name, b.Name) })
	m.capacity.Store(&queuestate.Capacity{Node: m.cfg.Node, Amount: a, Processor: runtime.GOARCH})
}

// wholeCPUs returns the processors that jobs may keep busy, and at least one.
func (m *Meter) wholeCPUs() queuestate.CPUs {
	cpus := m.cpus * cmp.Or(m.cfg.Share, 1)
	if m.cpuLimit.ok {
		cpus = min(cpus, m.cpuLimit.cpus)
	}
	return max(queuestate.CPUs(cpus+1e-6), 1) * queuestate.CPU // 100 * 0.29 is just below 29
}

// jobsMemory returns the bytes that jobs may use, or 0 if the machine's memory is unknown.
func (m *Meter) jobsMemory() int64 {
	total := m.proc.Memory().Total
	if total == 0 {
		return 0
	}
	bytes := cgroup.JobsMemory(total)
	switch l := m.memLimit; {
	case m.cfg.Share > 0:
		bytes = uint64(float64(bytes) * m.cfg.Share)
	case l.ok && m.group.v2 && m.cfg.Jobs != "" && l.rel != "/":
		bytes = min(bytes, l.bytes)
	case l.ok: // the daemon shares this limit, as in a container
		bytes = min(bytes, cgroup.JobsMemory(l.bytes))
	}
	return int64(max(bytes-bytes%memoryStep, memoryStep))
}

// gpus counts the NVIDIA GPUs that have both a driver and a device file. A container sees the driver's entries of
// all the machine's GPUs, and device files can outlive a driver.
func (m *Meter) gpus() uint32 {
	driven, _ := os.ReadDir(m.cfg.proc + "/driver/nvidia/gpus")
	if len(driven) == 0 {
		return 0
	}
	files, _ := os.ReadDir(m.cfg.dev)
	files = slices.DeleteFunc(files, func(e os.DirEntry) bool {
		number, ok := strings.CutPrefix(e.Name(), "nvidia")
		_, err := strconv.ParseUint(number, 10, 32)
		return !ok || err != nil
	})
	count := uint32(min(len(driven), len(files)))
	if m.cfg.WholeGPUs != nil && count > 0 {
		count = min(count, m.cfg.WholeGPUs())
	}
	return count
}
