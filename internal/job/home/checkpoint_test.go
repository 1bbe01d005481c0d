package home

import (
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/checkpoint/pagestore"
	"github.com/unum-os/unum/internal/job/proto"
)

// laggingCluster is a cluster state that has every job as running on n2, and that node, which knows better.
type laggingCluster struct {
	proto.RPC
	proto.Registry
	onNode jobstate.State
}

func (laggingCluster) Get(_ context.Context, id ids.Job) (jobstate.Job, error) {
	return jobstate.Job{ID: id, Node: 2, State: jobstate.Running}, nil
}

func (c laggingCluster) Call(_ context.Context, to ids.Node, _ string, req any, _ []byte, resp any) ([]byte, error) {
	resp.(*proto.ListResp).Jobs = []proto.JobInfo{{Record: jobstate.Job{ID: req.(proto.ListReq).Job, Node: to, State: c.onNode}}}
	return nil, nil
}

// A restore may follow a wait at once.
func TestRestoreAsksTheNodeForTheEnd(t *testing.T) {
	saved := checkpoint.Saved{Checkpoint: &pagestore.Checkpoint{}}
	saved.Job = 7
	for state, want := range map[jobstate.State]errs.Class{jobstate.Running: errs.Busy, jobstate.Exited: errs.NotFound} { // it has no checkpoint
		cluster := laggingCluster{onNode: state}
		h := &Home{cfg: Config{RPC: cluster, Registry: cluster}}
		if err := h.restorable(t.Context(), saved, false); !errs.Has(err, want) {
			t.Errorf("%v on its node: %v", state, err)
		}
	}
}
