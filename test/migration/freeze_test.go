package migration

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestFreezesChangeNoResult has programs that a dump or a restore used to disturb.
func TestFreezesChangeNoResult(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	for name, f := range map[string]func(harness.MigrationLab){"sleepers": sleepersSleepOn, "timeouts": timeoutsHold, "go-server": goServerMoves, "forked": forkedMemoryStaysShared,
		"forked-limit": forkedWithinLimit} {
		t.Run(name, func(t *testing.T) { f(c.In(t)) })
	}
}

// replace kills a job and restores it on n1.
func replace(c harness.MigrationLab, job string) string {
	c.T.Helper()
	kill(c, job)
	return c.Restore("--on n1 " + job)
}

// sleepers are programs that do not expect EINTR. Each prints a line if its wait ends.
const sleepers = `tail -f /etc/passwd > /dev/null & a=$!
perl -e 'sleep 600; print "sleep\n"' & b=$!
perl -e '$s = semget(0, 1, 0600); semop($s, pack("s!3", 0, -1, 0)); print "semop: $!\n"' & c=$!
perl -MIO::Poll -e 'IO::Poll->new->poll(600); print "poll: $!\n"' & d=$!
(sleep 600 > /dev/null &) # an orphan, for which CRIU is traced
/unum/bin/asleep > /dev/null & e=$!
until [ -e stop ]; do sleep 0.1; done
kill $a $b $c $d || echo one has ended
exit 7
`

// sleepersSleepOn has them continue after dumps that fail early and late, a checkpoint, a move and a restore.
func sleepersSleepOn(c harness.MigrationLab) {
	c.Must("n1", "cat > /unum/bin/sleepers.sh <<'END'\n"+sleepers+"END")
	job := begin(c, "sleepers", "RUN sh /unum/bin/sleepers.sh")
	harness.Until(c.T, "they wait", harness.MigrationLimit, func() bool {
		_, code := c.Sh("n2", `pgrep -r D -x asleep && [ $(for p in $(pgrep -x perl); do cat /proc/$p/wchan; echo; done | grep -c 'sleep\|sem\|poll') = 3 ]`)
		return code == 0
	})
	stays(c, job, "a process did not freeze")
	c.Must("n1", "touch /unum/sleepers/wake")
	c.AwaitFile("sleepers/awake")
	said, release := c.HoldMigration("n3", "restored", "lazy", job, "n3")
	mend := c.Inject(harness.MigrationFault{What: "criu", Node: "n3"}, false)
	if release(); (<-said).Code != 1 {
		c.T.Error("the move has not failed")
	}
	mend()
	checkpoint(c, job)
	c.Migrate(job, "n3")
	checkpoint(c, job)
	job = replace(c, job)
	if got := end(c, "sleepers", job); got != "code 7\n" {
		c.T.Errorf("%q", got)
	}
}

// timeoutsHold has waits that are longer than the time between two checkpoints, and moves meanwhile.
func timeoutsHold(c harness.MigrationLab) {
	job := begin(c, "timeouts", `RUN --checkpoint-every 1s perl -MIO::Poll -MTime::HiRes=clock_gettime,CLOCK_MONOTONIC -e 'open F, ">ready"; close F; `+
		`do { $t = clock_gettime(CLOCK_MONOTONIC); $n = IO::Poll->new->poll(3); $t = clock_gettime(CLOCK_MONOTONIC) - $t; `+
		`print "$n after $t s\n" if $n || $t < 3 } until -e "stop"'`)
	harness.Until(c.T, "it has two checkpoints", harness.MigrationLimit, func() bool {
		var s saved
		out, _ := c.Sh("n1", "UNUM checkpoint show --json "+job)
		return json.Unmarshal([]byte(out), &s) == nil && s.Number >= 2
	})
	harness.Until(c.T, "it moves between two checkpoints", harness.MigrationLimit, func() bool { _, code := c.Sh("n1", "UNUM migrate "+job+" n3"); return code == 0 })
	if got := end(c, "timeouts", job); got != "code 0\n" {
		c.T.Errorf("%q", got)
	}
}

func init() { harness.Workers["serves"] = servesWorker }

// servesWorker is an HTTP server with Go's default settings, and at the end its own client.
func servesWorker([]string) int {
	var urls []string
	for _, addr := range []string{"127.0.0.1:0", ":0"} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			panic(err)
		}
		go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "served\n") }))
		urls = append(urls, fmt.Sprintf("http://127.0.0.1:%d/", l.Addr().(*net.TCPAddr).Port))
	}
	ask := func() {
		for _, url := range urls {
			resp, err := http.Get(url)
			if err != nil {
				panic(err)
			}
			io.Copy(os.Stdout, resp.Body)
			resp.Body.Close()
		}
	}
	ask() // these connections stay open
	os.WriteFile("ready", nil, 0o644)
	for _, err := os.Stat("stop"); err != nil; _, err = os.Stat("stop") {
		time.Sleep(100 * time.Millisecond)
	}
	ask()
	http.DefaultClient.CloseIdleConnections()
	ask()
	return 7
}

func goServerMoves(c harness.MigrationLab) {
	job := begin(c, "server", "RUN "+harness.AsWorker+"serves /unum/bin/worker")
	checkpoint(c, job)
	round(c, job, 2)
	if got := end(c, "server", job); got != strings.Repeat("served\n", 6)+"code 7\n" {
		c.T.Errorf("%q", got)
	}
}

// forkedMemoryStaysShared has eight processes share 64 MiB.
func forkedMemoryStaysShared(c harness.MigrationLab) {
	const most = 96 << 20
	small := func(what, node, script string) {
		c.T.Helper()
		if n, err := strconv.Atoi(strings.TrimSpace(c.Must(node, script))); err != nil || n<<10 > most || n<<10 < most/2 {
			c.T.Errorf("%s: %d KiB, %v", what, n, err)
		}
	}
	const pss = `for p in $(pgrep -x forked); do cat /proc/$p/smaps_rollup; done | awk '$1 == "Pss:" { n += $2 } END { print n }'`
	job := begin(c, "forked", "RUN /unum/bin/forked")
	saved := make(chan int)
	release := c.Hold("n2", "dumped", func() {
		go func() { _, code := c.Sh("n1", "UNUM checkpoint "+job); saved <- code }()
	})
	small("its images", "n2", `du -sk $(find /proc/[0-9]*/fd -lname / -exec test -e {}/inventory.img \; -print -quit 2>/dev/null)/ | cut -f1`)
	small("after a checkpoint", "n2", pss)
	if release(); <-saved != 0 {
		c.T.Fatal("the checkpoint has failed")
	}
	if m := c.Migrate(job, "n3"); m.Bytes > most {
		c.T.Errorf("%+v", m)
	}
	small("after a move", "n3", pss)
	job = replace(c, job)
	small("after a restore", "n1", pss)
	if got := end(c, "forked", job); got != "right\ncode 7\n" {
		c.T.Errorf("%q", got)
	}
}

// forkedWithinLimit has those processes under a limit that leaves no room for a second copy of their memory.
func forkedWithinLimit(c harness.MigrationLab) {
	job := begin(c, "forked-limit", "RUN --limit --mem 80M /unum/bin/forked")
	c.Must("n1", "UNUM checkpoint "+job+" && UNUM migrate --method lazy "+job+" n3")
	if got := end(c, "forked-limit", job); got != "right\ncode 7\n" {
		c.T.Errorf("%q", got)
	}
}
