package runc

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

type command = monitor.Command

const traps = "trap 'exit 2' INT; trap 'exit 10' USR1; trap 'exit 15' TERM; " + idle

func (j *job) stop() string {
	j.r.must(j.Signal(jobapi.Tell{Signal: int(unix.SIGTERM)}))
	return fmt.Sprint(j.wait().Status.Code)
}

func TestStopSignal(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	r.same(r.start(options{}, traps).await("ready").stop(), "15")
	r.image.StopSignal = int(unix.SIGINT)
	r.same(r.start(options{}, traps).await("ready").stop(), "2")
	r.same(r.start(options{StopSignal: "SIGUSR1"}, traps).await("ready").stop(), "10")
}

func TestExec(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	for _, user := range []idmap.IDs{{}, ana} {
		r := newRig(t, user)
		j := r.start(options{Confined: true}, traps).await("ready")
		r.same(j.exec(command{}, "cat; hostname >&2; "+status+"sleep 100 & exit 7", monitor.Input{Data: []byte("in\n"), End: true}), "in 00000000a80425fb 0 2 | db | 7")
		r.same(j.exec(command{User: "web", Dir: "/etc", Env: []string{"PATH=/bin:/x"}}, "id -u; pwd; echo $PATH $HOME"), "33 /etc /bin:/x /srv | | 0")
		r.same(j.exec(command{TTY: true, Window: monitor.Window{Rows: 11, Columns: 22}}, "stty size < /dev/tty"), "11 22 | | 0")
		r.same(j.exec(command{TTY: true}, "read a; stty size", monitor.Input{Window: monitor.Window{Rows: 3, Columns: 4}, Data: []byte("\n")}), "3 4 | | 0")
		r.same(fmt.Sprint(strings.Count(j.exec(command{}, "head -c 1000000 /dev/zero"), "\x00")), "1000000")
		if got := j.exec(command{Argv: []string{"typo"}}, ""); !strings.Contains(got, "not found") || !strings.HasSuffix(got, "126") {
			t.Error(got)
		}
		left := j.open(command{}, "exec > /proc/1/fd/1; trap 'echo hangup; exit' INT; echo waiting; cat; echo complete")
		j.await("waiting")
		left.Close()
		j.await("hangup")
		r.sh("echo 10.0.0.2 later.unum >> data/hosts")
		r.same(j.exec(command{}, "until grep later /etc/hosts; do sleep 0.1; done"), "10.0.0.2 later.unum | | 0")
		r.same(j.exec(command{}, "kill 1; sleep 100"), "| | 137")
		j.wait()
		r.same(j.output("out"), "ready waiting hangup")
	}
}

// Process 1 never waits here, so an orphan would stay.
func TestInterruptedCommandsLeaveNoOrphans(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	r := newRig(t, idmap.IDs{})
	slow := container.Health{Test: []string{"CMD-SHELL", "test -e /checked && exit; touch /checked; sleep 100; touch /continued"}, Timeout: 2 * time.Second, Interval: time.Hour}
	j := r.start(options{Health: slow}, "exec sleep 999")
	j.awaitHealth(container.Healthy)
	for i, ignored := range []string{"USR1", "INT", "INT HUP"} {
		script := fmt.Sprintf(`sh -c 'trap "" %s; echo began%d > /proc/1/fd/1; exec sleep 100'`, ignored, i)
		c := command{}
		if ignored == "INT" {
			c = command{TTY: true, Argv: []string{"sh"}}
		}
		conn := j.open(c, script+" | cat; touch /continued")
		r.must(shim.Write(conn, monitor.Input{Data: []byte(script + "\n")}))
		j.await(fmt.Sprint("began", i))
		conn.Close()
	}
	testenv.Await(t, "the end of the commands", func() bool { return len(procinfo.Children(j.Handle().Program)) == 1 })
	r.same(j.exec(command{}, "cat /proc/1/task/1/children; test ! -e /continued"), "| | 0")
}

func TestHealth(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	r := newRig(t, idmap.IDs{})
	r.image.Healthcheck = &jobapi.ImageHealthcheck{Test: []string{"CMD-SHELL", "ls /unum/well"}, Interval: time.Millisecond, Retries: 1}
	j := r.start(options{Health: container.Health{StartPeriod: time.Hour}}, idle)
	j.awaitHealth(container.Starting)
	r.sh("touch shared/well")
	j.awaitHealth(container.Healthy)
	r.sh("rm shared/well")
	r.same(j.awaitHealth(container.Unhealthy).Why, "its health command ended with exit code 1")
	testenv.Await(t, "the check's output", func() bool { return strings.Contains(j.output("err"), "No such file") })
	j.Kill()

	r.start(options{Health: container.Health{Test: []string{"NONE"}}}, idle).awaitHealth(container.Unchecked)
	j = r.start(options{Health: container.Health{Test: []string{"CMD", "sleep", "100"}, Timeout: 300 * time.Millisecond}}, idle)
	r.same(j.awaitHealth(container.Unhealthy).Why, "its health command did not end within 300ms")
}

// Fencing finds a process's job by its ancestors, and all else by its cgroups.
func TestProcessesBelongToTheJob(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	mark := fmt.Sprint("sleep 9", unix.Getpid())
	j := r.start(options{}, mark)
	defer j.open(command{}, mark).Close()
	var pids [2]int
	testenv.Await(t, "both processes", func() bool {
		n, _ := fmt.Sscan(r.sh("pgrep -xf '"+mark+"' || true"), &pids[0], &pids[1])
		return n == 2
	})
	for _, pid := range pids {
		r.same(fmt.Sprint(procinfo.Sandbox(pid)), fmt.Sprint(j.PID()))
		r.sh(fmt.Sprintf("diff /proc/%d/cgroup /proc/%d/cgroup", pid, j.PID()))
	}
}

func TestLeaseFreezesContainer(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	if cgroup.Mount() == "" {
		testenv.Missing(t, "needs cgroup v2")
	}
	r := newRig(t, idmap.IDs{})
	j := r.start(options{}, traps).await("ready")
	group := cgroup.Dir(cgroup.Mount() + cgroup.Of(procinfo.Children(j.Handle().Program)[0]))
	r.must(j.RunUntil(clock.Now()))
	testenv.Await(t, "the freeze", func() bool { return strings.Contains(group.Read("cgroup.events"), "frozen 1") })
	r.must(j.RunUntil(clock.Now().Add(time.Hour)))
	r.same(j.stop(), "15")
}

func TestLimits(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	r := newRig(t, idmap.IDs{})
	j := r.start(options{}, "dd if=/dev/zero of=/tmp/big bs=1M count=80 && echo written; dd if=/dev/zero of=/dev/null bs=80M count=1",
		func(s *driver.Spec) { s.Limits.Memory = 16 << 20 })
	r.same(fmt.Sprint(j.wait().OverLimit, " ", j.output("out")), "true written")

	j = r.start(options{PidsLimit: 5}, "trap 'exit 15' TERM; mkfifo /f; (for i in $(seq 50); do sleep 100 & done) || echo limited; read a <> /f")
	r.same(j.await("limited").stop(), "15")
}

func TestMemoryLimitKillsOneProcess(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	const hog = "dd if=/dev/zero of=/dev/null bs=80M count=1; echo $?; cat /proc/self/oom_score_adj; "
	for _, user := range []idmap.IDs{{}, ana} {
		r := newRig(t, user)
		limit := func(s *driver.Spec) { s.Limits.Memory = 16 << 20 }
		j := r.start(options{Confined: true}, hog+"sleep 2; echo survived", limit) // the driver looks several times meanwhile
		exit := j.wait()
		r.same(fmt.Sprint(j.output("out"), exit.OverLimit, exit.Starved, exit.Status.Code), "137 0 survived false false 0")

		j = r.start(options{Confined: true}, "until [ -e /go ]; do sleep 0.1; done; "+hog+"sleep 2; exit 3", limit)
		r.openDriver()
		recovered, _ := r.d.Recover(j.id, j.dir, j.Handle())
		j.task = recovered.(*task)
		r.same(j.exec(command{}, "cat /proc/self/oom_score_adj; touch /go"), "0 | | 0")
		exit = j.wait()
		r.same(fmt.Sprint(exit.OverLimit, exit.Starved, exit.Status.Code), "false true 3")
	}
}

func TestLargestLayerIsEvicted(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	small := r.start(options{}, "head -c 2000000 /dev/zero > /f; "+traps).await("ready")
	r.d.evictLargest(t.Context(), 3<<20)
	large := r.start(options{}, "head -c 4500000 /dev/zero > /f; "+traps).await("ready")
	r.d.evictLargest(t.Context(), 1<<20)
	r.same(fmt.Sprint(large.wait().Status.Code, strings.Contains(large.output("err"), "written 4 MiB"), " ", small.stop()), "137 true 15")
}

func TestNextDaemon(t *testing.T) {
	r := newRig(t, idmap.IDs{})
	r.image.StopSignal = int(unix.SIGINT)
	j := r.start(options{}, "echo kept > /file; "+traps).await("ready")
	r.sh("mkdir -p data/containers/9.9.9/upper/crashed")
	r.openDriver()
	recovered, alive := r.d.Recover(j.id, j.dir, j.Handle())
	r.d.Serve(t.Context())
	testenv.Await(t, "the removal of a stale layer", func() bool { return !exists(r.d.layers() + "/9.9.9") })
	j.task = recovered.(*task)
	r.same(fmt.Sprint(alive, " ", j.exec(command{}, "cat /file"), " ", j.stop()), "true kept | | 0 2")
	j.Reap(nil)
	testenv.Await(t, "the removal of the layer", func() bool { return r.sh("ls data/containers") == "" })
}
