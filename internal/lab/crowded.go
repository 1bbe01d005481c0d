package lab

import (
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/cgroup"
)

const (
	// nodesPerCPU is the number of nodes for each processor beyond which a lab is crowded.
	nodesPerCPU = 8
	// firstVoters is how many of the first nodes become the voters of the cluster state and the root volume.
	firstVoters = 5
	// crowdedSlack is the daemons' timer slack in a crowded lab. Wake-ups are most of what an idle daemon costs.
	crowdedSlack = 5 * time.Millisecond
)

// crowded reports whether the nodes can saturate the host's processors with little work.
func (s *state) crowded() bool { return len(s.Nodes) > nodesPerCPU*runtime.NumCPU() }

// favourVoter gives each voter of a crowded lab as much CPU time as a fifth of the nodes together. A leader serves all
// nodes. On a real machine it has its own processors; with an equal share here, it starves and loses its sessions.
func (s *state) favourVoter(n *nodeState, cgroups []string) {
	if !s.crowded() || n.Index > firstVoters {
		return
	}
	for _, d := range cgroups {
		_ = cgroup.Dir(d).WeighCPU(max(1, len(s.Nodes)/firstVoters)) // only the hierarchy with the CPU controller accepts it
	}
}

// coarsenTimers makes the processes that this goroutine starts inherit crowdedSlack, until it calls restore.
func coarsenTimers() (restore func()) {
	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(crowdedSlack), 0, 0, 0) // cannot fail
	return func() {
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0)
		runtime.UnlockOSThread()
	}
}
