package agent

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// greedyEnv makes the test program a client that asks for more than is its own.
const greedyEnv = "UNUM_TEST_GREEDY"

// greedy runs a command with a niceness and limits its user may not give it, and
// prints what the command got.
func greedy() int {
	fail := func(err error) int {
		fmt.Println(err)
		return 1
	}
	for res, l := range map[int]unix.Rlimit{unix.RLIMIT_NOFILE: {Cur: 100, Max: 200}, unix.RLIMIT_CPU: {Cur: 5000, Max: 6000}} {
		if err := unix.Setrlimit(res, &l); err != nil {
			return fail(err)
		}
	}
	os.Setenv("UNUM_SOCKET", os.Getenv(greedyEnv))
	a := jobapi.Ask{Program: jobapi.Program{Argv: [][]byte{[]byte("sh"), []byte("-c"), []byte("nice; ulimit -Sn; ulimit -Hn; ulimit -St; ulimit -Ht; id -u")}, Env: [][]byte{[]byte("PATH=/bin:/usr/bin")},
		Cwd: []byte("/"), Stdio: [3]uint8{jobapi.Null, jobapi.Pipe, jobapi.Same}, Nice: -20,
		Rlimits: []jobapi.Rlimit{{Resource: unix.RLIMIT_NOFILE, Cur: 5000, Max: 5000}, {Resource: 1 << 20, Cur: 1, Max: 1}, {Resource: -1}}}}
	c, err := frontend.Begin(context.Background(), &a)
	if err != nil {
		return fail(err)
	}
	if err := c.Streams.Rings[1].Drain(os.Stdout); err != nil {
		return fail(err)
	}
	return 0
}

// TestGreedyCaller: what a request says of limits and niceness counts as far as
// its user could have had it, and no further. What it does not name is as its process
// has it, without which there is no command.
func TestGreedyCaller(t *testing.T) {
	r := newRig(t)
	path := filepath.Join(filepath.Dir(r.sock), "client") // where any user may execute it
	testenv.Self(t, path)
	c := exec.Command(path)
	c.Env, c.Dir = append(os.Environ(), greedyEnv+"="+r.sock), "/"
	c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1234, Gid: 1234}}
	out, err := c.CombinedOutput()
	pr, _ := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if want := fmt.Sprintf("%d\n200\n200\n5000\n6000\n1234\n", 20-pr); err != nil || string(out) != want {
		t.Errorf("%q, %v; want %q", strings.TrimSpace(string(out)), err, want)
	}
}

// TestRoomForOthers: one user cannot take all jobs of a node, nor can all users together
// keep root out.
func TestRoomForOthers(t *testing.T) {
	m := &Manager{cfg: ManagerConfig{Self: 1, Clock: clock.Real}, jobs: map[ids.Job]*job{}, drivers: map[string]driver.Driver{"": fakeDriver{}}, users: map[uint32]int{}, base: t.Context()}
	next := ids.Job(0)
	start := func(uid uint32) (leave func(), err error) {
		next++
		_, leave, err = m.enter(m.newJob(proto.Launch{Job: next, UID: uid}, 1))
		return leave, err
	}
	fill := func(uid uint32) (n int, err error) {
		for ; err == nil; n++ {
			_, err = start(uid)
		}
		return n - 1, err
	}
	leave, err := start(1000)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		uid  uint32
		want int
	}{{1000, maxUserJobs - 1}, {1001, maxJobs - rootJobs - maxUserJobs}, {0, rootJobs}} {
		if n, err := fill(c.uid); n != c.want || !errs.Has(err, errs.Busy) {
			t.Errorf("user %d has room for %d more, want %d: %v", c.uid, n, c.want, err)
		}
	}
	m.jobs[1].rec.State = jobstate.Running // it goes without a word
	leave()
	if len(m.jobs) != maxJobs-1 || m.users[1000] != maxUserJobs-1 {
		t.Errorf("one has ended: there are %d, %d of the user", len(m.jobs), m.users[1000])
	}
}
