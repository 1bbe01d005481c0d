package files

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// killsWriter is a shell script that writes each number to an open file and to a new one, below its working directory,
// and then reports the number on its standard output. It stops at the first error, or when /run/stop exists.
const killsWriter = `set -e; exec 3> open; mkdir closed; i=0
until [ -e /run/stop ]; do
	i=$((i + 1)); echo $i >&3; echo $i > new; mv new closed/$i
	read back < closed/$i; [ $back = $i ]; echo $i; sleep 0.05
done`

// killsClient inserts numbers through one connection, and prints each when its transaction has committed.
const killsClient = `i=0
until [ -e /run/stop ]; do echo "INSERT INTO t VALUES ($((i += 1))) RETURNING n;"; sleep 0.05; done | psql -XAtq -v ON_ERROR_STOP=1`

// TestWorkSurvivesDaemonKills kills the daemon ten times under a job that writes to /unum, a shell whose working
// directory is there, and PostgreSQL as a service. None may see an error or start again, and a node that joins
// afterwards must find every acknowledged write.
func TestWorkSurvivesDaemonKills(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // the pattern is good
	if len(found) == 0 {
		testenv.Missing(t, "needs postgresql")
	}
	t.Parallel()
	c := harness.Up(t, 1)
	bin := found[len(found)-1]
	pgEnv := "export PGHOST=/run/pg PGUSER=postgres PGDATA=/unum/pg PATH=" + bin + ":$PATH; "
	const asPostgres = "setpriv --reuid postgres --regid postgres --clear-groups "
	c.Must("n1", pgEnv+`set -e; mkdir /unum/job /unum/shell; install -d -o postgres /run/pg /unum/pg; cd /unum/pg
		`+asPostgres+`initdb -k -A trust --no-sync --locale=C --wal-segsize=1
		UNUM service create db --user postgres -- `+bin+`/postgres -D /unum/pg -k /run/pg -h '' -c shared_buffers=2MB
		until pg_isready; do sleep 0.2; done; psql -Xc 'CREATE TABLE t (n integer PRIMARY KEY)'`)

	// The programs report outside /unum, so that a fault there cannot also erase the evidence.
	dir := t.TempDir()
	programs := []string{"job", "shell", "client"}
	for i, script := range []string{killsWriter, killsWriter, pgEnv + killsClient} {
		script = fmt.Sprintf("exec >> %s/%s.out 2>> %[1]s/%[2]s.err; (%s); echo $? > %[1]s/%[2]s.code", dir, programs[i], script)
		if err := os.WriteFile(filepath.Join(dir, programs[i]), []byte(script), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	read := func(program, suffix string) string {
		b, _ := os.ReadFile(filepath.Join(dir, program+suffix)) // none: the program has not come so far
		return string(b)
	}
	acknowledged := func(program string) int { return strings.Count(read(program, ".out"), "\n") }
	awaitProgress := func(kills int) {
		t.Helper()
		for _, p := range programs {
			before := acknowledged(p)
			harness.Until(t, fmt.Sprintf("the %s writes after %d kills", p, kills), harness.HangLimit, func() bool {
				if code := read(p, ".code"); code != "" {
					t.Fatalf("after %d kills, the %s has ended with %s%s", kills, p, code, read(p, ".err"))
				}
				return acknowledged(p) > before+1
			})
		}
	}
	job := strings.TrimSpace(c.Must("n1", "cd /unum/job && UNUM run --detach sh "+dir+"/job"))
	c.Must("n1", "cd /unum/shell; sh "+dir+"/shell < /dev/null & cd /; sh "+dir+"/client < /dev/null &")
	awaitProgress(0)
	for kill := range testenv.Pick(10, 10, 100) {
		c.Lab("restart", "n1")
		awaitProgress(kill + 1)
	}
	c.Must("n1", "touch /run/stop; UNUM wait "+job)
	for _, p := range programs {
		harness.Until(t, "the "+p+" ends", harness.HangLimit, func() bool { return read(p, ".code") != "" })
		if code, said := read(p, ".code"), read(p, ".err"); code != "0\n" || said != "" || read(p, ".out") != string(harness.Seq(1, acknowledged(p))) {
			t.Errorf("the %s ended with %s%s\nand acknowledged %q", p, code, said, read(p, ".out"))
		}
		t.Logf("the %s had %d writes acknowledged", p, acknowledged(p))
	}
	if log := c.Must("n1", "UNUM service logs db 2>&1"); strings.Count(log, "ready to accept") != 1 ||
		strings.Contains(log, "ERROR") || strings.Contains(log, "PANIC") || strings.Contains(log, "could not") {
		t.Errorf("PostgreSQL has logged an error or started again:\n%s", log)
	}
	c.Must("n1", "UNUM service remove db; while [ -e /unum/pg/postmaster.pid ]; do sleep 0.05; done")

	c.Lab("add")
	for _, p := range programs[:2] {
		want := read(p, ".out")
		if got := c.Must("n2", "cd /unum/"+p+" && cat open && cd closed && ls | sort -n | xargs cat"); got != want+want {
			t.Errorf("the %s had %d writes acknowledged, but its open file and its closed files hold %q", p, acknowledged(p), got)
		}
	}
	got := c.Must("n2", pgEnv+`cd /; echo "SELECT count(*) || ' up to ' || max(n) FROM t" | `+asPostgres+"postgres --single postgres 2>&1")
	if want := fmt.Sprintf(`"%d up to %[1]d"`, acknowledged("client")); !strings.Contains(got, want) {
		t.Errorf("PostgreSQL has committed %s, but finds:\n%s", want, got)
	}
}
