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
	t.Run("cancelled", func(t *testing.T) { cancellingEndsTheCopy(lab.In(t)) })
	if !t.Failed() {
		nothingLeft(lab)
	}
}

// cancellingEndsTheCopy cancels a queued job whose memory would need minutes.
func cancellingEndsTheCopy(c harness.MigrationLab) {
	job := begin(c, "cancelled", "UNUM submit --not-on n1 --out out /unum/bin/counter ready 256")
	to := map[string]string{"n2": "n3", "n3": "n2"}[strings.TrimSpace(c.Must("n1", "UNUM ps | awk '$1 == "+job+" { print $2 }'"))]
	c.Lab("rate", to, "10mbit")
	defer c.Lab("heal")
	said, release := c.HoldMigration(to, "copying", "precopy", job, to)
	release()
	c.Must("n1", "UNUM kill "+job)
	if answer := <-said; answer.Code != 1 || !strings.Contains(answer.Text, "cancelled") {
		c.T.Errorf("%+v", answer)
	}
	if out, code := c.Sh("n1", "UNUM wait "+job); code != 143 {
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
