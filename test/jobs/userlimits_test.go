package jobs

import (
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestUserLimits(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := harness.UpForQueue(t)
	nodes := []string{"n1", "n2", "n3"}
	ana, ben := harness.AsUser(4001), harness.AsUser(4002)
	holds := func(user string) string {
		return "unum usage limit " + user + ` --json | tr -d ' \n' | sed 's/.*"held":{"jobs":\([0-9]*\).*/\1/'`
	}
	c.QUntil("n1", "unum usage limit --default jobs=3 >/dev/null && echo set", "set")
	c.QFails("n2", ana+"unum usage limit 4001 jobs=9", 125, "may not")
	c.Q("n2", "unum usage limit 4002 jobs=none cpus=2")
	for _, n := range nodes {
		c.QWant(n, "unum usage limit | tr -s ' '", "USER LIMIT SOURCE HOLDS\n(default) jobs=3 default -\n4002 cpus=2 own -")
	}

	// Of 21 jobs that start at once on three nodes, exactly three run.
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			c.Sh(n, harness.InQueue+"for i in $(seq 7); do "+ana+"unum run --detach sleep 600 >id-"+n+"-$i 2>err-"+n+"-$i & done; wait")
		})
	}
	wg.Wait()
	c.QWant("n1", "cat id-* | wc -l; cat err-* | grep -c 'limit of jobs=3.*you hold jobs=3 cpus=3'", "3\n18")
	c.QFails("n3", ana+"unum run true", 125, "limit of jobs=3")
	c.QFails("n3", "echo a | "+ana+"unum each --on n3 echo", 125, "limit of jobs=3")
	c.Q("n1", "unum kill $(cat id-*)")
	c.QUntil("n2", holds("4001"), "0")

	// The end of a job makes room for the next at once.
	c.QFails("n1", ben+"unum run --cpus 3 true", 125, "exceeds your limit of cpus=2")
	c.QFails("n1", ben+"unum run --cpus 2 ./no-such-program", 127)
	c.Q("n1", "for i in 1 2 3 4 5; do "+ben+"unum run --cpus 2 --on n2 true; done")

	// mkdir fails if two commands overlap.
	c.QWant("n2", "seq 12 | "+ben+"unum each -j 6 --cpus 2 sh -c 'mkdir lock && echo {} && rmdir lock' | wc -l", "12")
	c.QUntil("n2", holds("4002"), "0")

	// The gang takes the whole limit. Its steps run, and a job that only claims to be one does not.
	out := c.Q("n1", "id=$("+ben+`unum submit --nodes 2 sh -c 'srun true && srun true && echo steps
		unum run --on ${UNUM_NODES#*,} --limit --cpus 2 true'); unum wait $id || true; unum logs $id 2>&1`)
	if !strings.Contains(out, "steps\n") || !strings.Contains(out, "you hold jobs=1 cpus=2") {
		t.Errorf("the gang printed %q", out)
	}

	c.Q("n1", "unum usage limit 4002 --remove; "+ben+"unum run --cpus 3 true")

	c.Lab("kill", "n2")
	c.Lab("kill", "n3")
	out, code := c.Sh("n1", "cd /; "+ana+"/run/bin/unum run --patience 0 --on n1 true")
	if code != 125 || !strings.Contains(out, "cannot check your limit of jobs=3") {
		t.Errorf("without a quorum: exit code %d and %q", code, out)
	}
}
