package test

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
)

// TestFreezesChangeNoResult has programs that a dump or a restore used to disturb.
func TestFreezesChangeNoResult(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	for name, f := range map[string]func(moves){"sleepers": sleepersSleepOn, "timeouts": timeoutsHold, "go-server": goServerMoves, "forked": forkedMemoryStaysShared,
		"forked-limit": forkedWithinLimit} {
		t.Run(name, func(t *testing.T) { f(c.within(t)) })
	}
}

// replace kills a job and restores it on n1.
func (c moves) replace(job string) string {
	c.t.Helper()
	c.kill(job)
	return c.restore("--on n1 " + job)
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
func sleepersSleepOn(c moves) {
	c.must("n1", "cat > /unum/bin/sleepers.sh <<'END'\n"+sleepers+"END")
	job := c.begin("sleepers", "RUN sh /unum/bin/sleepers.sh")
	until(c.t, "they wait", moveMends, func() bool {
		_, code := c.sh("n2", `pgrep -r D -x asleep && [ $(for p in $(pgrep -x perl); do cat /proc/$p/wchan; echo; done | grep -c 'sleep\|sem\|poll') = 3 ]`)
		return code == 0
	})
	c.stays(job, "a process did not freeze")
	c.must("n1", "touch /unum/sleepers/wake")
	c.await("sleepers/awake")
	said, release := c.holdMove("n3", "restored", "lazy", job, "n3")
	mend := c.strike(moveFault{"criu", "n3"}, false)
	if release(); (<-said).code != 1 {
		c.t.Error("the move has not failed")
	}
	mend()
	c.checkpoint(job)
	c.move(job, "n3")
	c.checkpoint(job)
	job = c.replace(job)
	if got := c.end("sleepers", job); got != "code 7\n" {
		c.t.Errorf("%q", got)
	}
}

// timeoutsHold has waits that are longer than the time between two checkpoints, and moves meanwhile.
func timeoutsHold(c moves) {
	job := c.begin("timeouts", `RUN --checkpoint-every 1s perl -MIO::Poll -MTime::HiRes=clock_gettime,CLOCK_MONOTONIC -e 'open F, ">ready"; close F; `+
		`do { $t = clock_gettime(CLOCK_MONOTONIC); $n = IO::Poll->new->poll(3); $t = clock_gettime(CLOCK_MONOTONIC) - $t; `+
		`print "$n after $t s\n" if $n || $t < 3 } until -e "stop"'`)
	until(c.t, "it has two checkpoints", moveMends, func() bool {
		var s saved
		out, _ := c.sh("n1", "UNUM checkpoint show --json "+job)
		return json.Unmarshal([]byte(out), &s) == nil && s.Number >= 2
	})
	until(c.t, "it moves between two checkpoints", moveMends, func() bool { _, code := c.sh("n1", "UNUM migrate "+job+" n3"); return code == 0 })
	if got := c.end("timeouts", job); got != "code 0\n" {
		c.t.Errorf("%q", got)
	}
}

func init() { workers["serves"] = servesWorker }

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

func goServerMoves(c moves) {
	job := c.begin("server", "RUN "+asWorker+"serves /unum/bin/worker")
	c.checkpoint(job)
	c.round(job, 2)
	if got := c.end("server", job); got != strings.Repeat("served\n", 6)+"code 7\n" {
		c.t.Errorf("%q", got)
	}
}

// forkedMemoryStaysShared has eight processes share 64 MiB.
func forkedMemoryStaysShared(c moves) {
	const most = 96 << 20
	small := func(what, node, script string) {
		c.t.Helper()
		if n, err := strconv.Atoi(strings.TrimSpace(c.must(node, script))); err != nil || n<<10 > most || n<<10 < most/2 {
			c.t.Errorf("%s: %d KiB, %v", what, n, err)
		}
	}
	const pss = `for p in $(pgrep -x forked); do cat /proc/$p/smaps_rollup; done | awk '$1 == "Pss:" { n += $2 } END { print n }'`
	job := c.begin("forked", "RUN /unum/bin/forked")
	saved := make(chan int)
	release := c.hold("n2", "dumped", func() {
		go func() { _, code := c.sh("n1", "UNUM checkpoint "+job); saved <- code }()
	})
	small("its images", "n2", `du -sk $(find /proc/[0-9]*/fd -lname / -exec test -e {}/inventory.img \; -print -quit 2>/dev/null)/ | cut -f1`)
	small("after a checkpoint", "n2", pss)
	if release(); <-saved != 0 {
		c.t.Fatal("the checkpoint has failed")
	}
	if m := c.move(job, "n3"); m.Bytes > most {
		c.t.Errorf("%+v", m)
	}
	small("after a move", "n3", pss)
	job = c.replace(job)
	small("after a restore", "n1", pss)
	if got := c.end("forked", job); got != "right\ncode 7\n" {
		c.t.Errorf("%q", got)
	}
}

// forkedWithinLimit has those processes under a limit that leaves no room for a second copy of their memory.
func forkedWithinLimit(c moves) {
	job := c.begin("forked-limit", "RUN --limit --mem 80M /unum/bin/forked")
	c.must("n1", "UNUM checkpoint "+job+" && UNUM migrate --method lazy "+job+" n3")
	if got := c.end("forked-limit", job); got != "right\ncode 7\n" {
		c.t.Errorf("%q", got)
	}
}
