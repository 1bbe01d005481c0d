package outage

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
)

type space struct{}

func (space) Key(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

func TestIndexFollowsChanges(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	must(err)
	defer db.Close()
	var machine state.Machine
	var seq uint64
	do := func(c state.Command) *state.Result {
		seq++
		c.Who, c.Client, c.Seq, c.Acked, c.Now = principal.Of(1), 1, seq, seq, int64(seq)
		b := db.NewIndexedBatch()
		defer b.Close()
		res := machine.ApplyTo(b, space{}, seq, wire.MustMarshal(c))
		must(b.Commit(pebble.NoSync))
		return res
	}
	queue := func(c queuestate.Command) *state.Result { return do(state.QueueCommand(c)) }
	do(state.Command{Init: &state.Init{Name: "test"}})
	do(state.Command{UpdateMember: &state.UpdateMember{Node: 1, Rules: state.Rules}})

	v, rng, kinds := state.NewView(db, space{}), rand.New(rand.NewPCG(1, 1)), map[kind]bool{}
	var x index
	var last ids.Job
	for i := range 600 {
		switch job := last + ids.Job(rng.IntN(3)); rng.IntN(8) {
		case 0:
			s := queuestate.Submission{Array: []queuestate.Range{{Last: 2, Step: 1}},
				Request: queuestate.Request{Each: queuestate.Amount{CPUs: 1}, Nodes: 1, NoRestart: i%2 == 0}}
			last = queue(queuestate.Command{Submit: &queuestate.Submit{Submission: s, Launch: []byte{1}}}).FirstJob
		case 1, 2, 3:
			info, _ := v.Info()
			queue(queuestate.Command{Decision: &queuestate.Decision{Epoch: info.Queue.Epoch, Starts: []queuestate.Start{{Job: job, Nodes: []ids.Node{1}}}}})
		case 4:
			queue(queuestate.Command{Change: &queuestate.Change{Job: job, Op: queuestate.Op(1 + rng.IntN(5))}})
		default:
			j, _ := v.Job(job)
			j.State = jobstate.State(1 + rng.IntN(3))
			do(state.Report(j))
		}
		nodes := map[ids.Node]bool{1: i%100 != 50}
		var fresh index
		must(fresh.update(v, nodes))
		if must(x.update(v, nodes)); !reflect.DeepEqual(x, fresh) || !nodes[1] && len(x.jobs) > 0 {
			t.Fatalf("step %d: the index is %+v, and a new one %+v", i, x, fresh)
		}
		before := maps.Clone(x.jobs)
		queue(queuestate.Command{Capacity: &queuestate.Capacity{Amount: queuestate.Amount{Memory: int64(i)}}})
		if must(x.update(v, nodes)); !maps.Equal(x.jobs, before) {
			t.Fatalf("step %d: unchanged jobs were read again", i)
		}
		for _, e := range x.jobs {
			kinds[e.kind] = true
		}
	}
	if len(kinds) < 3 {
		t.Errorf("only the kinds %v occurred", kinds)
	}
}
