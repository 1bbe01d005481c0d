package queue

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestQueueUnderFaults runs up to 2,000 tasks in four dependent arrays while a node loses power every 20 s. Each run of a task
// appends two lines to one file, which orders them.
func TestQueueUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	const arrays = 4
	tasks := testenv.Pick(60, 60, 500)
	last := c.Q("n1", fmt.Sprintf(`cat > task <<'END'
#!/bin/sh
note() { echo "$1 $2 $UNUM_TASK $UNUM_STARTS" | dd of=events oflag=append conv=notrunc,fsync status=none; }
note begin $1 && sleep 0.2 && note end $1
END
		for a in $(seq %d); do id=$(unum submit ${id:+--after $id} --array 1-%d ./task $a); done; echo $id`, arrays, tasks))
	kills := 0
	for next := time.Now().Add(5 * time.Second); ; kills++ {
		if harness.Holds(time.Until(next), func() bool { out, code := c.Sh("n1", harness.InQueue+"squeue -h"); return code == 0 && out == "" }) {
			break
		}
		if next = time.Now().Add(20 * time.Second); kills > 60 {
			t.Fatalf("the queue makes no progress:\n%s", c.Q("n1", "unum queue"))
		}
		victim := fmt.Sprintf("n%d", kills%3+1)
		if kills%2 == 0 {
			victim = c.StateLeader("n1")
		}
		c.Lab("kill", victim)
		if kills%4 < 2 { // the others declare it dead; otherwise it returns first
			witness := map[bool]string{true: "n2", false: "n1"}[victim == "n1"]
			c.QUntil(witness, "sinfo -h -t down -o %N", victim)
		}
		c.Lab("start", victim)
		c.InstallCommands(victim)
	}
	c.Q("n2", "unum wait "+last)
	type task struct{ array, index int }
	latest, ended, phase, repeated := map[task]int{}, map[task]bool{}, 1, 0
	for line := range strings.Lines(c.Q("n3", "cat events")) {
		var what string
		var k task
		var run int
		if _, err := fmt.Sscan(line, &what, &k.array, &k.index, &run); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		switch {
		case run < latest[k], run == latest[k] && what == "begin":
			t.Errorf("%q follows a line of run %d: two runs overlapped", line, latest[k])
		case k.array < phase, k.array > phase && len(ended) != (k.array-1)*tasks:
			t.Errorf("%q is out of order: %d tasks have ended, and array %d has begun", line, len(ended), phase)
		case what == "end":
			ended[k] = true
		case run > 1:
			repeated++
		}
		latest[k], phase = run, k.array
	}
	if len(ended) != arrays*tasks || kills < testenv.Pick(1, 1, 3) || repeated == 0 {
		t.Errorf("%d tasks ended, want %d; %d nodes were killed and %d runs repeated", len(ended), arrays*tasks, kills, repeated)
	}
	c.QWant("n1", "sacct -X -n -P -o State | sort | uniq -c | xargs", fmt.Sprintf("%d COMPLETED", arrays*tasks))
	t.Logf("%d nodes killed, %d runs repeated", kills, repeated)
}

// TestQueuePromises checks the promises of fairness and of deadlines beside 5,000 long jobs.
func TestQueuePromises(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	flood := func(uid int) string {
		return c.Q("n1", harness.AsUser(uid)+`unum submit --array 1-5000 sh -c 'echo $UNUM_ARRAY $UNUM_TASK >> started; exec sleep 3600'`)
	}
	c.Q("n1", "touch started; chmod 666 started")
	first := flood(4001)
	c.QUntil("n2", harness.CountStates(first), "6 R 1 PD")
	began := time.Now()
	c.Q("n2", harness.AsUser(4002)+"sh -c 'unum wait $(unum submit true)'")
	if took := time.Since(began); took > 10*time.Second {
		harness.TooSlow(t, "the light user's job took %v", took)
	}

	limit := testenv.Pick(20, 20, 5) // seconds for a job that sleeps for two; the rest is the margin for a busy machine
	deadlines := map[string]int64{}
	for i := 0; len(deadlines) < testenv.Pick(4, 4, 50); i++ {
		at := time.Now().Add(time.Duration(15+limit+3*i) * time.Second)
		out, code := c.Sh("n3", fmt.Sprintf("%s%sunum submit --time %ds --deadline %s sh -c 'sleep 2; date +%%s.%%N > ended-$UNUM_JOB'",
			harness.InQueue, harness.AsUser(4001), limit, at.Format("2006-01-02T15:04:05")))
		if code == 0 {
			deadlines[strings.TrimSpace(out)] = at.Unix()
		} else if !strings.Contains(out, "earliest") || i > 200 {
			t.Fatalf("exit code %d: %s", code, out)
		}
		if i%20 == 0 {
			flood(4003 + i)
		}
	}
	flood(4004)
	for id, deadline := range deadlines {
		ended, err := strconv.ParseFloat(c.Q("n1", "unum wait "+id+"; cat ended-"+id), 64)
		if err != nil || ended > float64(deadline) {
			t.Errorf("job %s ended at %f, after its deadline %d (%v)", id, ended, deadline, err)
		}
	}
	c.QWant("n1", "sort started | uniq -d", "") // no preempted job began again
}

func TestQueueFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	t.Run("clock jumps near a deadline", func(t *testing.T) {
		c := c.In(t)
		leader := c.StateLeader("n1")
		for _, jump := range []string{"+1h", "-1h"} {
			id := c.Q("n1", "unum submit --begin +3s --deadline +1m --time 20s sleep 2")
			c.Lab("clock", leader, jump)
			c.QFails("n2", "unum queue", 0)
			if jump == "-1h" {
				c.Lab("clock", leader, "0")
			}
			c.Q("n2", "unum wait "+id)
			c.Lab("clock", leader, "0")
		}
	})
	t.Run("a checkpointed job makes room", func(t *testing.T) {
		c := c.In(t)
		big := c.Q("n1", harness.AsUser(4001)+`unum submit --on n2 --mem 1500MiB --checkpoint-every 1h sh -c 'echo begun >> count; i=0; until test -e enough; do i=$((i+1)); echo $i >> count; sleep 0.1; done'`)
		c.QUntil("n1", "sed -n 5p count", "4")
		c.Q("n1", "unum wait $(unum submit --on n2 --mem 1500MiB --priority 1 true)")
		c.QUntil("n1", harness.CountStates(big), "1 R")
		c.QWant("n1", "touch enough; unum wait "+big+" 2>/dev/null; sed 1d count | cmp - /dev/fd/3 3<<END\n$(seq $(($(wc -l < count) - 1)))\nEND\nsacct -X -n -P -o State -j "+big, "COMPLETED")
	})
	t.Run("a suspended job survives its daemon", func(t *testing.T) {
		c := c.In(t)
		low := c.Q("n1", harness.AsUser(4001)+`unum submit --on n3 --cpus 2 sh -c 'echo begun >> low; until test -e low-go; do sleep 0.1; done'`)
		c.QUntil("n1", harness.CountStates(low), "1 R")
		high := c.Q("n1", "unum submit --on n3 --cpus 2 --priority 1 sleep 3600")
		c.QUntil("n1", harness.CountStates(high), "1 R")
		c.Lab("restart", "n3")
		c.QWant("n1", harness.CountStates(low), "1 S")
		c.QWant("n1", harness.CountStates(high), "1 R")
		c.QWant("n1", "touch low-go; unum kill "+high+"; unum wait "+low+"; cat low", "begun")
	})
	t.Run("full disks", func(t *testing.T) {
		c := c.In(t)
		for _, n := range []string{"n2", "n3"} {
			c.Must(n, `a=$(df --output=avail -B1M /var/lib/unum | tail -1); fallocate -l $((a-60))M /var/lib/unum/filler`)
		}
		c.QUntil("n1", "head -c 1000 /dev/zero | dd of=more conv=notrunc status=none 2>&1 | grep -o 'No space left'", "No space left")
		c.QFails("n1", "sbatch --wrap 'echo full'", 1, "are reserved")
		c.QFails("n1", "unum wait $(unum submit --out more echo lost)", 1)
		c.Heal("n2", "n3")
		c.QUntil("n1", "sbatch --wait --quiet -o room --wrap 'echo room' >/dev/null 2>&1; cat room", "room")
	})
}
