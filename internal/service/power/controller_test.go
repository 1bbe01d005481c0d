package power

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	rules "github.com/unum-os/unum/internal/sched/power"
)

// Such a job is given up only when an awake node can take it, so it must wake one while it still counts as running.
func TestJobOfDeadNodeNeedsANode(t *testing.T) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	b, space := db.NewIndexedBatch(), multiraft.NewSpace(1)
	defer b.Close()
	plain := jobstate.Job{ID: 1, Incarnation: 1, Home: 1, Node: 1, State: jobstate.Running}
	restartable := plain
	restartable.ID, restartable.Spec = 2, jobstate.Spec{Detached: true, Restart: true, Again: []byte("launch")}
	for i, c := range []state.Command{
		{Init: &state.Init{ClusterID: [16]byte{1}, Name: "unum", CACert: []byte("cert"), Hostname: "a", Addr: "a:7400", Key: state.KeyHash{1}, Now: 1}},
		{GrantJobs: 2},
		state.Report(plain, restartable),
	} {
		c.Who, c.Client, c.Seq = principal.Of(1), 1, uint64(i+1)
		if err := new(state.Machine).ApplyTo(b, space, c.Seq, wire.MustMarshal(c)).Refusal.Error("", ""); err != nil {
			t.Fatal(err)
		}
	}
	v := state.NewView(b, space)
	if jobs, err := needNodes(v, []rules.Node{{ID: 1, Alive: true}, {ID: 2}}); err != nil || len(jobs) != 0 {
		t.Errorf("with their node alive: %+v, %v", jobs, err)
	}
	if jobs, err := needNodes(v, []rules.Node{{ID: 1}}); err != nil || len(jobs) != 1 || jobs[0].ID != 2 || string(jobs[0].Spec.Again) != "launch" {
		t.Errorf("with their node dead: %+v, %v", jobs, err)
	}
}
