package view

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
)

// RecordOf returns the part of a job's record that the API shows.
func RecordOf(p *api.Job) jobstate.Job {
	r := jobstate.Job{
		ID: ids.Job(p.Id), Incarnation: ids.Incarnation(p.Incarnation), Home: ids.Node(p.Home), Node: ids.Node(p.Node), State: jobstate.State(p.State), Code: int(p.Code), Signal: int(p.Signal), CPU: int64(p.Cpu.AsDuration()), Text: p.Text, Past: p.Past, Moves: p.Moves,
		Spec:  jobstate.Spec{UID: p.Uid, Argv: p.Argv, Cwd: p.Cwd, Detached: p.Detached, Name: p.Name},
		Local: jobstate.Local{Parent: ids.Job(p.Parent)},
	}
	if p.Start != nil {
		r.Start = p.Start.AsTime().UnixNano()
	}
	if p.End != nil {
		r.End = p.End.AsTime().UnixNano()
	}
	return r
}
