package agent

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Used returns the jobs that run here with only their CPU time measured, which costs far less than Jobs. It also
// returns the CPU times of the jobs that have ended here recently.
func (m *Manager) Used() (running []proto.JobInfo, ended []time.Duration) {
	m.mu.Lock()
	js := slices.Collect(maps.Values(m.jobs))
	for _, r := range m.ended {
		if r.Node == m.cfg.Self && r.State == jobstate.Exited && !proto.IsWorker(&r) {
			ended = append(ended, time.Duration(r.CPU))
		}
	}
	m.mu.Unlock()
	for _, j := range js {
		if r := j.record(); j.task.PID() != 0 && r.State == jobstate.Running && j.here() {
			running = append(running, proto.JobInfo{Record: r, Moving: j.move.Status(), CPU: int64(j.task.CPU())})
		}
	}
	return running, ended
}

// Hindrance says why a job that runs here must not move to a node automatically, or returns "".
func (m *Manager) Hindrance(ctx context.Context, id ids.Job, to ids.Node) string {
	j, _, _ := m.find(id)
	if j == nil {
		return "the job is not running on this node"
	}
	if j.orders.pinsScript() {
		return scriptStays
	}
	why, holds := m.moves.Obstacle(movable{j}, false)
	if why = cmp.Or(why, holds.Tied); why != "" {
		return why
	}
	if warnings, safe := holds.Risks.At(migrate.DeviceAt(ctx, m.cfg.RPC, to)); !safe {
		return strings.Join(warnings, "; ")
	}
	return ""
}

// scriptStays is the reason for queueOrders.pinsScript.
const scriptStays = "it is a Slurm or PBS script; to allow automatic moves, use sbatch --movable, Movable=YES on its partition, or unum balance on"

// StaysUnasked reports whether a job of this node is a Slurm or PBS script whose automatic moves nobody has allowed.
// Unlike Hindrance, it does not inspect the job's processes.
func (m *Manager) StaysUnasked(id ids.Job) bool {
	j, _, _ := m.find(id)
	return j != nil && j.orders.pinsScript()
}
