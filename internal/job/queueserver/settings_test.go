package queueserver

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/sched/queue"
)

type space struct{}

func (space) Key(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

// replica is the state of a cluster of one node.
type replica struct {
	t       *testing.T
	db      *pebble.DB
	machine state.Machine
	index   uint64
	now     int64
}

func newReplica(t *testing.T) *replica {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	r := &replica{t: t, db: db, now: qs.Hour}
	r.apply(state.Command{Init: &state.Init{Name: "test"}})
	r.apply(state.Command{UpdateMember: &state.UpdateMember{Node: 1, Rules: state.Rules}})
	return r
}

func (r *replica) view() state.View { return state.NewView(r.db, space{}) }

func (r *replica) apply(c state.Command) ids.Job {
	r.t.Helper()
	r.index++
	c.Who, c.Client, c.Seq, c.Acked, c.Now = principal.Of(1), 1, r.index, r.index, r.now
	b := r.db.NewIndexedBatch()
	defer b.Close()
	res := r.machine.ApplyTo(b, space{}, r.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil || res.Refusal.Err != 0 {
		r.t.Fatal(err, res.Refusal)
	}
	return res.FirstJob
}

func (r *replica) do(c qs.Command) ids.Job { return r.apply(state.QueueCommand(c)) }

func (r *replica) submit(s qs.Submission) ids.Job {
	s.Request.Each.CPUs, s.Request.Nodes = 1, 1
	return r.do(qs.Command{Submit: &qs.Submit{Submission: s, Launch: []byte{1}}})
}

func (r *replica) cancel(job ids.Job) {
	r.do(qs.Command{Change: &qs.Change{Op: qs.OpCancel, Job: job}})
}

func (r *replica) start(job ids.Job) {
	info, _ := r.view().Info()
	r.do(qs.Command{Decision: &qs.Decision{Epoch: info.Queue.Epoch, Starts: []qs.Start{{Job: job, Nodes: []ids.Node{1}}}}})
}

func (r *replica) end(job ids.Job, code int) {
	j, _ := r.view().Job(job)
	j.State, j.Code = jobstate.Exited, code
	r.apply(state.Report(j))
}

func waitsFor(job ids.Job, when qs.Condition) qs.Submission {
	return qs.Submission{Request: qs.Request{After: []qs.Dependency{{Job: job, When: when}}}}
}

func TestProgressOfDependencies(t *testing.T) {
	r, reader := newReplica(t), new(reader)
	array := r.submit(qs.Submission{Array: qs.Ranges{{First: 1, Last: 4, Step: 1}}})
	r.submit(waitsFor(array, qs.AfterCorresponding))
	r.submit(waitsFor(array, qs.AfterStart))
	r.submit(waitsFor(array+2, qs.AfterStart))
	expect := func(want string) {
		t.Helper()
		in := &queue.Inputs{}
		in.Queue, _ = r.view().Queue()
		err := reader.addProgress(in, r.view())
		if got := fmt.Sprint(in.Arrays[array].Completed, in.Arrays[array].Failed, in.Starts[array]/qs.Hour, in.Starts[array+2]/qs.Hour); got != want || err != nil {
			t.Errorf("got %s, want %s: %v", got, want, err)
		}
	}
	r.start(array + 1)
	expect("[] [] 0 0")
	r.start(array + 2)
	r.end(array+2, 0)
	expect("[{1 1 1}] [] 0 1")
	r.end(array+1, 1)
	r.cancel(array + 4)
	expect("[{1 1 1}] [{0 0 1} {3 3 1}] 0 1")
	r.now += qs.Hour
	r.start(array + 3)
	r.end(array+3, 0)
	expect("[{1 2 1}] [{0 0 1} {3 3 1}] 2 1")
}

func TestCircularDependency(t *testing.T) {
	r := newReplica(t)
	a, other := r.submit(qs.Submission{}), r.submit(qs.Submission{})
	c := r.submit(waitsFor(r.submit(waitsFor(a, qs.AfterOK)), qs.AfterAny))
	for on, circular := range map[ids.Job]bool{a: true, c: true, other: false} {
		if err := checkCycle(r.view(), a, []qs.Dependency{{Job: on}}); (err != nil) != circular {
			t.Errorf("job %d: %v", on, err)
		}
	}
}

func TestChoosePartitions(t *testing.T) {
	settings := &qs.Settings{Partitions: []qs.Partition{{Name: "all", Default: true}, {Name: "gpu", Groups: []qs.Party{{ID: 50, Name: "ml"}}}, {Name: "old", Closed: true}}}
	ana, member := socket.Cred{UID: 1, GID: 1}, socket.Cred{UID: 2, GID: 2, Groups: []uint32{50}}
	for _, c := range []struct {
		list   string
		caller socket.Cred
		want   string
	}{
		{"", ana, "[all]"}, {"gpu", ana, "only for the groups ml"}, {"gpu,all,all", ana, "[all]"}, {"gpu, all", member, "[gpu all]"},
		{"gpu", socket.Cred{}, "[gpu]"}, {"old", ana, "accepts no jobs"}, {"all,typo\n", ana, `invalid partition "typo\n": the cluster has all, gpu, old`},
	} {
		if chosen, err := choosePartitions(settings, c.list, c.caller); !strings.Contains(fmt.Sprint(chosen, err), c.want) || (err == nil) != (chosen != nil) {
			t.Errorf("%q: %q and %v, want %s", c.list, chosen, err, c.want)
		}
	}
	if chosen, err := choosePartitions(&qs.Settings{}, "anything", ana); chosen != nil || err != nil {
		t.Errorf("without partitions: %q, %v", chosen, err)
	}
	settings.Reservations = []qs.Reservation{{Name: "course", Groups: settings.Partitions[1].Groups}}
	if mayReserve(settings, "course", member) != nil || !errs.Has(mayReserve(settings, "course", ana), errs.Permission) {
		t.Error("the reservation is for the wrong users")
	}
}

func TestSettingsEdits(t *testing.T) {
	e := &settingsEdit{now: qs.Hour}
	const create, update, remove = api.ChangeSiteRequest_CREATE, api.ChangeSiteRequest_UPDATE, api.ChangeSiteRequest_DELETE
	do := func(op api.ChangeSiteRequest_Op, p qs.Partition, want errs.Class) {
		t.Helper()
		if e.op = op; want == 0 {
			if err := e.partition(p); err != nil {
				t.Fatal(err)
			}
		} else if err := e.partition(p); !errs.Has(err, want) {
			t.Fatalf("%v %s: %v, want class %v", op, p.Name, err, want)
		}
	}
	do(create, qs.Partition{Name: "b", Default: true}, 0)
	do(create, qs.Partition{Name: "a", Default: true}, 0)
	if p := e.settings.Partitions; p[0].Name != "a" || !p[0].Default || p[1].Default {
		t.Errorf("%+v", p)
	}
	do(create, qs.Partition{Name: "a"}, errs.Exists)
	do(create, qs.Partition{Name: "a,b"}, errs.Invalid)
	do(update, qs.Partition{Name: "c"}, errs.NotFound)
	e.queue.Submissions = []qs.Submission{{Request: qs.Request{Partitions: []string{"a", "b"}}}}
	do(remove, qs.Partition{Name: "a"}, 0)
	do(remove, qs.Partition{Name: "b"}, errs.Busy)

	e.op, e.remarks = create, nil
	e.queue.Submissions = []qs.Submission{{ID: 5, Pending: qs.Ranges{{Step: 1}}, Promise: &qs.Promise{Nodes: []ids.Node{1}}, Request: qs.Request{Deadline: 3 * qs.Hour}}}
	if err := e.reservation(qs.Reservation{Name: "r", Nodes: []ids.Node{1}, Start: 2 * qs.Hour, End: 4 * qs.Hour}); err != nil || !strings.Contains(fmt.Sprint(e.remarks), "job 5, were promised") {
		t.Errorf("%q, %v", e.remarks, err)
	}

	e.settings.Reservations = []qs.Reservation{{Name: "x", Nodes: []ids.Node{1, 2}, Start: 1, End: 5}, {Name: "y", Nodes: []ids.Node{2}, Start: 5, End: 9}}
	if err := e.settings.Check(); err != nil {
		t.Error(err)
	}
	if e.settings.Reservations[1].Start--; !errs.Has(e.settings.Check(), errs.Exists) {
		t.Error("two reservations have the same node")
	}
}

func TestDefaultMemoryUnderALimit(t *testing.T) {
	const gib = 1 << 30
	nodes := []qs.Capacity{{Amount: qs.Amount{CPUs: 8 * qs.CPU, Memory: 32 * gib}}}
	for _, c := range []struct {
		limit, each qs.Amount
		width       uint32
		want        int64
	}{
		{qs.Amount{CPUs: qs.CPU}, qs.Amount{CPUs: qs.CPU}, 1, 0},
		{qs.Amount{Memory: gib}, qs.Amount{CPUs: qs.CPU, Memory: 5}, 1, 5},
		{qs.Amount{Memory: gib}, qs.Amount{CPUs: qs.CPU}, 2, gib / 2},
		{qs.Amount{Memory: 64 * gib}, qs.Amount{CPUs: 2 * qs.CPU}, 1, 8 * gib},
		{qs.Amount{CPUs: 16 * qs.CPU, Memory: 16 * gib}, qs.Amount{CPUs: 2 * qs.CPU}, 1, 2 * gib},
	} {
		q := qs.Request{Each: c.each, Nodes: c.width}
		if limitMemory(&q, qs.Holding{Amount: c.limit}, nodes); q.Each.Memory != c.want {
			t.Errorf("%+v: %d", c, q.Each.Memory)
		}
	}
}
