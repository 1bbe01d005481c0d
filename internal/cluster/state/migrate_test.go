package state

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// movers returns a record of four nodes, in which job 1 runs on node 2.
func movers(t fataler, restart bool) *replica {
	r := founded(t)
	r.must(Command{AddToken: &Token{ID: TokenID{7}, Expires: 1000, Uses: 9, Role: RoleStore}})
	for n := byte(2); n <= 4; n++ {
		r.must(Command{AddMember: &AddMember{Token: TokenID{7}, Key: KeyHash{n}, Addr: "x:1", Now: 200}})
	}
	r.must(Command{GrantJobs: 1})
	j := running(1, 2, 0)
	if j.Restart = restart; restart {
		j.Again = []byte("launch")
	}
	if class := r.report(2, j); class != 0 {
		t.Fatalf("%v", class)
	}
	return r
}

func running(inc ids.Incarnation, node ids.Node, move uint64) Job {
	return Job{ID: 1, Incarnation: inc, Home: 1, Node: node, State: JobRunning, Move: move}
}

func (j Job) offered(to ids.Node, move uint64) Job {
	j.Offer = &Offer{to, move}
	return j
}

func (j Job) in(s JobState) Job {
	j.State = s
	return j
}

func (r *replica) report(from ids.Node, j Job) errs.Class {
	return errs.Class(r.must2(Command{Who: principal.Of(from), PutJobs: []Job{j}}).Jobs[0].Err)
}

func TestMove(t *testing.T) {
	for _, restart := range []bool{false, true} {
		r := movers(t, restart)
		defer r.close()
		old, taken, back := running(1, 2, 0), running(2, 3, 11), running(3, 2, 11)
		for i, c := range []struct {
			from ids.Node
			job  Job
			want errs.Class
			is   Job // what is kept then
		}{
			{3, running(2, 3, 10), errs.Stale, old}, // it was not offered
			{1, old.offered(3, 10), 0, old},         // its home cannot offer it
			{3, running(2, 3, 10), errs.Stale, old},
			{2, old.offered(3, 10), 0, old},
			{2, old.offered(0, 10), 0, old},
			{3, running(2, 3, 10), errs.Stale, old}, // it was taken back
			{2, old.offered(3, 11), 0, old},
			{3, running(2, 3, 10), errs.Stale, old}, // that was the offer before
			{4, running(2, 4, 11), errs.Stale, old},
			{3, running(3, 3, 11), errs.Stale, old},
			{1, taken, errs.Stale, old}, // nobody takes it for another
			{3, taken.in(JobLost), errs.Stale, old},
			{3, taken.offered(2, 11), 0, taken},
			{3, taken.offered(2, 11), 0, taken}, // told twice
			{2, old.offered(0, 11), errs.Stale, taken},
			{2, old.in(JobKilled), errs.Stale, taken},
			{1, old.in(JobLost), errs.Stale, taken},
			{2, back, 0, back}, // it did not begin there
			{3, taken.in(JobLost), errs.Stale, back},
			{2, running(3, 2, 0).in(JobExited), 0, back.in(JobExited)},
		} {
			if got := r.report(c.from, c.job); got != c.want {
				t.Fatalf("%d: got %v, want %v", i, got, c.want)
			}
			got, err := r.view().Job(1)
			if err != nil || got.Incarnation != c.is.Incarnation || got.Node != c.is.Node || got.State != c.is.State || got.Move != c.is.Move ||
				got.Moves != uint64(got.Incarnation-1) || got.Restart != restart {
				t.Fatalf("%d: %+v %v", i, got, err)
			}
		}
		r.must(Command{Who: principal.Of(1), DropJob: 1})
		for _, j := range []Job{old.offered(0, 11), taken, back.offered(3, 12)} {
			if got := r.report(j.Node, j); got != errs.Stale {
				t.Errorf("%+v of a job that is forgotten: %v", j, got)
			}
		}
		r.replay()
	}
}

// TestOneOwner has offers, their taking and taking back, losses and ends come in any order, late and
// twice. Of each incarnation one node is told that it has it, and none is of one that is over.
func TestOneOwner(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		restart := rapid.Bool().Draw(t, "restart")
		r := movers(t, restart)
		defer r.close()
		type report struct {
			from ids.Node
			job  Job
		}
		var sent []report
		owners := map[ids.Incarnation]ids.Node{1: 2}
		was, moves := running(1, 2, 0), uint64(0)
		for step := range uint64(rapid.IntRange(1, 60).Draw(t, "steps")) {
			mine, to, move := running(was.Incarnation, was.Node, was.Move), ids.Node(rapid.IntRange(2, 4).Draw(t, "to")), step+1
			var m report
			switch act := rapid.IntRange(0, 19).Draw(t, "act"); {
			case was.State == JobWaiting && act < 10 && was.Node == 0:
				m = report{1, running(was.Incarnation, to, 0).in(JobWaiting)}
			case was.State == JobWaiting && act < 10:
				m = report{was.Node, mine}
			case was.State == JobRunning && act < 6 && to != was.Node:
				m = report{was.Node, mine.offered(to, move)}
				next := running(was.Incarnation+1, to, move)
				sent = append(sent, report{was.Node, mine.offered(0, move)}, report{to, next.in(JobLost)}, report{to, next.offered(was.Node, move)})
			case was.State == JobRunning && act == 6:
				m = report{1, mine.in(JobLost)}
			case was.State == JobRunning && act == 7 && step > 10:
				m = report{was.Node, mine.in(JobExited)}
			case was.State == JobRunning && was.Offer != nil && act == 8:
				m = report{was.Offer.To, running(was.Incarnation+1, was.Offer.To, was.Offer.Move)}
			case len(sent) > 0:
				m = sent[len(sent)-1-rapid.IntRange(0, len(sent)-1).Draw(t, "late")]
			default:
				continue
			}
			// A standing offer is taken; and an owner that takes one back keeps the job.
			takes := was.State == JobRunning && m.job.State == JobRunning && m.job.Incarnation == was.Incarnation+1 && was.Offer != nil && *was.Offer == Offer{m.from, m.job.Move}
			keeps := was.State == JobRunning && m.job.State == JobRunning && m.job.Incarnation == was.Incarnation && m.from == was.Node && m.job.Move == was.Move
			class := r.report(m.from, m.job)
			now, err := r.view().Job(1)
			if takes {
				moves++
			}
			if err != nil || (takes || keeps) && class != 0 || now.Moves != moves || now.Incarnation < was.Incarnation || now.Restart != restart {
				t.Fatalf("%+v after %+v: %v, %+v, %v", m, was, class, now, err)
			}
			if class == 0 && m.job.State == JobRunning {
				if owners[now.Incarnation] == 0 {
					owners[now.Incarnation] = m.from
				}
				if owners[now.Incarnation] != m.from || now.Node != m.from || now.Incarnation != m.job.Incarnation || !takes && !keeps && was.State != JobWaiting ||
					m.job.Offer != nil && m.job.Offer.To == 0 && now.Offer != nil {
					t.Fatalf("%+v after %+v is accepted: %+v", m, was, now)
				}
			}
			if now.State == JobWaiting {
				waiting, err := r.view().Waiting()
				if err != nil || len(waiting) != 1 || string(waiting[0].Again) != "launch" || was.State == JobRunning && !slices.Contains(now.Before, was.Node) {
					t.Fatalf("after %+v there wait %+v, %v", was, waiting, err)
				}
			}
			was = now
		}
		if was.State.Finished() {
			r.must(Command{Who: principal.Of(1), DropJob: 1})
			for _, m := range sent {
				if m.job.State == JobRunning && r.report(m.from, m.job) != errs.Stale {
					t.Fatalf("%+v has a job run that is forgotten", m)
				}
			}
		}
	})
}
