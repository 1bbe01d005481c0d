package files

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// suitePostgres: PostgreSQL with its data on the tree. It is killed under load and
// recovers on the next node: what it had acknowledged is there, the sums are right,
// and so is every page and index. In the long run its node loses power too.
func suitePostgres(t *testing.T, c *harness.Cluster) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // the pattern is good
	if len(found) == 0 {
		testenv.Missing(t, "needs postgresql")
	}
	rounds, load := 2, 2
	if testenv.Runs(testenv.Torture) {
		rounds, load = 12, 8
	}
	pg := func(node, script string) string {
		t.Helper()
		return c.Must(node, "install -d -o postgres /run/pg && cd /run/pg && export PGHOST=/run/pg PGUSER=postgres PGDATA=/unum/pg/data PATH=$PATH:"+found[len(found)-1]+
			" && exec setpriv --reuid postgres --regid postgres --clear-groups sh -ec '"+strings.ReplaceAll(script, "'", `'\''`)+"'")
	}
	// A cluster of three databases is a thousand files; of one, made on the node's own
	// disk, three hundred.
	c.Must("n1", "install -d -o postgres /unum/pg")
	pg("n1", `initdb -D new -k -A trust --no-sync --locale=C --wal-segsize=1 >/dev/null
		cat >>new/postgresql.conf <<-END
			listen_addresses = ''
			unix_socket_directories = '/run/pg'
			shared_buffers = 2MB
			min_wal_size = 2MB
			max_wal_size = 4MB
		END
		pg_ctl -D new -w -l log start >/dev/null
		pgbench -i -q 2>/dev/null
		psql -qc "CREATE EXTENSION amcheck" -c "ALTER DATABASE template1 IS_TEMPLATE false" -c "ALTER DATABASE template0 IS_TEMPLATE false" -c "DROP DATABASE template0" -c "DROP DATABASE template1"
		pg_ctl -D new -w stop >/dev/null
		cp -a new $PGDATA`)
	acknowledged := 0
	dead := "" // the node without power
	for i := range rounds + 1 {
		n := labNodes[i%3]
		pg(n, "pg_ctl -w -t 50 -l log start >/dev/null || { cat log; exit 1; }")
		got := strings.Fields(pg(n, `psql -Atc "SELECT count(*), (SELECT sum(abalance) FROM pgbench_accounts) = coalesce(sum(delta), 0) AND (SELECT sum(bbalance) FROM pgbench_branches) = coalesce(sum(delta), 0)
			AND (SELECT sum(tbalance) FROM pgbench_tellers) = coalesce(sum(delta), 0) FROM pgbench_history" -F " "`))
		var there int
		if _, err := fmt.Sscan(got[0], &there); err != nil || got[1] != "t" {
			t.Fatalf("%s: the sums differ: %v", n, got)
		}
		if there < acknowledged {
			t.Fatalf("%s: %d transactions are there, %d were acknowledged", n, there, acknowledged)
		}
		if dead != "" {
			c.Lab("start", dead)
			dead = ""
		}
		if i == rounds {
			pg(n, "pg_amcheck --heapallindexed --parent-check postgres; pg_ctl -w stop >/dev/null; pg_checksums --check")
			break
		}
		power := testenv.Runs(testenv.Torture) && i%3 == 2
		stop := fmt.Sprintf("sleep %d; kill -9 $(head -1 $PGDATA/postmaster.pid)", load)
		if power {
			stop = fmt.Sprintf("sleep %d", load)
		}
		// pgbench writes a line for each transaction that was acknowledged, to a disk of
		// the machine: the node may die.
		log := fmt.Sprintf("/var/tmp/%s-%d", c.Name, i)
		pg(n, fmt.Sprintf("(pgbench -n -c 4 -T 100 -l --log-prefix=%s >/dev/null 2>&1 &) ; %s", log, stop))
		if power {
			c.Lab("kill", n)
			dead = n
		} else {
			pg(n, "while pgrep -u postgres \"^postgres|^pgbench\" >/dev/null; do sleep 0.05; done")
		}
		var lines int
		if _, err := fmt.Sscan(c.Must(labNodes[(i+1)%3], "cat "+log+".* | wc -l; rm "+log+".*"), &lines); err != nil {
			t.Fatal(err)
		}
		if acknowledged += lines; lines == 0 {
			t.Errorf("%s: no transaction was acknowledged in %d s", n, load)
		}
	}
	t.Logf("%d transactions were acknowledged, %d kills", acknowledged, rounds)
}
