package agent

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/proto"
)

// again does what a node does about a job that waits: its leader gives it a place, and
// that node starts it.
func (r *rig) again(id ids.Job) jobstate.Job {
	r.t.Helper()
	ctx := context.Background()
	rec, err := r.reg.Get(ctx, id)
	if err != nil || rec.State != jobstate.Waiting {
		r.t.Fatalf("%+v, %v", rec, err)
	}
	if rec.Node == 0 {
		until(r.t, "it gets a place", func() bool {
			err := r.home.Give(ctx, rec)
			if err != nil && !errs.Has(err, errs.Busy) {
				r.t.Fatal(err)
			}
			return err == nil
		})
		rec, _ = r.reg.Get(ctx, id)
	}
	if err := r.mgrs[rec.Node].Again(rec); err != nil {
		r.t.Fatal(err)
	}
	return rec
}

func (r *rig) runs(id ids.Job, inc ids.Incarnation, on ids.Node) func() bool {
	return func() bool {
		j, err := r.reg.Get(context.Background(), id)
		return err == nil && j.State == jobstate.Running && j.Incarnation == inc && j.Node == on
	}
}

// TestRestart: a job whose node is lost runs again on another; not before the first
// incarnation is over, which freezes by itself when its node's session expires, with nobody
// there who could be asked.
func TestRestart(t *testing.T) {
	r := newRig(t)
	defer r.f.cut.Store(false)
	id := r.detach("--restart", "sh", "-c", "trap 'exit 7' TERM; echo on $UNUM_NODE; while :; do sleep 0.02; done")
	if !r.runs(id, 1, 2)() {
		t.Fatal("it does not run on n2")
	}
	old := r.only()
	r.f.cut.Store(true)
	r.lose(2)
	if rec := r.again(id); rec.Node != 1 || rec.Incarnation != 2 || rec.Past != "node n2 died" {
		t.Fatalf("%+v", rec)
	}
	asked := r.asked.Load()
	until(t, "it is asked twice whether n2 has a session", func() bool { return r.asked.Load() > asked+2 })
	if j, _ := r.reg.Get(context.Background(), id); j.State != jobstate.Waiting {
		t.Fatalf("two incarnations: %+v", j)
	}
	r.silent.Store(true)
	until(t, "the first incarnation is frozen", func() bool { return isFrozen(old.task.PID()) })
	r.silent.Store(false)
	r.gone.Store(2)
	until(t, "it runs on n1", r.runs(id, 2, 1))
	r.f.cut.Store(false)

	var out, notes strings.Builder
	until(t, "its output comes", func() bool {
		out.Reset()
		notes.Reset()
		err := r.home.Logs(context.Background(), id, 0, false, func(fd int, b []byte) error {
			if fd == 0 {
				notes.Write(b)
			} else {
				out.Write(b)
			}
			return nil
		})
		return err == nil && out.String() == "on n1\n"
	})
	if !strings.Contains(notes.String(), "restarted on node n1") {
		t.Errorf("%q", notes.String())
	}
	if why, err := r.home.Why(context.Background(), id, false); err != nil || !strings.Contains(why, "incarnation 2: node n2 died") {
		t.Errorf("%q, %v", why, err)
	}
	if err := r.kill(id, int32(unix.SIGTERM)); err != nil {
		t.Error(err)
	}
	if j := r.wait(id); j.ExitCode() != 7 || j.Incarnation != 2 || j.State != jobstate.Exited {
		t.Errorf("%+v", j)
	}
}

// TestGivenUpAlive: a node that was given up for lost, and lives, kills its incarnation
// when it is asked; the next begins at once.
func TestGivenUpAlive(t *testing.T) {
	r := newRig(t)
	id := r.detach("--restart", "sleep", "1000")
	old := r.only()
	r.lose(2)
	r.again(id)
	until(t, "it runs on n1", r.runs(id, 2, 1))
	select {
	case <-old.task.Done():
	default:
		t.Error("the first incarnation lives")
	}
	// One that is ended by Unum runs again too; what its user ends does not.
	r.mgrs[1].Evict("a test")
	until(t, "it waits again", func() bool {
		j, _ := r.reg.Get(context.Background(), id)
		return j.State == jobstate.Waiting && strings.Contains(j.Past, "a test")
	})
	if err := r.kill(id, int32(unix.SIGUSR1)); !errs.Has(err, errs.Busy) {
		t.Errorf("a signal that is not to end it: %v", err)
	}
	if err := r.kill(id, int32(unix.SIGKILL)); err != nil {
		t.Error(err)
	}
	if j := r.wait(id); j.State != jobstate.Killed || j.Incarnation != 3 {
		t.Errorf("%+v", j)
	}
}

// TestRestartAfterOutage: an incarnation that is given to a node without a session, as all
// are for some seconds when many were lost, waits there for one: it is the next beginning
// and the only one.
func TestRestartAfterOutage(t *testing.T) {
	r := newRig(t)
	id := r.detach("--restart", "sleep", "1000")
	r.silent.Store(true)
	r.until.Store(0)
	r.mgrs[2].Evict("the session was lost")
	until(t, "it waits", func() bool { j, _ := r.reg.Get(context.Background(), id); return j.State == jobstate.Waiting })
	if rec := r.again(id); rec.Node != 1 || rec.Incarnation != 2 {
		t.Fatalf("%+v", rec)
	}
	r.mgrs[1].Evict("the session was lost here too")
	asked := r.sessions.Load()
	until(t, "it asks for a session", func() bool { return r.sessions.Load() > asked+2 })
	if j, _ := r.reg.Get(context.Background(), id); j.State != jobstate.Waiting || j.Incarnation != 2 || j.Node != 1 {
		t.Errorf("%+v", j)
	}
	r.silent.Store(false)
	until(t, "it runs on n1", r.runs(id, 2, 1))
}

// TestRestartRests: what is lost again and again right after its beginning begins less and
// less often, and what ran for long at once.
func TestRestartRests(t *testing.T) {
	now := time.Now()
	r := newRig(t)
	rec := jobstate.Job{ID: 1, Incarnation: 9, State: jobstate.Waiting, Start: now.UnixNano()}
	if err := r.home.Give(r.ctx(), rec); !errs.Has(err, errs.Busy) {
		t.Errorf("the ninth begins at once: %v", err)
	}
	rec.Start = now.Add(24 * time.Hour).UnixNano() // by the clock of the node that was lost
	if err := r.home.Give(r.ctx(), rec); errs.Has(err, errs.Busy) {
		t.Errorf("it waits for a wrong clock: %v", err)
	}
}

// TestRestartOfLostWork: a job that ended well runs again where what it wrote is lost; and
// is not kept by a node that cannot start it.
func TestRestartOfLostWork(t *testing.T) {
	r := newRig(t)
	waits := func(id ids.Job, inc ids.Incarnation, past string) {
		t.Helper()
		var j jobstate.Job
		until(t, "it waits to run again: "+past, func() bool {
			j, _ = r.reg.Get(context.Background(), id)
			return j.State == jobstate.Waiting && j.Node == 0 && j.Incarnation == inc
		})
		if !strings.Contains(j.Past, past) {
			t.Errorf("%+v", j)
		}
	}
	lost := errs.IO.Err
	r.secure.Store(&lost)
	id := r.detach("--restart", "true")
	waits(id, 2, "what it wrote may be lost")
	r.secure.Store(nil)

	// A file is in the way of the next one's output.
	dir := jobdir.Root(r.mgrs[1].cfg.Dir)
	if err := errors.Join(os.RemoveAll(dir), os.WriteFile(dir, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if rec := r.again(id); rec.Node != 1 {
		t.Errorf("%+v", rec)
	}
	waits(id, 3, "node n1 cannot keep the command's output")
}

// TestRestartOutlivesDaemon: the next daemon puts the lease off, if the record still
// says that the job is its.
func TestRestartOutlivesDaemon(t *testing.T) {
	r := newRig(t)
	stays := r.detach("--restart", "sleep", "1000")
	given := r.detach("--restart", "sleep", "1000")
	r.stop()
	lease := func() string { b, _ := os.ReadFile(r.mgrs[2].jobDir(stays) + "/lease"); return string(b) }
	last := lease()
	if err := r.reg.Commit(context.Background(), jobstate.Job{ID: given, Incarnation: 1, Node: 2, State: jobstate.Lost}); err != nil {
		t.Fatal(err)
	}
	r.up()
	for range 4 { // each is half a second, and the lease one
		until(t, "the lease is put off", func() bool { return lease() != last })
		last = lease()
	}
	until(t, "the other is killed", func() bool { return len(r.mgrs[2].Jobs()) == 1 })
	if !r.runs(stays, 1, 2)() {
		t.Error("a restart of the daemon cost the job")
	}
	if err := r.kill(stays, int32(unix.SIGKILL)); err != nil {
		t.Error(err)
	}
	if j := r.wait(stays); j.ExitCode() != 137 || j.Incarnation != 1 {
		t.Errorf("%+v", j)
	}
}

// TestRestartAfterPause: a node stood still for longer than its session lasted. Its jobs do
// nothing until it has a session again, and then live on, but for one that was given to another.
func TestRestartAfterPause(t *testing.T) {
	r := newRig(t)
	stays, given := r.detach("--restart", "sleep", "1000"), r.detach("--restart", "sleep", "1000")
	var shims []*os.Process
	for _, id := range []ids.Job{stays, given} {
		j, _, _ := r.mgrs[2].find(id)
		shim, _ := os.FindProcess(j.task.PID())
		shims = append(shims, shim)
		if err := shim.Signal(unix.SIGSTOP); err != nil {
			t.Fatal(err)
		}
	}
	r.silent.Store(true)
	until(t, "the session has been over for a while", func() bool { return clock.Now().Sub(clock.Instant(r.until.Load())) > time.Second })
	stopped := func(p *os.Process) bool { return isFrozen(p.Pid) }
	for _, p := range shims {
		p.Signal(unix.SIGCONT)
		until(t, "the job stands still", func() bool { return stopped(p) })
	}
	if err := r.reg.Commit(context.Background(), jobstate.Job{ID: given, Incarnation: 1, Node: 2, State: jobstate.Lost}); err != nil {
		t.Fatal(err)
	}
	r.silent.Store(false)
	until(t, "the one that was given away is killed", func() bool { return len(r.mgrs[2].Jobs()) == 1 })
	until(t, "the other goes on", func() bool { return !stopped(shims[0]) })
	if !r.runs(stays, 1, 2)() {
		t.Error("it is not the same")
	}
}

// TestRestartNeedsChoice: what cannot run elsewhere is not promised to.
func TestRestartNeedsChoice(t *testing.T) {
	r := newRig(t)
	for _, args := range [][]string{{"--restart"}, {"--restart", "--detach", "--on", "n2"}} {
		if got := r.run(nil, append(append([]string{"run"}, args...), "true")...); got.code != 125 || !strings.Contains(got.err, "--restart is for detached commands") {
			t.Errorf("%v: %+v", args, got)
		}
	}
	if got := r.run(nil, "run", "--detach", "--restart", "nosuch"); got.code != 127 {
		t.Errorf("%+v", got)
	}
	// Its time limit ends it for good.
	id := r.detach("--restart", "--timeout", "50ms", "sleep", "1000")
	if j := r.wait(id); j.State != jobstate.Killed || j.ExitCode() != codeTimeout {
		t.Errorf("%+v", j)
	}
}

// A node says again that a job runs when its daemon or its session is new. To the record a report
// without the offer of a move takes that back.
func TestReportKeepsOffer(t *testing.T) {
	r := newRig(t)
	id := r.detach("--restart", "sleep", "1000")
	j, _, _ := r.mgrs[2].find(id)
	for _, o := range []jobstate.Offer{{To: 1, Move: 7}, {Move: 7}} {
		if err := errors.Join((movable{j}).Offer(t.Context(), o), j.reporter.reportRunning(t.Context())); err != nil {
			t.Fatal(err)
		}
		told, _ := j.m.cfg.Registry.Get(t.Context(), id)
		if stands := told.Offer != nil && *told.Offer == o; stands != (o.To != 0) {
			t.Errorf("after the offer %+v the record is told of %+v", o, told.Offer)
		}
	}
}

// TestInvalidStoredLaunch checks that a damaged record is refused before a job is made of it.
func TestInvalidStoredLaunch(t *testing.T) {
	record := func(damage func(*proto.Launch)) jobstate.Job {
		l := proto.Launch{Job: 7, Detach: true, Restart: &jobstate.Demand{}, Program: jobapi.Program{Argv: [][]byte{[]byte("true")}}}
		damage(&l)
		return jobstate.Job{ID: 7, Incarnation: 2, State: jobstate.Waiting, Spec: jobstate.Spec{Again: wire.MustMarshal(l)}}
	}
	valid := record(func(*proto.Launch) {})
	if l, err := proto.StoredLaunch(&valid); err != nil || l.Incarnation != 2 {
		t.Fatalf("%+v, %v", l, err)
	}
	for name, damage := range map[string]func(*proto.Launch){
		"not detached":    func(l *proto.Launch) { l.Detach = false },
		"not restartable": func(l *proto.Launch) { l.Restart = nil },
		"no command":      func(l *proto.Launch) { l.Program.Argv = nil },
	} {
		if err := new(Manager).Again(record(damage)); !errs.Has(err, errs.Corrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
