package files

import (
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// longOutage exceeds every time limit that applies without patience.
const longOutage = 35 * time.Second

// across runs scripts on a node, each in its own directory of /unum. When all are in the command outage, it calls
// begin, lets them continue, calls during, and calls end after longOutage. All must succeed.
func across(c *harness.Cluster, node string, scripts map[string]string, begin, during, end func()) {
	dir := c.T.TempDir()
	c.Must(node, "cd "+dir+`; echo 'mktemp $T/ready.XXXXXX; until [ -e $T/go ]; do sleep 0.1; done' >outage; chmod +x outage`)
	var wg sync.WaitGroup
	defer wg.Wait()
	for name, script := range scripts {
		wg.Go(func() {
			if out, code := c.Sh(node, "set -e; export T="+dir+" PATH=$PATH:"+dir+"; mkdir -p /unum/"+name+"; cd /unum/"+name+"; "+script); code != 0 {
				c.T.Errorf("%s: exit code %d: %s", name, code, out)
			}
		})
	}
	harness.Until(c.T, "the programs are ready", time.Minute, func() bool {
		ready, _ := filepath.Glob(dir + "/ready.*")
		return len(ready) == len(scripts)
	})
	begin()
	over := time.After(longOutage)
	if err := os.WriteFile(dir+"/go", nil, 0o644); err != nil {
		c.T.Fatal(err)
	}
	during()
	<-over
	end()
}

const lockedWriter = `exec 3>>log; flock 3; echo 1 >&3; outage; echo 2 >&3; seq 99999 >new; sync log; seq 2 | cmp - log; seq 99999 | cmp - new; ! flock -n log true`

func TestFilesWaitForAQuorum(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n2", "cd /unum && UNUM volume create soft && UNUM volume set soft --semantics session && mkdir cold && echo x >cold/f")
	across(c, "n2", map[string]string{
		"writer": lockedWriter,
		"soft":   `exec 3>f; outage; seq 99999 >&3; exec 3>&-; sync f; seq 99999 | cmp - f`,
		"tx":     `UNUM tx sh -ec 'outage; seq 99999 >f'; seq 99999 | cmp - f`,
		"timer": `python3 -c "import os, signal, ctypes
signal.signal(signal.SIGALRM, lambda *a: None); signal.setitimer(signal.ITIMER_REAL, 1, 1)
f = os.open('f', os.O_RDWR | os.O_CREAT); os.system('outage'); os.write(f, b'x'); assert ctypes.CDLL(None).fsync(f) == 0
signal.setitimer(signal.ITIMER_REAL, 0)"`,
		"home": `cd $T; UNUM wait $(UNUM run --detach --on n3 --root home sh -ec 'exec 3>>log; flock 3; mktemp ready.XXXXXX
			i=0; until [ -e go ]; do i=$((i+1)); echo $i >&3; sleep 0.05; done; seq $i | cmp - log; ! flock -n log true')`,
	}, func() { c.Lab("cut", "n1"); c.Lab("cut", "n2") }, func() {
		c.Must("n2", "cd /; while timeout 2 touch /unum/cold/f; do sleep 0.2; done; df /unum && ls -l / && "+harness.AsUID(1000, "ls /unum/@"))
	}, func() { c.Lab("heal") })

	// A shutdown does not wait for the patience.
	c.Lab("kill", "n1", "n3")
	c.Must("n2", "cd /; while timeout 2 touch /unum/cold/f; do sleep 0.2; done; mkdir /unum/cold/d & UNUM down && ! wait $!")
}

func TestFilesWaitForTheOnlyNode(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 1)
	across(c, "n1", map[string]string{"disk": lockedWriter}, func() { c.Lab("stall-disk", "n1") }, func() {}, func() { c.Lab("heal") })
	across(c, "n1", map[string]string{"daemon": lockedWriter}, func() { c.Must("n1", "kill -KILL $(cat /run/unum/unum.pid)") }, func() {},
		func() { c.Must("n1", "UNUM up -d --config '' --log-file /var/lib/unum/log") })
}

// A job that thaws after the patience must not find that its call has failed.
func TestFrozenJobsOutwaitThePatience(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.Up(t, 3, "--patience", "0")
	const job = `UNUM wait $(UNUM run --detach --restart --patience 1h sh -ec 'test ! -e begun; touch begun; sync begun; outage; `
	for _, n := range []string{"n2", "n3"} { // no node has cached both
		c.Must(n, "mkdir /unum/"+n+" && cd /unum/"+n+" && echo x >f && sync f")
	}
	across(c, "n1", map[string]string{
		"reader": job + `stat /unum/n2/f /unum/n3/f')`,
		"writer": job + `echo x >f; sync f')`,
	}, func() { c.Lab("cut", "n1"); c.Lab("cut", "n2") }, func() {}, func() { c.Lab("heal") })
}
