package services

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// fencedService has locks, pending writes and names, a dirty mapped page, an unpublished draft and a step. Its
// successor writes the page only once, and no draft. It copies the acknowledged lines of its log to its node's /run.
const fencedService = `import fcntl, mmap, os, sqlite3, subprocess, time
os.chdir("db")
lock = open("lock", "w")
fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
me = b"new" if os.path.exists("log") else b"old"
page = mmap.mmap(os.open("page", os.O_RDWR), 3)
page[:] = me
if me == b"old":
    draft = open("/unum/soft/draft", "r+b", 0)
    draft.write(me)
    subprocess.Popen(["/run/bin/unum", "run", "--on", os.environ["UNUM_NODE"], "sh", "-c", "while :; do echo x >>../step/beat; sleep 0.05; done"])
db = sqlite3.connect("db", isolation_level=None)
db.executescript("pragma journal_mode=wal; pragma synchronous=off; pragma wal_autocheckpoint=0; create table if not exists t(who)")
assert db.execute("pragma integrity_check").fetchone() == ("ok",)
log, acknowledged = open("log", "ab", 0), open(b"/run/" + me, "ab", 0)
while True:
    db.execute("insert into t values(?)", (me,))
    log.write(me + b"\n")
    acknowledged.write(me + b"\n")
    open(me, "w").close()
    os.unlink(me)
    if me == b"old":
        page[:] = me
    time.sleep(0.05)
`

// longJob counts to its output and to a file, under a lock.
const longJob = `echo start >>/run/starts; exec 9>long/lock; flock -n 9 || exit 1
i=0; until [ -e /run/end ]; do i=$((i+1)); echo $i; echo $i >>long/data || exit 2; sleep 0.1; done; echo $i >long/count`

// TestFailoverSparesTheJobBeside silences a node with a service and a queued job, whose files somebody reads meanwhile.
func TestFailoverSparesTheJobBeside(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	failOverBesideJob(t, func(c *harness.Cluster, node string) { c.Lab("cut", node) }, func(c *harness.Cluster, _ string) { c.Lab("heal") })
}

// TestFailoverDuringDaemonCrashSparesTheJobBeside leaves the separation to the next daemon.
func TestFailoverDuringDaemonCrashSparesTheJobBeside(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	failOverBesideJob(t, func(c *harness.Cluster, node string) { c.Lab("pause", "--daemon", node) }, func(c *harness.Cluster, node string) { c.Lab("restart", node) })
}

// TestLostShellLogSparesTheJobBeside reads the log of a shell on a node that is cut off.
func TestLostShellLogSparesTheJobBeside(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := serviceLab(t)
	c.Q("n1", "mkdir long shell; unum volume create soft; unum volume set soft --semantics session")
	job := c.Q("n1", "cat >long.sh <<'END'\nexec 8>/unum/soft/draft; echo kept >&8; sync /unum/soft\n"+longJob+"\nEND\nunum submit --on n3 --out long/out sh long.sh")
	c.QUntil("n3", "head -1 long/out", "1")
	c.Q("n3", "setsid sh -c 'while echo x; do sleep 0.05; done >shell/log; echo failed >/run/shell' </dev/null >/dev/null 2>&1 &\nuntil [ -s shell/log ]; do sleep 0.1; done; sync shell/log")
	c.Q("n3", "mkdir /unum/soft/d; sync /unum/soft; setsid sh -c 'until [ -e /run/end ]; do mkdir /unum/soft/d/$((i+=1)) && echo $i >>/run/names; sleep 0.05; done' </dev/null >/dev/null 2>&1 &\nuntil [ -d /unum/soft/d/3 ]; do sleep 0.1; done")
	c.Lab("cut", "n3")
	c.Q("n1", "tail shell/log long/out; ls /unum/soft/d")
	c.Lab("heal")
	c.QUntil("n3", "cat /run/shell", "failed")
	c.Q("n3", "cd /unum/soft/d && ! xargs ls -d </run/names") // the shell has lost names beside the job's draft
	c.Q("n3", "touch /run/end; unum wait "+job)
	c.QWant("n3", "cat /run/starts", "start")
	c.QWant("n1", "cat /unum/soft/draft", "kept")
	c.Q("n1", "seq $(cat long/count) | cmp - long/out; cmp long/out long/data")
}

func failOverBesideJob(t *testing.T, silence, heal func(c *harness.Cluster, node string)) {
	c := serviceLab(t)
	c.Q("n1", "unum volume create soft; unum volume set soft --semantics session; echo one >/unum/soft/draft; mkdir db long step; printf ... >db/page")
	c.Q("n1", "cat >db.py <<'END'\n"+fencedService+"END\ncat >long.sh <<'END'\n"+longJob+"\nEND\nunum service create db -- python3 db.py")
	cut := awaitSpread(c, "n1", "db", 1, "").Replicas[0].Node
	other := otherNode(cut)
	job := c.Q(other, "unum submit --on "+cut+" --out long/out sh long.sh")
	c.QUntil(other, "head -qn1 db/log long/out step/beat", "old\n1\nx")
	// The node must have its write leases back, which it has once the jobs have written again.
	c.Q(cut, `for f in db/log long/out; do n=$(stat -c %s $f); until [ $(stat -c %s $f) -gt $((n+100)) ]; do sleep 0.1; done; done`)

	silence(c, cut)
	c.Q(other, "ls -l long; tail long/out long/data")
	c.QUntil(other, "uniq db/log", "old\nnew")
	beats, flushed := c.Q(other, "wc -l <step/beat"), c.Q(other, "grep -c old db/log")
	heal(c, cut)

	c.QUntil(cut, "pgrep -fc '^[^ ]*python3 db.py'", "0")
	c.QWant(cut, "sync /unum; cat /unum/soft/draft db/page", "one\nnew")
	c.QWant(other, "flock -n long/lock echo free || echo held", "held")
	c.Q(cut, "touch /run/end; unum wait "+job)
	c.QWant(cut, "cat /run/starts", "start")
	c.Q(other, "seq $(cat long/count) | cmp - long/out; cmp long/out long/data")
	c.QWant(other, "uniq db/log; cat /unum/soft/draft db/page", "old\nnew\none\nnew")
	c.QWant(other, "wc -l <step/beat; grep -c old db/log", beats+"\n"+flushed)
	saved := c.Q(cut, "unum lost list | awk 'NR > 1 && $1 ~ /^[0-9]/ && !/another node read/ {print $1}' | xargs -n1 unum lost show")
	has := func(path string) bool { // a restarted daemon knows only the inodes
		var ino ids.Inode
		if _, err := fmt.Sscan(c.Q(other, "stat -c %i "+path), &ino); err != nil {
			t.Fatal(err)
		}
		return strings.Contains(saved, strings.TrimPrefix(path, "/unum/soft/")) || strings.Contains(saved, fmt.Sprintf("inode-%d ", ino.Shown()))
	}
	// A daemon that was paused just after a flush has none of the log's lines.
	unflushed := c.Q(cut, "echo $(($(wc -l </run/old) > "+flushed+"))") == "1"
	if unflushed && !has("db/log") || !has("/unum/soft/draft") || has("long/") || has("long/out") || has("long/data") {
		t.Errorf("the refused changes must be exactly the service's:\n%s", saved)
	}
}
