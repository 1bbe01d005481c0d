package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// tenantEnv makes the test program a command that looks for what others have left in its
// shim, and then leaves all that it can.
const tenantEnv = "UNUM_TEST_TENANT"

// tenant prints which shim it has, and what it finds there; 0 if all went well.
func tenant() int {
	const name, id = "unum-test-tenant", 0x756e756d
	ns, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		fmt.Println(err)
		return 1
	}
	fmt.Println(ns, procinfo.StatOf(1).Born)

	if in, err := os.Readlink("/proc/self/fd/0"); in != "/dev/null" {
		fmt.Println("its input is", in, err)
	}
	ps, err := filepath.Glob("/proc/[0-9]*")
	if err != nil || len(ps) != 2 { // the shim and itself
		fmt.Println("processes:", ps, err)
	}
	if _, err := unix.SysvShmGet(id, 4096, 0); err != unix.ENOENT {
		fmt.Println("shared memory:", err)
	}
	if _, err := unix.KeyctlSearch(unix.KEY_SPEC_SESSION_KEYRING, "user", name, 0); err != unix.ENOKEY {
		fmt.Println("a key:", err)
	}
	// A user who has no session shares one with all his others.
	if s, err := unix.KeyctlString(unix.KEYCTL_DESCRIBE, unix.KEY_SPEC_SESSION_KEYRING); !strings.HasSuffix(s, ";_ses") {
		fmt.Println("the session's keys:", s, err)
	}

	c := exec.Command("sleep", "1000")
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := c.Start(); err != nil {
		fmt.Println(err)
		return 1
	}
	if _, err := unix.SysvShmGet(id, 4096, unix.IPC_CREAT|0o666); err != nil {
		fmt.Println(err)
		return 1
	}
	if _, err := unix.AddKey("user", name, []byte("secret"), unix.KEY_SPEC_SESSION_KEYRING); err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// TestNextTenant: what a command of one user leaves is not there for the next one, of
// another, in the same shim.
func TestNextTenant(t *testing.T) {
	r := newRig(t)
	path := filepath.Join(filepath.Dir(r.sock), "tenant") // where any user may execute it
	testenv.Self(t, path)
	shims := map[string]int{}
	for uid := 1000; uid < 1000+4*idleShims; uid++ {
		c := exec.Command("setpriv", "--reuid", strconv.Itoa(uid), "--regid", strconv.Itoa(uid), "--clear-groups", unumBin, "run", path)
		c.Env, c.Dir = append(os.Environ(), "UNUM_SOCKET="+r.sock, tenantEnv+"=1"), "/"
		got := r.finish(c, nil)
		shim, found, _ := strings.Cut(got.out, "\n")
		if got.code != 0 || found != "" || !strings.HasSuffix(got.err, "(sleep), which were killed; end it with wait to let them finish\n") || strings.Count(got.err, "\n") != 1 {
			t.Errorf("user %d, after %v: %+v", uid, shims, got)
		}
		if shims[shim]++; shims[shim] == 3 {
			return
		}
	}
	t.Errorf("no shim was used again: %v", shims)
}

// TestTimeOfTheNext: the time that jobs before have used in the same shim is not a job's
// own, after a restart of the daemon either.
func TestTimeOfTheNext(t *testing.T) {
	r := newRig(t)
	if got := r.run(nil, "run", "sh", "-c", "i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done"); got.code != 0 {
		t.Fatalf("%+v", got)
	}
	var id ids.Job
	var past time.Duration
	for range 4 * idleShims {
		id = r.detach("sleep", "1000")
		j, _, _ := r.mgrs[2].find(id)
		if past = j.task.Handle().PastCPU; past != 0 {
			break
		}
	}
	if past < 50*time.Millisecond {
		t.Fatalf("the job's shim has used %v before", past)
	}
	r.stop()
	r.up()
	j, _, _ := r.mgrs[2].find(id)
	if cpu := time.Duration(j.info().CPU); cpu >= past {
		t.Errorf("the job has used %v, those before %v", cpu, past)
	}
}

// idleShims is at least the size of the process driver's pool.
const idleShims = 8

// Queued jobs share shims, and each has only its own log and exit status.
func TestQueuedJobsShareShims(t *testing.T) {
	r := newRig(t)
	shims := map[string]bool{}
	for i := range 4 * idleShims {
		q := queueOn(r, fmt.Sprintf("echo $(readlink /proc/self/ns/pid) $(cut -d' ' -f22 /proc/1/stat) > shim; echo %d; exit %[1]d", i))
		q.Job += ids.Job(i + 1)
		q.Submission, q.sub.ID, q.Record.ID = q.Job, q.Job, q.Job
		q.reg.Put(q.Record)
		q.follow(queuestate.Run)
		end := q.end()
		if got, err := r.printed(q.Job, 0, false); end.State != jobstate.Exited || end.Code != i || err != nil || got[1] != fmt.Sprintln(i) {
			t.Fatalf("job %d printed %q, %v: %+v", i, got, err, end)
		}
		if shims[q.file("shim")] {
			return
		}
		shims[q.file("shim")] = true
	}
	t.Errorf("no shim was used again: %v", shims)
}

func TestEmptyLogsOfQueuedJobsAreNotCopied(t *testing.T) {
	q := newQueuedTask(t, "echo to the file")
	q.launch.Batch = &proto.Batch{Output: [2][]byte{[]byte("out")}}
	q.follow(queuestate.Run)
	q.end()
	if q.mgrs[2].copies.Send(q.ctx()); q.file("out") != "to the file\n" || q.hasCopy(q.Job) {
		t.Errorf("output %q, copied: %v", q.file("out"), q.hasCopy(q.Job))
	}
}
