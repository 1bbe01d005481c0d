package agent

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/consent"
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

// explainAutomaticMoves adds what holds for automatic moves to the result of migrate.Service.Obstacle. They keep the
// job's files, so they have other obstacles than unum migrate. tied is as in proto.JobInfo.
func (j *job) explainAutomaticMoves(obstacle string, holds inspect.Survey) (_, tied string, _ inspect.Survey) {
	tied, automatic := j.m.moves.Hindrance(movable{j})
	if obstacle != "" && tied == "" {
		obstacle += "; an automatic move is still possible, because it keeps the job's files where they are"
	}
	if len(automatic.PIDs) > 0 {
		holds = automatic
	}
	return obstacle, tied, holds
}

// Hindrance says why a job that runs here must not move to a node automatically, or returns "".
func (m *Manager) Hindrance(ctx context.Context, id ids.Job, to ids.Node) string {
	j, _, _ := m.find(id)
	if j == nil {
		return "the job is not running on this node"
	}
	if why := m.moveSettings().WhyNotEvacuate(j.orders.mobility()); why != "" {
		return why
	}
	why, holds := m.moves.Hindrance(movable{j})
	if why != "" {
		return why
	}
	if warnings, safe := holds.Risks.At(migrate.DeviceAt(ctx, m.cfg.RPC, to)); !safe {
		return strings.Join(warnings, "; ")
	}
	return ""
}

// Mobility returns what decides whether a job of this node may be moved automatically. Unlike Hindrance, it does not
// inspect the job's processes.
func (m *Manager) Mobility(id ids.Job) consent.Job {
	if j, _, _ := m.find(id); j != nil {
		return j.orders.mobility()
	}
	return consent.Job{}
}

func (m *Manager) moveSettings() *consent.Settings {
	if m.cfg.MoveSettings == nil {
		return &consent.Settings{}
	}
	return new(m.cfg.MoveSettings())
}
