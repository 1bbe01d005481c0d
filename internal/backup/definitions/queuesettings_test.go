package definitions

import (
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
)

func TestFailedTasksStayKnown(t *testing.T) {
	r, array := newRig(t, "same", "ana:x:1000:"), submission("array")
	array.Submission.Array = queuestate.Ranges{{First: 1, Last: 3, Step: 1}}
	id := r.queue(queuestate.Command{Submit: array})
	r.queue(queuestate.Command{Decision: &queuestate.Decision{Starts: []queuestate.Start{{Job: id + 1, Nodes: []ids.Node{1}}, {Job: id + 2, Nodes: []ids.Node{1}}}}})
	for code, job := range []ids.Job{id + 1, id + 2} {
		ended := must(r.view().Job(job))
		ended.State, ended.Code = jobstate.Exited, code
		r.node(state.Report(ended))
	}
	s := r.export(nil).Jobs[0].Submission
	same(t, "completed and dropped", []any{s.Completed, s.Indexes(s.Dropped)}, []any{1, queuestate.Ranges{{First: 2, Last: 2, Step: 1}}})
}

func TestQueueSettingsAndUpdatedDependencies(t *testing.T) {
	old := newRig(t, "same", "ana:x:1000:")
	old.addVolume("v")
	old.put(state.Object{Kind: state.QueueSettingsObject, Name: state.QueueSettingsName, Value: wire.MustMarshal(queuestate.Settings{
		Partitions: []queuestate.Partition{{Name: "gpu", Nodes: []ids.Node{1, 7}, MaxTime: hour}}, Licenses: []queuestate.Resource{{Name: "matlab", Count: 2}}})})
	early := old.queue(queuestate.Command{Submit: submission("early")})
	late, gone := old.queue(queuestate.Command{Submit: submission("late")}), old.queue(queuestate.Command{Submit: submission("gone")})
	old.queue(queuestate.Command{Change: &queuestate.Change{Op: queuestate.OpCancel, Job: gone}})
	old.queue(queuestate.Command{Update: &queuestate.Update{Job: early, After: &queuestate.Waiting{After: []queuestate.Dependency{{Job: gone}, {Job: late}}, AnyOf: true}}})

	r := newRig(t, "same", "ana:x:1000:")
	mentions(t, must(r.restore(old.export(&old.key))), "partition gpu: this cluster has 1 of its 2 nodes")
	settings, _, _ := r.view().QueueSettings()
	same(t, "settings", []any{settings.Partitions[0].Nodes, settings.Partitions[0].MaxTime, settings.Licenses[0].Count}, []any{"[n1]", hour, 2})
	jobs := must(r.view().Queue()).Submissions
	same(t, "dependency on a later job", jobs[0].Request.After, []queuestate.Dependency{{Job: jobs[1].ID}})
}
