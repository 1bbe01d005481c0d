package files

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestSessionVolume checks what needs real daemons; package sessionfs checks the semantics.
func TestSessionVolume(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 3)
	c.Must("n1", "UNUM volume create soft && UNUM volume set soft --semantics session && chmod 777 /unum/soft")
	for _, n := range []string{"n1", "n2", laptop} {
		softUntil(c, n, "rm -f probe; echo 1 >probe; exec 3<probe; echo 2 >probe; test $(cat <&3) = 1")
	}
	t.Run("daemon restart", func(t *testing.T) { sessionRestart(c.In(t)) })
	t.Run("client", func(t *testing.T) { sessionClient(c.In(t), laptop) })
	t.Run("jobs", func(t *testing.T) { sessionJobs(c.In(t)) })
	t.Run("failed close", func(t *testing.T) { sessionFailedClose(c.In(t)) })
	if testenv.Runs(testenv.Torture) {
		t.Run("power loss", func(t *testing.T) { sessionPowerLoss(c.In(t)) })
		t.Run("partition", func(t *testing.T) { sessionPartition(c.In(t)) })
	}
}

const inSoft = "set -e; cd /unum/soft; await() { until [ -e $1 ]; do sleep .05; done; }; "

func soft(c *harness.Cluster, node, script, want string) {
	c.T.Helper()
	if got := strings.Join(strings.Fields(c.Must(node, inSoft+script)), " "); got != want {
		c.T.Fatalf("%s: %s prints %q, want %q", node, script, got, want)
	}
}

func softUntil(c *harness.Cluster, node, script string) {
	c.T.Helper()
	harness.Until(c.T, script, harness.HangLimit, func() bool { _, code := c.Sh(node, inSoft+script); return code == 0 })
}

// softBehind starts a script, and returns a function that waits for its output.
func softBehind(c *harness.Cluster, node, script string) func() string {
	done := make(chan string, 1)
	go func() { out, _ := c.Sh(node, inSoft+script); done <- out }()
	return func() string { return strings.Join(strings.Fields(<-done), " ") }
}

func sessionRestart(c *harness.Cluster) {
	soft(c, "n1", "echo old >r; echo old >w; echo same >s; echo 1 >log", "")
	output := softBehind(c, "n2", `exec 3<r 4>w 5<s 6>>log; echo before >&4; mkdir opened; await restarted
		cat r - s <&3; stat -Lc %s /dev/fd/3; echo after >&4; echo 2 >>log; echo 3 >&6`)
	soft(c, "n1", "await opened; echo newer >r", "")
	soft(c, "n2", "cat r", "newer")
	c.Lab("restart", "n2")
	soft(c, "n1", "cat w; mkdir restarted", "old")
	if got := output(); got != "newer old same 4" {
		c.T.Errorf("after the restart: %q", got)
	}
	soft(c, "n1", "cat w log", "before after 1 2 3")
}

func sessionClient(c *harness.Cluster, laptop string) {
	soft(c, "n1", "seq 400000 >data; chmod 666 data; cp /bin/echo tool", "")
	soft(c, laptop, `exec 3<data; echo 400001 >>data; tail -n1 <&3; ./tool runs; cp data mine; mv mine copy`, "400000 runs")
	soft(c, laptop, harness.AsUID(1000, "umask 222; seq 50000 >readonly"), "")
	soft(c, "n1", "seq 400001 | cmp data; cmp data copy; tail -n1 readonly; stat -c %u copy; chmod 600 data", "50000 1000")
	soft(c, laptop, "cat data || echo denied; (echo >tool) || echo denied", "denied denied") // although both are cached
}

func sessionJobs(c *harness.Cluster) {
	soft(c, "n1", "UNUM submit --wait --on n2 --out job.out sh -c 'echo out; echo err >&2' >/dev/null; cat job.out", "out err")
	testenv.CRIU(c.T, criu.Find)
	id := strings.TrimSpace(c.Must("n1", inSoft+`echo 0 >count; UNUM run --detach --on n1 sh -c '`+inSoft+
		`exec 3<count; mkdir holds; await close; exec 3<&-; mkdir closed; await go; echo 1 >>count'`))
	for _, verb := range []string{"migrate " + id + " n2", "checkpoint " + id + " /unum/saved"} {
		if out, code := c.Sh("n1", inSoft+"await holds; UNUM "+verb); code == 0 || !strings.Contains(out, "session volume") {
			c.T.Fatalf("%s: exit code %d: %s", verb, code, out)
		}
	}
	c.Must("n1", inSoft+"mkdir close; await closed; UNUM checkpoint "+id+" /unum/saved; mkdir go; UNUM wait "+id)
	c.Must("n2", "id=$(UNUM restore /unum/saved) && UNUM wait $id")
	soft(c, "n1", "cat count", "0 1") // the first append was rolled back
}

func sessionPowerLoss(c *harness.Cluster) {
	soft(c, "n2", "seq 900000 >tmp; mv tmp large; echo old >open; cmp large - <large", "")
	output := softBehind(c, "n2", "exec 3>open; echo unfinished >&3; mkdir writing; await never")
	const copies = "find /var/lib/unum/versions -size +5M"
	cached := c.Must("n2", inSoft+"await writing; sync -f /var/lib/unum; echo closed >durable; "+copies)
	c.Lab("kill", "n1", "n2", "n3")
	output()
	c.Lab("start", "n1", "n2", "n3")
	softUntil(c, "n2", "test -e durable")
	soft(c, "n2", "cat durable open; seq 900000 | cmp large; "+copies, "closed old "+strings.TrimSpace(cached))
	soft(c, "n2", restoreLatest+"; cat found/soft/open; rm -r found", "unfinished")
}

const restoreLatest = `UNUM lost restore $(UNUM lost list | awk '$1+0 {n=$1} END {print n}') --to /unum/soft/found >/dev/null`

// A writer whose lock has passed to another node must not publish when it returns.
func sessionPartition(c *harness.Cluster) {
	output := softBehind(c, "n3", "exec 3>>guarded; flock 3; echo stale >&3; mkdir locked; await healed; sync guarded 2>/dev/null || echo refused")
	soft(c, "n1", "await locked", "")
	c.Lab("cut", "n3")
	soft(c, "n1", "exec 3>>guarded; flock 3; echo fresh >&3; mkdir healed", "")
	c.Lab("heal")
	if got := output(); got != "refused" {
		c.T.Errorf("fsync after the loss of the lock: %q", got)
	}
	soft(c, "n3", "cat guarded; "+restoreLatest+"; cat found/soft/guarded", "fresh stale")
}

// A job fails if it has lost a file, although its shell exits with 0.
func sessionFailedClose(c *harness.Cluster) {
	soft(c, "n1", `echo old >kept; echo 'exec 3>kept; echo x | dd bs=1 seek=16G conv=notrunc >&3 2>/dev/null; exec 3>&-' >lose`, "")
	fails := func(command string) {
		c.T.Helper()
		if out, code := c.Sh("n1", inSoft+command); code == 0 || !strings.Contains(out, "the previous version stays") {
			c.T.Errorf("%s: exit code %d: %s", command, code, out)
		}
	}
	start := func(script string) string {
		return strings.TrimSpace(c.Must("n1", inSoft+"UNUM run --detach --on n2 sh -c '"+inSoft+script+"; await finish'"))
	}
	innocent, guilty := start("echo >fine"), start("sh lose; mkdir dropped")
	soft(c, "n1", "await dropped; sh lose", "")
	for _, how := range []string{"UNUM run --on n1 sh lose", "UNUM run --on n2 sh lose", "UNUM submit --wait --on n2 sh lose",
		"echo lose | UNUM each --on n1 sh", "echo lose | UNUM each --on n2 sh"} {
		fails(how)
	}
	c.Lab("restart", "n2")
	soft(c, "n1", "mkdir finish; UNUM wait "+innocent+"; UNUM wait "+guilty+" >/dev/null 2>&1 || echo $?; UNUM run --on n2 cat kept", "125 old")
}
