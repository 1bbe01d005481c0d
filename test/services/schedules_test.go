package services

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSecretsAndSchedules uses two storage nodes, the witness n3 and the client n4.
func TestSecretsAndSchedules(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Services)
	t.Parallel()
	c := harness.Up(t, 2, "--witness", "--clients", "1", "--resources", "cpus=4")
	for _, n := range []string{"n1", "n2"} {
		c.InstallCommands(n)
	}
	c.Must("n1", "mkdir -m 1777 /unum/q; UNUM user add ana --uid 4001")
	c.QUntil("n1", "echo x | unum secret set first && unum secret remove first", "") // once the nodes have declared their rules
	for _, s := range []struct {
		name string
		run  func(*harness.Cluster)
	}{
		{"secrets", secretRights}, {"prompt", secretPrompt}, {"confinement", secretConfinement},
		{"service", secretOfService}, {"refusals", scheduleRefusals}, {"directory", scheduleDirectory},
		{"leftovers", scheduleLeftovers}, {"nested", nestedSnapshots},
		{"times", scheduleTimes}, {"disks", secretsOnDisks},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(c.In(t)) })
	}
}

func scheduleRefusals(c *harness.Cluster) {
	for args, word := range map[string]string{"'0 0 30 2 *' -- true": "never", "0 3 1 1 1 -- true": "quotes", "@daily --tz Mars -- true": "Mars",
		"@daily": "either", "@daily --keep 2 -- true": "either", "@daily --snapshot root": "--keep", "@daily --snapshot none --keep 1": "no such volume",
		"@daily --cpus 99 -- true": "99", "@daily --secret none -- true": "no secret none", "@daily --name a/b -- true": "letters"} {
		c.QFails("n1", "TZ=UTC unum schedule add "+args, 125, word)
	}
	c.QFails("n1", harness.AsUser(4001)+"unum schedule add @daily --tz UTC --snapshot root --keep 1", 125, "administrator")
	c.QWant("n1", "unum schedule add @daily --tz UTC --dry-run -- true >/dev/null; unum schedule list --json", "[]")
}

// runSchedule runs a schedule, and waits for its success.
func runSchedule(c *harness.Cluster, name string) {
	c.T.Helper()
	c.Q("n1", "unum schedule run "+name)
	c.QUntil("n1", harness.LastRun(name)+" | cut -d' ' -f3", "succeeded")
}

func scheduleDirectory(c *harness.Cluster) {
	testenv.Program(c.T, "busybox")
	c.Q("n1", `mkdir r1 r2; ln -s r1 current; unum schedule add '0 3 29 2 *' --tz UTC --name task --dir current -- touch ran; ln -sfn r2 current`)
	runSchedule(c, "task")
	c.QWant("n1", "ls r?/ran; unum schedule list | grep -o '/unum[^ ]*'; unum schedule remove task", "r2/ran\n/unum/q/current")

	c.Q("n1", `for r in r1 r2; do mkdir $r/bin; cp $(command -v busybox) $r/bin/sh; echo $r > $r/release; done; ln -sfn r1 current
		unum schedule add '0 3 29 2 *' --tz UTC --name rooted --root current -- /bin/sh -c 'read r < /release; echo $r > seen'; ln -sfn r2 current`)
	runSchedule(c, "rooted")
	c.QWant("n1", "cat seen; unum schedule remove rooted", "r2")
}

func scheduleLeftovers(c *harness.Cluster) {
	c.Q("n1", `unum schedule add '0 3 29 2 *' --tz UTC --name hasty -- sh -c 'sleep 600 &'`)
	runSchedule(c, "hasty")
	c.QFails("n1", "unum schedule list; unum schedule remove hasty", 0, "succeeded, but the command left background processes (sleep)")
}

func nestedSnapshots(c *harness.Cluster) {
	const counts = "for v in outer outer/inner; do ls /unum/$v/.snapshot | wc -l; done | xargs"
	c.Q("n1", `unum volume create outer; unum volume create inner --at /unum/outer/inner; echo old > /unum/outer/inner/f
		unum volume snapshot outer both; echo new > /unum/outer/inner/f; unum volume snapshot outer own --alone; unum volume snapshot inner own`)
	c.QWant("n2", "cat /unum/outer/inner/.snapshot/both/f; "+counts, "old\n2 2")
	c.QWant("n1", "for s in both own; do unum volume snapshot --delete outer $s; done; ls /unum/outer/inner/.snapshot", "own")
	c.QFails("n1", "unum volume snapshot outer own", 125, "not of the nested volume inner")

	c.Q("n1", `unum schedule add '0 3 29 2 *' --tz UTC --name tree --snapshot outer --keep 1`)
	runSchedule(c, "tree")
	c.QUntil("n1", `test $(date -u +tree-%Y%m%dT%H%M%SZ) != $(ls /unum/outer/.snapshot | grep tree) && echo later`, "later") // names have seconds
	runSchedule(c, "tree")
	c.QWant("n1", counts, "2 2")
	c.Q("n1", "unum schedule remove tree")
}

func scheduleTimes(c *harness.Cluster) {
	// Planned times are half an hour from the real time, so only the lab's clocks make them due.
	base := time.Now().UTC().Add(-30 * time.Minute)
	add := fmt.Sprintf("unum schedule add '%d * * * *' --tz UTC --name ", base.Minute())
	planned := func(hour int) time.Time { return base.Add(time.Duration(hour) * time.Hour) }
	setClocks := func(hour int) { c.Lab("clock", "n1,n2,n3", fmt.Sprintf("+%dh", hour)) }
	await := func(name string, hour int, result string) {
		c.T.Helper()
		c.QUntil("n1", harness.LastRun(name), planned(hour).Format("2006-01-02 15:04 ")+result)
	}
	runNow := func(name, result string) { // it also shows that the leader has looked at all schedules
		c.T.Helper()
		c.Q("n1", "unum schedule run "+name)
		c.QUntil("n1", harness.LastRun(name)+" | cut -d' ' -f3", result)
	}
	snapshot := func(hour int) string { return planned(hour).Format("snap-20060102T150400Z") }
	ana := harness.AsUser(4001)

	count := add + `count -e SET=set -- sh -c 'echo $SET$INHERITED > runs/$UNUM_JOB'`
	c.Q("n2", "mkdir runs; unum volume create v; INHERITED=1 "+count+"; "+add+"snap --snapshot v --keep 1; "+add+"bad -- test -e repaired; "+
		add+"slow -- sleep 600; "+ana+add+"hers --secret db -- test -O /run/secrets/db")
	c.QFails("n1", count, 125, "--replace")
	c.QFails("n1", ana+"unum secret remove db", 125, "used by hers")
	c.QFails("n1", ana+"unum schedule remove count --user root", 125, "administrator")
	c.QWant("n1", ana+"unum schedule list | cut -d' ' -f1", "NAME\nhers")

	// The leader's clock alone starts nothing.
	c.Lab("clock", c.StateLeader("n1"), "+1h")
	runNow("bad", "failed")
	c.QWant("n1", harness.LastRun("count"), "- -")
	c.QFails("n2", "unum schedule list", 0, "root/bad: job", "exit code 1")
	c.QUntil("n2", "unum status | grep -c root/bad", "1")

	c.Q("n1", "touch repaired")
	setClocks(1)
	for _, name := range []string{"count", "snap", "bad", "hers"} {
		await(name, 1, "succeeded")
	}
	c.QUntil("n2", "unum status | grep -c root/bad", "0")

	// Neither an hour that passes twice nor a replacement repeats a run.
	c.Q("n1", strings.Replace(count, "-e", "--replace -e", 1))
	for hour := range 2 {
		setClocks(hour)
		runNow("bad", "succeeded")
	}
	c.QWant("n1", "cat runs/*", "set")

	// One run makes up for three. A user's snapshot is in the way of the schedule's, which therefore deletes nothing.
	c.Q("n1", "unum user set ana --disabled; unum volume snapshot v "+snapshot(4))
	setClocks(4)
	await("count", 4, "succeeded")
	await("snap", 4, "failed")
	await("hers", 4, "failed")
	await("slow", 1, "running")
	c.QFails("n1", "unum schedule list", 0, "disabled", "root/slow: a run was skipped", "already has a snapshot")
	c.QWant("n1", "ls /unum/v/.snapshot", snapshot(1)+"\n"+snapshot(4))
	c.QFails("n1", "unum schedule run slow", 125, "has not ended")
	c.Q("n1", "unum schedule remove slow; unum schedule remove bad; unum schedule remove hers --user ana")

	// The leader dies at about the planned time.
	rounds := 1
	if testenv.Runs(testenv.Torture) {
		rounds = 12
	}
	for i := range rounds {
		leader := c.StateLeader("n1")
		setClocks(5 + i)
		time.Sleep(time.Duration(i) * 100 * time.Millisecond) // varies the step that the fault meets
		c.Lab("restart", leader)
		await("count", 5+i, "succeeded")
		await("snap", 5+i, "succeeded")
		c.QWant("n1", "ls runs | wc -l; ls /unum/v/.snapshot", fmt.Sprintf("%d\n%s\n%s", 3+i, snapshot(4), snapshot(5+i)))
	}
}
