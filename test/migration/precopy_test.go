package migration

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestPreCopy moves jobs that check their own memory. Torture tier: 30 times each.
func TestPreCopy(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	lab := upForMoves(t)
	for name, pause := range map[string]int{"changing": 20000, "never-converging": 0} {
		t.Run(name, func(t *testing.T) {
			c := lab.In(t)
			job := begin(c, name, fmt.Sprint("RUN /unum/bin/churn ", pause))
			for i := range harness.Hops(4, 30) {
				if m := c.Migrate(job, harness.ThreeNodes[(i+2)%3], "--method precopy"); m.Method != "precopy" {
					t.Errorf("%+v", m)
				}
			}
			if got := end(c, name, job); got != "right\ncode 7\n" {
				t.Errorf("%q", got)
			}
		})
	}
	t.Run("large", func(t *testing.T) { largeJobIsCopiedOnce(lab.In(t)) })
	t.Run("forked", func(t *testing.T) { readingAddsNoMemory(lab.In(t)) })
	t.Run("urgent", func(t *testing.T) { urgentOrdersEndTheCopy(lab.In(t)) })
	if !t.Failed() {
		nothingLeft(lab)
	}
}

// otherNode returns the one of n2 and n3 on which a job does not run.
func otherNode(c harness.MigrationLab, job string) string {
	return map[string]string{"n2": "n3", "n3": "n2"}[strings.TrimSpace(c.Must("n1", "UNUM ps | awk '$1 == "+job+" { print $2 }'"))]
}

// urgentOrdersEndTheCopy has things happen to a queued job that must not wait for the minute that its memory would need.
func urgentOrdersEndTheCopy(c harness.MigrationLab) {
	job := begin(c, "urgent", "UNUM slurm sbatch --parsable -x n1 -t 60 --signal B:WINCH@3580 -o out --wrap 'exec /unum/bin/counter ready 256'")
	to := otherNode(c, job)
	c.Lab("rate", to, "30mbit")
	defer c.Lab("heal")
	for _, order := range []struct{ command, says string }{
		{"true", "its time limit is near"}, {"UNUM slurm scontrol update TimeLimit=600 JobId=" + job, "its time limit was changed"},
		{"UNUM slurm scancel -b -s WINCH " + job, "it was sent a signal"}, {"UNUM kill " + job, "cancelled"},
	} {
		said, release := c.HoldMigration(to, "copying", "precopy", job, to)
		release()
		c.Must("n1", order.command)
		if answer := <-said; answer.Code != 1 || !strings.Contains(answer.Text, order.says) {
			c.T.Fatalf("%s: %+v", order.command, answer)
		}
		harness.Until(c.T, "the target has given up", harness.MigrationLimit, func() bool {
			_, code := c.Sh(to, "test -e /var/lib/unum/jobs/"+job)
			return code != 0
		})
	}
	if out, code := c.Sh("n1", "UNUM wait "+job); code != 143 {
		c.T.Errorf("it ends with %d: %s", code, out)
	}
}

// readingAddsNoMemory moves a job that has just forked, and whose memory limit has no room for a copy of its pages.
func readingAddsNoMemory(c harness.MigrationLab) {
	if _, code := c.Sh("n3", "[ $(wc -l < /proc/swaps) = 1 ]"); code != 0 || c.JobsMemory() == nil {
		testenv.Missing(c.T, "needs the memory controller of control groups, and no swap")
	}
	job := begin(c, "forked", "UNUM submit --not-on n1 --mem 192M --out out /unum/bin/forkonce 128")
	for _, method := range []string{"precopy", "lazy"} {
		to := otherNode(c, job)
		said, release := c.HoldMigration(map[string]string{"n2": "n3", "n3": "n2"}[to], "offered", method, job, to)
		c.Must("n1", "cd /unum/forked && touch fork && while [ -e fork ]; do sleep 0.1; done")
		release()
		if answer := <-said; answer.Code != 0 {
			c.T.Fatalf("%s: %+v", method, answer)
		}
	}
	if out, code := c.Sh("n1", "touch /unum/forked/stop; UNUM wait "+job); code != 7 {
		c.T.Errorf("it ends with %d: %s", code, out)
	}
}

// largeJobIsCopiedOnce: by default a large job's memory is sent once, while the job runs, and is in no images.
func largeJobIsCopiedOnce(c harness.MigrationLab) {
	const mib = 128
	job := begin(c, "large", fmt.Sprint("RUN /unum/bin/counter ready ", mib))
	said, release := c.HoldMigration("n3", "copying", "''", job, "n3")
	lines := func() int { return strings.Count(c.Must("n1", "cat /unum/large/ready"), "\n") }
	before := lines()
	harness.Until(c.T, "it counts while its memory is copied", harness.MigrationLimit, func() bool { return lines() > before })
	if out, code := c.Sh("n1", "UNUM checkpoint "+job); code == 0 {
		c.T.Errorf("a checkpoint during the move: %s", out)
	}
	release = c.Hold("n2", "dumped", release)
	var kib int
	fmt.Sscan(c.Must("n2", "du -sk /proc/$(pgrep -o -f 'cri[u]')/fd/4/"), &kib)
	if release(); kib == 0 || kib > 4<<10 {
		c.T.Errorf("the images have %d KiB", kib)
	}
	if answer := <-said; answer.Code != 0 {
		c.T.Fatal(answer)
	}
	if m := c.Migrate(job, "n1"); m.Method != "precopy" || m.Bytes < mib<<20 || m.Bytes > (mib+4)<<20 {
		c.T.Errorf("%+v", m)
	}
	counted(c, "large", job)
}
