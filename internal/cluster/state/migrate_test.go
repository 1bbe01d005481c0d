package state

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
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
	if j.Spec.Restart = restart; restart {
		j.Spec.Again = []byte("launch")
	}
	if class := r.report(2, j); class != 0 {
		t.Fatalf("%v", class)
	}
	return r
}

func running(inc ids.Incarnation, node ids.Node, move uint64) jobstate.Job {
	return jobstate.Job{ID: 1, Incarnation: inc, Home: 1, Node: node, State: jobstate.Running, Move: move}
}

func offered(j jobstate.Job, to ids.Node, move uint64) jobstate.Job {
	j.Offer = &jobstate.Offer{To: to, Move: move}
	return j
}

func inState(j jobstate.Job, s jobstate.State) jobstate.Job {
	j.State = s
	return j
}

func (r *replica) report(from ids.Node, j jobstate.Job) errs.Class {
	return errs.Class(r.must2(Command{Who: principal.Of(from), PutJobs: []jobstate.Job{j}}).Jobs[0].Err)
}

func TestMove(t *testing.T) {
	for _, restart := range []bool{false, true} {
		r := movers(t, restart)
		defer r.close()
		old, taken, back := running(1, 2, 0), running(2, 3, 11), running(3, 2, 11)
		for i, c := range []struct {
			from ids.Node
			job  jobstate.Job
			want errs.Class
			is   jobstate.Job // what is kept then
		}{
			{3, running(2, 3, 10), errs.Stale, old}, // it was not offered
			{1, offered(old, 3, 10), 0, old},        // its home cannot offer it
			{3, running(2, 3, 10), errs.Stale, old},
			{2, offered(old, 3, 10), 0, old},
			{2, offered(old, 0, 10), 0, old},
			{3, running(2, 3, 10), errs.Stale, old}, // it was taken back
			{2, offered(old, 3, 11), 0, old},
			{3, running(2, 3, 10), errs.Stale, old}, // that was the offer before
			{4, running(2, 4, 11), errs.Stale, old},
			{3, running(3, 3, 11), errs.Stale, old},
			{1, taken, errs.Stale, old}, // nobody takes it for another
			{3, inState(taken, jobstate.Lost), errs.Stale, old},
			{3, offered(taken, 2, 11), 0, taken},
			{3, offered(taken, 2, 11), 0, taken}, // told twice
			{2, offered(old, 0, 11), errs.Stale, taken},
			{2, inState(old, jobstate.Killed), errs.Stale, taken},
			{1, inState(old, jobstate.Lost), errs.Stale, taken},
			{2, back, 0, back}, // it did not begin there
			{3, inState(taken, jobstate.Lost), errs.Stale, back},
			{2, inState(running(3, 2, 0), jobstate.Exited), 0, inState(back, jobstate.Exited)},
		} {
			if got := r.report(c.from, c.job); got != c.want {
				t.Fatalf("%d: got %v, want %v", i, got, c.want)
			}
			got, err := r.view().Job(1)
			if err != nil || got.Incarnation != c.is.Incarnation || got.Node != c.is.Node || got.State != c.is.State || got.Move != c.is.Move ||
				got.Moves != uint64(got.Incarnation-1) || got.Spec.Restart != restart {
				t.Fatalf("%d: %+v %v", i, got, err)
			}
		}
		r.must(Command{Who: principal.Of(1), DropJob: 1})
		for _, j := range []jobstate.Job{offered(old, 0, 11), taken, offered(back, 3, 12)} {
			if got := r.report(j.Node, j); got != errs.Stale {
				t.Errorf("%+v of a job that is forgotten: %v", j, got)
			}
		}
		r.replay()
	}
}

func TestMovesAreKept(t *testing.T) {
	r := movers(t, true)
	defer r.close()
	j := running(1, 2, 0)
	move := func(why string, offer uint64) []jobstate.Migration {
		t.Helper()
		next := running(j.Incarnation+1, 5-j.Node, offer)
		next.Came = "it came from node " + j.Node.String() + ": " + why
		if a, b := r.report(j.Node, offered(j, next.Node, next.Move)), r.report(next.Node, Report(next).PutJobs[0]); a != 0 || b != 0 {
			t.Fatal(a, b)
		}
		j = running(next.Incarnation, next.Node, next.Move)
		return sure(r.view().Job(1)).Migrations
	}
	for _, rules := range []uint8{moveRules - 1, moveRules} {
		for n := range ids.Node(4) {
			r.must(supports(n+1, rules))
		}
		if got := move("why", j.Move+100); (len(got) == 1) != (rules == moveRules) {
			t.Fatalf("rule version %d: %v", rules, got)
		}
	}
	for range jobstate.MaxMigrations - 1 {
		move("again", j.Move+100)
	}
	if got := move("stale", j.Move^4); got[len(got)-1].Why != "the job could not resume there" {
		t.Errorf("a return is recorded as %+v", got[len(got)-1])
	}
	clause := "last; warning: " + strings.Repeat("x", 100)
	move(clause+": "+strings.Repeat("y ", 100), j.Move+100)
	if class := r.report(j.Node, inState(j, jobstate.Lost)); class != 0 { // the next run keeps them
		t.Fatal(class)
	}
	got := sure(r.view().Job(1)).Migrations
	last := got[len(got)-1]
	if want := (jobstate.Migration{Number: jobstate.MaxMigrations + 3, From: 5 - j.Node, To: j.Node, Time: last.Time, Why: clause + " [...]"}); len(got) != jobstate.MaxMigrations || last != want {
		t.Errorf("%d moves, the last is %+v", len(got), last)
	}
	r.replay()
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
			job  jobstate.Job
		}
		var sent []report
		owners := map[ids.Incarnation]ids.Node{1: 2}
		was, moves := running(1, 2, 0), uint64(0)
		for step := range uint64(rapid.IntRange(1, 60).Draw(t, "steps")) {
			mine, to, move := running(was.Incarnation, was.Node, was.Move), ids.Node(rapid.IntRange(2, 4).Draw(t, "to")), step+1
			var m report
			switch act := rapid.IntRange(0, 19).Draw(t, "act"); {
			case was.State == jobstate.Waiting && act < 10 && was.Node == 0:
				m = report{1, inState(running(was.Incarnation, to, 0), jobstate.Waiting)}
			case was.State == jobstate.Waiting && act < 10:
				m = report{was.Node, mine}
			case was.State == jobstate.Running && act < 6 && to != was.Node:
				m = report{was.Node, offered(mine, to, move)}
				next := running(was.Incarnation+1, to, move)
				sent = append(sent, report{was.Node, offered(mine, 0, move)}, report{to, inState(next, jobstate.Lost)}, report{to, offered(next, was.Node, move)})
			case was.State == jobstate.Running && act == 6:
				m = report{1, inState(mine, jobstate.Lost)}
			case was.State == jobstate.Running && act == 7 && step > 10:
				m = report{was.Node, inState(mine, jobstate.Exited)}
			case was.State == jobstate.Running && was.Offer != nil && act == 8:
				m = report{was.Offer.To, running(was.Incarnation+1, was.Offer.To, was.Offer.Move)}
			case len(sent) > 0:
				m = sent[len(sent)-1-rapid.IntRange(0, len(sent)-1).Draw(t, "late")]
			default:
				continue
			}
			// A standing offer is taken; and an owner that takes one back keeps the job.
			takes := was.State == jobstate.Running && m.job.State == jobstate.Running && m.job.Incarnation == was.Incarnation+1 && was.Offer != nil && *was.Offer == jobstate.Offer{To: m.from, Move: m.job.Move}
			keeps := was.State == jobstate.Running && m.job.State == jobstate.Running && m.job.Incarnation == was.Incarnation && m.from == was.Node && m.job.Move == was.Move
			class := r.report(m.from, m.job)
			now, err := r.view().Job(1)
			if takes {
				moves++
			}
			if err != nil || (takes || keeps) && class != 0 || now.Moves != moves || now.Incarnation < was.Incarnation || now.Spec.Restart != restart {
				t.Fatalf("%+v after %+v: %v, %+v, %v", m, was, class, now, err)
			}
			if class == 0 && m.job.State == jobstate.Running {
				if owners[now.Incarnation] == 0 {
					owners[now.Incarnation] = m.from
				}
				if owners[now.Incarnation] != m.from || now.Node != m.from || now.Incarnation != m.job.Incarnation || !takes && !keeps && was.State != jobstate.Waiting ||
					m.job.Offer != nil && m.job.Offer.To == 0 && now.Offer != nil {
					t.Fatalf("%+v after %+v is accepted: %+v", m, was, now)
				}
			}
			if now.State == jobstate.Waiting {
				waiting, err := r.view().Waiting()
				if err != nil || len(waiting) != 1 || string(waiting[0].Spec.Again) != "launch" || was.State == jobstate.Running && !slices.Contains(now.Before, was.Node) {
					t.Fatalf("after %+v there wait %+v, %v", was, waiting, err)
				}
			}
			was = now
		}
		if was.State.Finished() {
			r.must(Command{Who: principal.Of(1), DropJob: 1})
			for _, m := range sent {
				if m.job.State == jobstate.Running && r.report(m.from, m.job) != errs.Stale {
					t.Fatalf("%+v has a job run that is forgotten", m)
				}
			}
		}
	})
}
