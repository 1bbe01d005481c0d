package node

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
)

func TestPreparationOfARestart(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	f := newFleet(t, state.RoleStore, state.RoleStore)
	awaitVoters(t, f.node[1], 1, 2, 3)
	leader, _ := f.node[1].state.Group().Leader()
	goes, stays, third := f.node[leader], f.node[leader%3+1], f.node[(leader+1)%3+1]
	testenv.Await(t, "all nodes have sessions", func() bool { return goes.fs.tree.Ready() && stays.fs.tree.Ready() && third.fs.tree.Ready() })

	// An announcement that is committed during the fence may have extended leases too.
	if stays.job.restarts.Outlast(f.ctx, third.id, func() bool { return third.announceRestart() == nil }) || !stays.job.restarts.Expected(third.id) {
		t.Error("a fence has overtaken an announcement")
	}

	if goes.job.restarts.Expected(stays.id) {
		t.Error("a restart is expected without an announcement")
	}

	if goes.restart.run(goes); goes.replicas.Led() != 0 {
		t.Errorf("the node still leads %d groups", goes.replicas.Led())
	}
	f.stop(goes.id)
	const job = 77
	awaitFence(t, f.ctx, stays, goes.id, job)
	if stays.job.fenceJob(f.ctx, goes.id, job, 1) || stays.job.sessionless(f.ctx, goes.id) {
		t.Error("the node's jobs count as stopped while their extended leases last")
	}
}
