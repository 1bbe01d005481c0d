package load

import (
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/policy"
)

// ToAPI returns loads as the control API shows them.
func ToAPI(ls []policy.Load) []*api.Load {
	out := make([]*api.Load, 0, len(ls))
	for _, l := range ls {
		out = append(out, &api.Load{Node: uint64(l.Node), Cpus: l.CPUs, Speed: l.Speed, Runnable: l.Runnable + l.PendingJobs, CpuUsed: l.Used,
			MemoryTotal: l.MemTotal, MemoryUsed: l.MemUsed + l.PendingMemory, DiskTotal: l.DiskTotal, DiskUsed: l.DiskUsed,
			NetworkMax: l.NetMax, NetworkUsed: l.NetUsed, MemoryStall: l.MemStall, Age: durationpb.New(l.Age), Processor: api.Text(l.Processor)})
	}
	return out
}

// FromAPI returns loads as sched has them.
func FromAPI(ls []*api.Load) []policy.Load {
	out := make([]policy.Load, 0, len(ls))
	for _, l := range ls {
		out = append(out, policy.Load{Node: ids.Node(l.Node), CPUs: l.Cpus, Speed: l.Speed, Runnable: l.Runnable, Used: l.CpuUsed,
			MemTotal: l.MemoryTotal, MemUsed: l.MemoryUsed, DiskTotal: l.DiskTotal, DiskUsed: l.DiskUsed,
			NetMax: l.NetworkMax, NetUsed: l.NetworkUsed, MemStall: l.MemoryStall, Age: l.Age.AsDuration(), Processor: l.Processor})
	}
	return out
}
