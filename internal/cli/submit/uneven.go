package submit

import (
	"cmp"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
)

// allowUneven lets the scheduler give the nodes different numbers of tasks, if nothing else describes a node.
func (j *job) allowUneven() {
	s, r := &j.shape, j.req
	most := min(cmp.Or(s.maxNodes, s.listed, maxCount), s.tasks, queuestate.MaxNodes)
	if most <= int64(r.Nodes) || j.local || !r.SlurmVariables || s.tasksPerNode+s.minCPUs+s.milliCPUs > 0 || len(r.Each.Resources) > 0 ||
		r.Exclusive || r.PbsVariables || s.memory.per == perJob {
		return
	}
	cpus := max(s.cpusPerTask, 1)
	r.SplitTasks, r.SplitNodes, r.SplitEach = uint32(s.tasks), uint32(most), &api.Amount{MilliCpus: cpus * milli}
	if s.memory.per == perCPU {
		r.SplitEach.MemoryBytes = saturatedProduct(s.memory.bytes, cpus)
	}
}
