package test

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// TestSessionVolume checks what needs real daemons; package sessionfs checks the semantics.
func TestSessionVolume(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	c, laptop := upWithClient(t, 3)
	c.must("n1", "UNUM volume create soft && UNUM volume set soft --semantics session && chmod 777 /unum/soft")
	for _, n := range []string{"n1", "n2", laptop} {
		c.softUntil(n, "rm -f probe; echo 1 >probe; exec 3<probe; echo 2 >probe; test $(cat <&3) = 1")
	}
	t.Run("daemon restart", func(t *testing.T) { c.in(t).sessionRestart() })
	t.Run("client", func(t *testing.T) { c.in(t).sessionClient(laptop) })
	t.Run("jobs", func(t *testing.T) { c.in(t).sessionJobs() })
	t.Run("failed close", func(t *testing.T) { c.in(t).sessionFailedClose() })
	if testenv.Runs(testenv.Torture) {
		t.Run("power loss", func(t *testing.T) { c.in(t).sessionPowerLoss() })
		t.Run("partition", func(t *testing.T) { c.in(t).sessionPartition() })
	}
}

const inSoft = "set -e; cd /unum/soft; await() { until [ -e $1 ]; do sleep .05; done; }; "

func (c *cluster) soft(node, script, want string) {
	c.t.Helper()
	if got := strings.Join(strings.Fields(c.must(node, inSoft+script)), " "); got != want {
		c.t.Fatalf("%s: %s prints %q, want %q", node, script, got, want)
	}
}

func (c *cluster) softUntil(node, script string) {
	c.t.Helper()
	until(c.t, script, hangLimit, func() bool { _, code := c.sh(node, inSoft+script); return code == 0 })
}

// softBehind starts a script, and returns a function that waits for its output.
func (c *cluster) softBehind(node, script string) func() string {
	done := make(chan string, 1)
	go func() { out, _ := c.sh(node, inSoft+script); done <- out }()
	return func() string { return strings.Join(strings.Fields(<-done), " ") }
}

func (c *cluster) sessionRestart() {
	c.soft("n1", "echo old >r; echo old >w; echo same >s; echo 1 >log", "")
	output := c.softBehind("n2", `exec 3<r 4>w 5<s 6>>log; echo before >&4; mkdir opened; await restarted
		cat r - s <&3; stat -Lc %s /dev/fd/3; echo after >&4; echo 2 >>log; echo 3 >&6`)
	c.soft("n1", "await opened; echo newer >r", "")
	c.soft("n2", "cat r", "newer")
	c.lab("restart", "n2")
	c.soft("n1", "cat w; mkdir restarted", "old")
	if got := output(); got != "newer old same 4" {
		c.t.Errorf("after the restart: %q", got)
	}
	c.soft("n1", "cat w log", "before after 1 2 3")
}

func (c *cluster) sessionClient(laptop string) {
	c.soft("n1", "seq 400000 >data; chmod 666 data; cp /bin/echo tool", "")
	c.soft(laptop, `exec 3<data; echo 400001 >>data; tail -n1 <&3; ./tool runs; cp data mine; mv mine copy`, "400000 runs")
	c.soft(laptop, asUID(1000, "umask 222; seq 50000 >readonly"), "")
	c.soft("n1", "seq 400001 | cmp data; cmp data copy; tail -n1 readonly; stat -c %u copy; chmod 600 data", "50000 1000")
	c.soft(laptop, "cat data || echo denied; (echo >tool) || echo denied", "denied denied") // although both are cached
}

func (c *cluster) sessionJobs() {
	c.soft("n1", "UNUM submit --wait --on n2 --out job.out sh -c 'echo out; echo err >&2' >/dev/null; cat job.out", "out err")
	testenv.CRIU(c.t, criu.Find)
	id := strings.TrimSpace(c.must("n1", inSoft+`echo 0 >count; UNUM run --detach --on n1 sh -c '`+inSoft+
		`exec 3<count; mkdir holds; await close; exec 3<&-; mkdir closed; await go; echo 1 >>count'`))
	for _, verb := range []string{"migrate " + id + " n2", "checkpoint " + id + " /unum/saved"} {
		if out, code := c.sh("n1", inSoft+"await holds; UNUM "+verb); code == 0 || !strings.Contains(out, "session volume") {
			c.t.Fatalf("%s: exit code %d: %s", verb, code, out)
		}
	}
	c.must("n1", inSoft+"mkdir close; await closed; UNUM checkpoint "+id+" /unum/saved; mkdir go; UNUM wait "+id)
	c.must("n2", "id=$(UNUM restore /unum/saved) && UNUM wait $id")
	c.soft("n1", "cat count", "0 1") // the first append was rolled back
}

func (c *cluster) sessionPowerLoss() {
	c.soft("n2", "seq 900000 >tmp; mv tmp large; echo old >open; cmp large - <large", "")
	output := c.softBehind("n2", "exec 3>open; echo unfinished >&3; mkdir writing; await never")
	const copies = "find /var/lib/unum/versions -size +5M"
	cached := c.must("n2", inSoft+"await writing; sync -f /var/lib/unum; echo closed >durable; "+copies)
	c.lab("kill", "n1", "n2", "n3")
	output()
	c.lab("start", "n1", "n2", "n3")
	c.softUntil("n2", "test -e durable")
	c.soft("n2", "cat durable open; seq 900000 | cmp large; "+copies, "closed old "+strings.TrimSpace(cached))
	c.soft("n2", restoreLatest+"; cat found/soft/open; rm -r found", "unfinished")
}

const restoreLatest = `UNUM lost restore $(UNUM lost list | awk '$1+0 {n=$1} END {print n}') --to /unum/soft/found >/dev/null`

// A writer whose lock has passed to another node must not publish when it returns.
func (c *cluster) sessionPartition() {
	output := c.softBehind("n3", "exec 3>>guarded; flock 3; echo stale >&3; mkdir locked; await healed; sync guarded 2>/dev/null || echo refused")
	c.soft("n1", "await locked", "")
	c.lab("cut", "n3")
	c.soft("n1", "exec 3>>guarded; flock 3; echo fresh >&3; mkdir healed", "")
	c.lab("heal")
	if got := output(); got != "refused" {
		c.t.Errorf("fsync after the loss of the lock: %q", got)
	}
	c.soft("n3", "cat guarded; "+restoreLatest+"; cat found/soft/guarded", "fresh stale")
}

// A job fails if it has lost a file, although its shell exits with 0.
func (c *cluster) sessionFailedClose() {
	c.soft("n1", `echo old >kept; echo 'exec 3>kept; echo x | dd bs=1 seek=16G conv=notrunc >&3 2>/dev/null; exec 3>&-' >lose`, "")
	fails := func(command string) {
		c.t.Helper()
		if out, code := c.sh("n1", inSoft+command); code == 0 || !strings.Contains(out, "the previous version stays") {
			c.t.Errorf("%s: exit code %d: %s", command, code, out)
		}
	}
	start := func(script string) string {
		return strings.TrimSpace(c.must("n1", inSoft+"UNUM run --detach --on n2 sh -c '"+inSoft+script+"; await finish'"))
	}
	innocent, guilty := start("echo >fine"), start("sh lose; mkdir dropped")
	c.soft("n1", "await dropped; sh lose", "")
	for _, how := range []string{"UNUM run --on n1 sh lose", "UNUM run --on n2 sh lose", "UNUM submit --wait --on n2 sh lose",
		"echo lose | UNUM each --on n1 sh", "echo lose | UNUM each --on n2 sh"} {
		fails(how)
	}
	c.lab("restart", "n2")
	c.soft("n1", "mkdir finish; UNUM wait "+innocent+"; UNUM wait "+guilty+" >/dev/null 2>&1 || echo $?; UNUM run --on n2 cat kept", "125 old")
}
