package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/proto"
)

func (r *rig) detach(args ...string) ids.Job {
	r.t.Helper()
	got := r.run(strings.NewReader("not for it"), append([]string{"run", "--detach"}, args...)...)
	n, err := strconv.Atoi(strings.TrimSuffix(got.out, "\n"))
	if got.code != 0 || err != nil || got.err != "" {
		r.t.Fatalf("%+v", got)
	}
	return ids.Job(n)
}

func (r *rig) wait(id ids.Job) jobstate.Job {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	j, err := r.home.Wait(ctx, id)
	if err != nil {
		r.t.Fatal(err)
	}
	return j
}

func TestDetached(t *testing.T) {
	r := newRig(t)
	id := r.detach("--name", "x", "sh", "-c", "cat; echo out; echo err >&2; exit 9")
	j := r.wait(id)
	if j.State != jobstate.Exited || j.ExitCode() != 9 || j.Spec.Name != "x" || !j.Spec.Detached || j.End < j.Start {
		t.Errorf("%+v", j)
	}
	for f, want := range map[string]string{"out": "out\n", "err": "err\n"} {
		if b, err := os.ReadFile(r.mgrs[2].jobDir(id) + "/" + f); err != nil || string(b) != want {
			t.Errorf("%s: %q, %v", f, b, err)
		}
	}
	// One that cannot start says so at once, and leaves nothing.
	got := r.run(nil, "run", "--detach", "nosuch")
	if got.code != 127 || got.out != "" {
		t.Errorf("%+v", got)
	}
	if _, err := os.Stat(r.mgrs[2].jobDir(id + 1)); !os.IsNotExist(err) {
		t.Errorf("directory of a job that never was: %v", err)
	}
}

func TestDetachedKill(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	call := func(uid uint32, sig int) error {
		_, err := r.f.get(1).Call(context.Background(), 2, proto.MethodKill, proto.KillReq{Job: id, Signal: sig, UID: uid}, nil, nil)
		return err
	}
	if err := call(1234, 15); err == nil {
		t.Error("another user may kill it")
	}
	if err := call(0, 15); err != nil {
		t.Error(err)
	}
	if j := r.wait(id); j.ExitCode() != 143 || j.State != jobstate.Exited {
		t.Errorf("%+v", j)
	}
	if err := call(0, 15); err == nil {
		t.Error("an ended job can be killed")
	}
}

// TestStoppedJob: a job of which everything is stopped is shown as stopped, until it goes on.
func TestStoppedJob(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	shown := func(stopped bool) func() bool {
		return func() bool {
			js := r.home.PS(r.ctx(), false).Jobs
			return len(js) == 1 && js[0].Record.State == jobstate.Running && js[0].Stopped == stopped && js[0].RSS > 0
		}
	}
	for _, c := range []struct {
		sig     unix.Signal
		stopped bool
	}{{0, false}, {unix.SIGSTOP, true}, {unix.SIGCONT, false}} {
		if err := r.kill(id, int32(c.sig)); err != nil {
			t.Fatal(err)
		}
		until(t, fmt.Sprintf("stopped after signal %d: %v", c.sig, c.stopped), shown(c.stopped))
	}
}

// TestAdopt: detached jobs outlive the daemon, and the next one knows them.
func TestAdopt(t *testing.T) {
	r := newRig(t)
	ends := r.detach("sh", "-c", "echo a; while [ ! -e "+r.dirs[2]+"/go ]; do sleep 0.02; done; echo b; exit 11")
	stays := r.detach("sleep", "1000")
	later := r.detach("sh", "-c", "trap 'exit 12' USR1; while :; do sleep 0.02; done")
	wrote := r.detach("sh", "-c", "trap 'exit 0' USR1; while :; do sleep 0.02; done")
	r.stop()
	os.WriteFile(r.dirs[2]+"/go", nil, 0o644)
	until(t, "exit file", func() bool { _, err := os.Stat(r.mgrs[2].jobDir(ends) + "/exit"); return err == nil })
	r.up()
	if j := r.wait(ends); j.ExitCode() != 11 || j.State != jobstate.Exited {
		t.Errorf("%+v", j)
	}
	if b, _ := os.ReadFile(r.mgrs[2].jobDir(ends) + "/out"); string(b) != "a\nb\n" {
		t.Errorf("%q", b)
	}
	until(t, "three jobs taken over", func() bool { return len(r.mgrs[2].Jobs()) == 3 })
	for id, c := range map[ids.Job]struct{ sig, code int }{stays: {int(unix.SIGKILL), 137}, later: {int(unix.SIGUSR1), 12}} {
		if _, err := r.f.get(1).Call(context.Background(), 2, proto.MethodKill, proto.KillReq{Job: id, Signal: c.sig, UID: 0}, nil, nil); err != nil {
			t.Error(err)
		}
		if j := r.wait(id); j.ExitCode() != c.code || j.State != jobstate.Exited {
			t.Errorf("job %d: %+v", id, j)
		}
	}
	// Its end, too, is told when what it wrote is safe.
	lost := errs.IO.Err
	r.secure.Store(&lost)
	if err := r.kill(wrote, int32(unix.SIGUSR1)); err != nil {
		t.Error(err)
	}
	if j := r.wait(wrote); j.ExitCode() != 125 || !strings.Contains(j.Text, "may be lost") {
		t.Errorf("%+v", j)
	}
	until(t, "nothing left", func() bool { return len(r.mgrs[2].Jobs()) == 0 })
}

func TestNodeDead(t *testing.T) {
	r := newRig(t)
	r.reg.Put(jobstate.Job{ID: 90, Incarnation: 1, Node: 7, State: jobstate.Running, Spec: jobstate.Spec{Detached: true}})
	r.reg.Put(jobstate.Job{ID: 91, Incarnation: 1, Node: 7, State: jobstate.Exited, Code: 3})
	r.lose(7)
	if j := r.wait(90); j.State != jobstate.Lost || j.ExitCode() != 125 {
		t.Errorf("%+v", j)
	}
	if j := r.wait(91); j.State != jobstate.Exited || j.ExitCode() != 3 {
		t.Errorf("%+v", j)
	}
}

// TestAdoptTimeout: the time limit of a detached job outlives the daemon too.
func TestAdoptTimeout(t *testing.T) {
	r := newRig(t)
	id := r.detach("--timeout", "2s", "sleep", "1000")
	r.stop()
	r.up()
	if j := r.wait(id); j.State != jobstate.Killed || j.ExitCode() != codeTimeout {
		t.Errorf("%+v", j)
	}
	until(t, "nothing left", func() bool { return len(r.mgrs[2].Jobs()) == 0 })
}

// TestOrphans: when nobody saw a daemon die, it says itself after its return what
// it no longer has.
func TestOrphans(t *testing.T) {
	r := newRig(t)
	rerun := r.wait(r.detach("true")) // the disk lacks its second incarnation, as after a loss of power
	id := r.detach("sleep", "1000")
	r.stop()
	r.reg.mu.Lock()
	r.reg.jobs[rerun.ID] = jobstate.Job{ID: rerun.ID, Incarnation: 2, Home: 1, Node: 2, State: jobstate.Running, Start: 1}
	r.reg.mu.Unlock()
	old := jobstate.Job{ID: 90, Incarnation: 1, Home: 1, Node: 2, State: jobstate.Running, Start: 1}
	theirs, ended := old, old
	theirs.ID, theirs.Node = 91, 7
	ended.ID, ended.State, ended.Code = 92, jobstate.Exited, 3
	for _, j := range []jobstate.Job{old, theirs, ended} {
		r.reg.Put(j)
	}
	r.up()
	if j := r.wait(90); j.State != jobstate.Lost || j.ExitCode() != 125 || !strings.Contains(j.Text, "the daemon of node n2 was restarted") {
		t.Errorf("%+v", j)
	}
	until(t, "the second incarnation is lost", func() bool {
		j, _ := r.reg.Get(context.Background(), rerun.ID)
		return j.State == jobstate.Lost
	})
	for n, want := range map[ids.Job]jobstate.State{91: jobstate.Running, 92: jobstate.Exited, id: jobstate.Running} {
		if j, err := r.reg.Get(context.Background(), n); err != nil || j.State != want {
			t.Errorf("%+v, %v", j, err)
		}
	}
	if err := r.kill(id, 9); err != nil {
		t.Error(err)
	}
	r.wait(id)
}

// TestLostButAlive: a job whose node was only cut off can be waited for and
// killed, whatever the record believes.
func TestLostButAlive(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	r.lose(2)
	if j, err := r.reg.Get(context.Background(), id); err != nil || j.State != jobstate.Lost {
		t.Fatalf("%+v, %v", j, err)
	}
	waited := make(chan jobstate.Job, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		j, _ := r.home.Wait(ctx, id)
		waited <- j
	}()
	if err := r.kill(id, 15); err != nil {
		t.Error(err)
	}
	if j := <-waited; j.State != jobstate.Exited || j.ExitCode() != 143 {
		t.Errorf("%+v", j)
	}
	if err := r.kill(id, 15); !errs.Has(err, errs.NotFound) {
		t.Errorf("%v", err)
	}
	// One that nobody has any more is lost, at once.
	r.reg.Put(jobstate.Job{ID: 500, Incarnation: 1, Node: 2, State: jobstate.Lost})
	if j := r.wait(500); j.State != jobstate.Lost {
		t.Errorf("%+v", j)
	}
}

// TestOldOutput: the output of ended jobs goes when there are too many of them.
func TestOldOutput(t *testing.T) {
	r := newRig(t)
	r.stop()
	const more = 3
	for i := range keepEnded + more {
		dir := r.mgrs[2].jobDir(ids.Job(i + 1))
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		mt := jobdir.Meta{Record: jobstate.Job{ID: ids.Job(i + 1), Incarnation: 1, Node: 2, State: jobstate.Exited, End: time.Now().UnixNano() + int64(i), Spec: jobstate.Spec{Detached: true}}}
		if err := os.WriteFile(dir+"/"+jobdir.MetaFile, wire.MustMarshal(mt), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r.up()
	oldest := func(id ids.Job) bool {
		es, err := os.ReadDir(jobdir.Root(r.mgrs[2].cfg.Dir))
		_, gone := os.Stat(r.mgrs[2].jobDir(id - 1))
		_, there := os.Stat(r.mgrs[2].jobDir(id))
		return err == nil && len(es) == keepEnded && os.IsNotExist(gone) && there == nil
	}
	if !oldest(more + 1) {
		t.Error("a daemon that starts keeps others than the last")
	}
	r.reg.mu.Lock()
	r.reg.next = 5000
	r.reg.mu.Unlock()
	r.wait(r.detach("true"))
	until(t, "the oldest makes room for one that ends", func() bool { return oldest(more + 2) })
}

// forgetful is a record that has forgotten every job.
type forgetful struct{ *registry }

func (forgetful) Get(context.Context, ids.Job) (jobstate.Job, error) {
	return jobstate.Job{}, errs.NotFound.Err()
}

// TestForgotten: a detached job that the record has forgotten is known to its node, however
// many others have run since.
func TestForgotten(t *testing.T) {
	r := newRig(t)
	id := r.detach("sh", "-c", "echo x; exit 3")
	r.wait(id)
	until(t, "it has left", func() bool { return len(r.mgrs[2].Jobs()) == 0 })
	for i := range ids.Job(keepEnded) {
		r.mgrs[2].remember(jobstate.Job{ID: 1000 + i, State: jobstate.Exited})
	}
	delete(r.reg.jobs, id)
	r.links.Registry = forgetful{r.reg}
	if j := r.wait(id); j.ExitCode() != 3 {
		t.Errorf("%+v", j)
	}
	var out strings.Builder
	if err := r.home.Logs(r.ctx(), id, 0, false, func(_ int, b []byte) error { out.Write(b); return nil }); err != nil || out.String() != "x\n" {
		t.Errorf("%q, %v", out.String(), err)
	}
	// It may be forgotten while somebody waits for it.
	id = r.detach("--restart", "sleep", "1000")
	j := r.only()
	e := r.f.get(2)
	plain := e.handlers[proto.MethodWait]
	e.handlers[proto.MethodWait] = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		j.signal(int(unix.SIGTERM))
		return plain(ctx, from, req, data)
	}
	if j := r.wait(id); j.ExitCode() != 143 {
		t.Errorf("%+v", j)
	}
}

// lagging is a cluster state that has not heard of any job's end.
type lagging struct{ *registry }

func (l lagging) Get(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	j, err := l.registry.Get(ctx, id)
	j.State = jobstate.Running
	return j, err
}

// A restore may follow a wait at once, and relies on this.
func TestHomeAsksTheNodeForTheEnd(t *testing.T) {
	r := newRig(t)
	r.links.Registry = lagging{r.reg}
	id := r.detach("sleep", "1000")
	if j, err := r.home.Job(r.ctx(), id); err != nil || j.Record.State.Finished() {
		t.Errorf("while the job runs: %+v, %v", j, err)
	}
	r.only().signal(int(unix.SIGKILL))
	r.wait(id)
	if j, err := r.home.Job(r.ctx(), id); err != nil || !j.Record.State.Finished() {
		t.Errorf("after its end: %+v, %v", j, err)
	}
}

// TestEndlessOutput: logs of a job that writes faster than somebody reads end where its
// output did when they began. Who follows it takes nothing of root's that is scarce.
func TestEndlessOutput(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	f, err := os.OpenFile(r.mgrs[2].jobDir(id)+"/out", os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const size = 4 << 20 // more than is on the way to the reader
	if _, err := f.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	got := 0
	err = r.home.Logs(r.ctx(), id, 0, false, func(_ int, b []byte) error {
		if got += len(b); got > 4*size {
			return errs.TooLarge.Err()
		}
		_, err := f.Write(b)
		return err
	})
	if err != nil || got != size {
		t.Errorf("%d bytes of %d, %v", got, size, err)
	}

	ctx, cancel := context.WithCancel(r.ctx())
	err = r.home.Logs(ctx, id, 0, true, func(int, []byte) error {
		fds, err := filepath.Glob("/proc/self/fd/*")
		if err != nil || len(fds) == 0 {
			t.Error("descriptors cannot be listed", err)
		}
		for _, fd := range fds {
			if at, _ := os.Readlink(fd); at == "anon_inode:inotify" {
				t.Error("an instance of inotify")
			}
		}
		cancel()
		return nil
	})
	if err != context.Canceled {
		t.Error(err)
	}
	if err := r.kill(id, 9); err != nil {
		t.Error(err)
	}
	r.wait(id)
}

// TestFollowedOverRestart: who follows the output of a job has all of it, though the
// daemon of its node ends in good order and the next one takes the job over. If none
// comes he is told that there may be more.
func TestFollowedOverRestart(t *testing.T) {
	r := newRig(t)
	const script = "echo a; while [ ! -e $0 ]; do sleep 0.02; done; echo b; exit 3"
	for _, more := range [][]string{nil, {"--restart"}} {
		gate := r.dirs[2] + "/go" + strings.Join(more, "")
		id := r.detach(append(more, "sh", "-c", script, gate)...)
		heard, ended := make(chan string, 10), make(chan error, 1)
		home := r.home // of another node than the job's: it stays
		go func() {
			ended <- home.Logs(r.ctx(), id, 0, true, func(_ int, b []byte) error { heard <- string(b); return nil })
		}()
		if got := <-heard; got != "a\n" {
			t.Fatalf("%q", got)
		}
		r.f.down.Store(true)
		r.stop()
		r.up()
		r.f.down.Store(false)
		if err := os.WriteFile(gate, nil, 0o644); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; err != nil || len(heard) != 1 || <-heard != "b\n" {
			t.Errorf("%v: it ended with %v, %d pieces more", more, err, len(heard))
		}
	}
	r.reg.Put(jobstate.Job{ID: 500, Incarnation: 1, Node: 7, State: jobstate.Running, Spec: jobstate.Spec{Detached: true}})
	ended := make(chan error, 1)
	go func() { ended <- r.home.Logs(r.ctx(), 500, 0, true, nil) }()
	r.lose(7)
	if err := <-ended; !errs.Has(err, errs.IO) || !strings.Contains(err.Error(), "has ended (lost)") {
		t.Error(err)
	}
}
