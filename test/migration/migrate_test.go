package migration

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

func upForMoves(t *testing.T) harness.MigrationLab {
	t.Helper()
	testenv.CRIU(t, criu.Find)
	c := harness.MigrationLab{Cluster: harness.Up(t, 3)}
	src, err := filepath.Abs("testdata/migrate")
	if err != nil {
		t.Fatal(err)
	}
	c.Must("n1", "cp -r "+src+" /unum/bin && cp "+src+"/../no-io-uring.c /unum/bin && cd /unum/bin && for c in *.c; do gcc -O1 -pthread -o ${c%.c} $c || exit; done")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c.Must("n1", "cp "+self+" /unum/bin/worker")
	return c
}

// round moves a job that runs on n2 from node to node.
func round(c harness.MigrationLab, job string, times int, flags ...string) {
	c.T.Helper()
	for i := range times {
		c.Migrate(job, harness.ThreeNodes[(i+2)%3], flags...)
	}
}

// begin starts a detached job on n2 in a new directory, and returns when it has made a file "ready" there.
func begin(c harness.MigrationLab, dir, command string) (job string) {
	c.T.Helper()
	job = strings.TrimSpace(c.Must("n1", fmt.Sprintf("mkdir -m 777 /unum/%s && cd /unum/%[1]s && %s", dir, strings.Replace(command, "RUN", "UNUM run --detach --on n2", 1))))
	c.AwaitFile(dir + "/ready")
	return job
}

// end has such a job end, and returns its output and its code.
func end(c harness.MigrationLab, dir, job string) string {
	c.T.Helper()
	return c.Must("n1", fmt.Sprintf("touch /unum/%s/stop; UNUM wait %s 2>&1; code=$?; UNUM logs %[2]s 2>&1; echo code $code", dir, job))
}

// named returns the number of the running job with that name.
func named(c harness.MigrationLab, name string) (job string) {
	c.T.Helper()
	harness.Until(c.T, "job "+name+" runs", harness.MigrationLimit, func() bool {
		var jobs []struct {
			ID          uint64
			Name, State string
		}
		out, _ := c.Sh("n1", "UNUM ps --json")
		json.Unmarshal([]byte(out), &jobs)
		for _, j := range jobs {
			if j.Name == name && j.State == "running" {
				job = fmt.Sprint(j.ID)
			}
		}
		return job != ""
	})
	return job
}

// nothingLeft waits until the nodes have neither a process nor a file of any job or move.
func nothingLeft(c harness.MigrationLab) {
	c.T.Helper()
	const left = `pgrep -fa 'cri[u]|/unum/bi[n]'; ls -d /tmp/unum-job-* /dev/shm/unum-job-* 2>/dev/null
		find /proc/[0-9]*/fd -lname '*userfaultfd*' -print -o -lname / -exec test -e {}/inventory.img \; -print 2>/dev/null; true`
	for _, n := range harness.ThreeNodes {
		var out string
		for began := time.Now(); time.Since(began) < harness.MigrationLimit; time.Sleep(100 * time.Millisecond) {
			if out = c.Must(n, left); out == "" {
				break
			}
		}
		if out != "" {
			c.T.Errorf("left on %s:\n%s", n, out)
		}
	}
}

// richPrograms are commands for begin, and what they print.
var richPrograms = []struct{ name, command, want string }{
	{"c", "RUN /unum/bin/state", "child 3, pending 1\n"},
	{"user", "exec 9<UNUM; setpriv --reuid 1234 --regid 1234 --groups 55 /proc/self/fd/9 run --detach --on n2 sh -c '/unum/bin/state; id -u; id -G; exit 7'", "child 3, pending 1\n1234\n1234 55\n"},
	{"go", "RUN " + harness.AsWorker + "echoes /unum/bin/worker", "all came back\n"},
	{"python", "RUN /usr/bin/python3 /unum/bin/pool.py", "328350\n"},
	{"pipeline", "RUN bash /unum/bin/pipeline.sh", "0\n"},
	{"sqlite", "RUN bash /unum/bin/rows.sh", "wal\n1\nok\n"},
	{"build", "RUN bash /unum/bin/build.sh", "1234 1\n"},
	{"node", "RUN /unum/bin/no-io-uring node /unum/bin/chain.js", "in step\n"},
	{"java", "RUN java -Xmx64m /unum/bin/Chain.java", "in step\n"},
}

// TestJobsMove has programs that are rich in state go round three nodes, and end as if they had not.
// They move by each method. Torture tier: 50 times each.
func TestJobsMove(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	for _, p := range richPrograms {
		t.Run(p.name, func(t *testing.T) {
			c, want := c.In(t), p.want+"code 7\n"
			if p.name == "java" {
				if !testenv.Runs(testenv.Torture) {
					t.Skip("needs UNUM_TIER=torture")
				}
				testenv.Program(t, "javac")
			}
			if testenv.Runs(testenv.Torture) {
				if got := end(c, "still-"+p.name, begin(c, "still-"+p.name, p.command)); got != want {
					t.Fatalf("without a move: %q, want %q", got, want)
				}
			}
			job := begin(c, p.name, p.command)
			round(c, job, harness.Hops(3, 90))
			round(c, job, harness.Hops(3, 30), "--method precopy")
			round(c, job, harness.Hops(1, 30), "--method lazy")
			if got := end(c, p.name, job); got != want {
				t.Errorf("%q, want %q", got, want)
			}
		})
	}
	for name, f := range map[string]func(harness.MigrationLab){"streams": streamsMove, "unread": unreadMoves, "terminal": terminalMoves, "vi": viMoves, "refusals": movesAreRefused, "limits": limitsMove, "crowd": crowdMoves,
		"temp": tempFilesMove, "ending": endsWhileMoved, "no-criu": nodesLackCRIU, "processor": processorsDiffer, "asleep": sleeperStays, "frozen": frozenStays, "robust": mutexHolderStays, "cross": movesCross, "people": peopleMove} {
		t.Run(name, func(t *testing.T) { f(c.In(t)) })
	}
	if !t.Failed() {
		nothingLeft(c)
	}
}

func init() { harness.Workers["echoes"] = echoesWorker }

// echoesWorker is a TCP server with its clients, whose connections are never idle for long.
func echoesWorker([]string) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	defer l.Close()
	const clients = 4
	done := make(chan error)
	for range clients {
		near, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			panic(err)
		}
		far, err := l.Accept()
		if err != nil {
			panic(err)
		}
		go io.Copy(struct{ io.Writer }{far}, struct{ io.Reader }{far})
		go func() {
			tick := time.NewTicker(20 * time.Millisecond)
			for n, back := 0, bufio.NewReader(near); ; n++ {
				<-tick.C
				line := strings.Repeat(fmt.Sprint(n), 1000) + "\n"
				io.WriteString(near, line)
				if got, err := back.ReadString('\n'); got != line {
					done <- fmt.Errorf("line %d: %.20q, %v", n, got, err)
					return
				}
				if _, err := os.Stat("stop"); err == nil {
					done <- nil
					return
				}
			}
		}()
	}
	os.WriteFile("ready", nil, 0o644)
	for range clients {
		if err := <-done; err != nil {
			fmt.Println(err)
			return 1
		}
	}
	fmt.Println("all came back")
	return 7
}

// streamsMove moves a command whose pipes and rings are all full, then while they flow, and after the
// end of its input: each byte arrives once.
func streamsMove(c harness.MigrationLab) {
	t := c.T
	cmd, in, out, errOut := c.StartCaller(`cd /unum && exec UNUM run --name streams --on n2 sh -c 'echo begun >&2; cat; until [ -e streams-stop ]; do sleep 0.1; done; echo over >&2; exit 7'`)
	times := harness.Hops(3, 99)
	sent := harness.Seq(1, 1_500_000+times*100_000)
	go func() {
		in.Write(sent)
		in.Close()
	}()
	job := named(c, "streams")
	round(c, job, 3) // nobody reads
	var got bytes.Buffer
	for i := range times {
		read := make(chan struct{})
		go func() {
			io.CopyN(&got, out, 600_000)
			close(read)
		}()
		c.Migrate(job, harness.ThreeNodes[(i+2)%3])
		<-read
	}
	io.CopyN(&got, out, int64(len(sent)-got.Len()))
	c.Migrate(job, "n3")
	c.Must("n1", "touch /unum/streams-stop")
	io.Copy(&got, out)
	if cmd.Wait(); !bytes.Equal(got.Bytes(), sent) || errOut.String() != "begun\nover\n" || cmd.ProcessState.ExitCode() != 7 {
		t.Errorf("%d of %d bytes, the same: %v; %q; %v", got.Len(), len(sent), bytes.Equal(got.Bytes(), sent), errOut, cmd.ProcessState)
	}
}

// unreadMoves: a command whose caller waits for it to read what it was shown gets all its input, and once; and leaves the rest.
func unreadMoves(c harness.MigrationLab) {
	c.Must("n1", "mkdir /unum/unread")
	cmd, in, out, errOut := c.StartCaller(`cd /unum/unread && UNUM run --name unread --on n2 sh -c 'read a; touch ready; until [ -e go ]; do sleep 0.1; done; read a; read b; echo $a $b'; cat`)
	io.WriteString(in, "one\ntwo\n")
	c.AwaitFile("unread/ready")
	c.Migrate(named(c, "unread"), "n3")
	io.WriteString(in, "three\nfour\n")
	in.Close()
	c.Must("n1", "touch /unum/unread/go")
	if got, _ := io.ReadAll(out); cmd.Wait() != nil || string(got) != "two three\nfour\n" {
		c.T.Errorf("%q, %v: %s", got, cmd.ProcessState, errOut)
	}
}

// terminalMoves types into a shell while it moves.
func terminalMoves(c harness.MigrationLab) {
	t := c.T
	c.Must("n1", "mkdir -p /unum/term")
	s := c.OpenTerminal(t, "n1", "UNUM run --name term --on n2 ")
	s.Begin("RUN bash --norc --noprofile --noediting -i")
	s.AwaitPrompt()
	job := named(c, "term")
	s.Do("x=kept; sleep 1000 &")

	// Keys come all the time, and lines wait unread behind a command that sleeps.
	s.Begin("until [ -e go ]; do sleep 0.1; done; cat > typed")
	var typed strings.Builder
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for i, tick := 0, time.NewTicker(10*time.Millisecond); ; i++ {
			key := "abcdefghijklmnopqrstuvw\n"[i%24:][:1]
			s.Type(key)
			typed.WriteString(key)
			select {
			case <-tick.C:
			case <-stop:
				return
			}
		}
	}()
	round(c, job, 3)
	c.Must("n1", "touch /unum/term/go")
	round(c, job, harness.Hops(3, 90))
	close(stop)
	<-stopped
	s.Type("\n\x04")
	shown := strings.ReplaceAll(s.ExpectMatch(harness.Prompt)[0], "\r\n", "\n")
	if got, want := c.Must("n1", "cat /unum/term/typed"), typed.String()+"\n"; got != want || shown != want {
		t.Errorf("typed %q\nread  %q\nshown %q", want, got, shown)
	}

	// Half a line can still be mended, and Ctrl-Z, fg and Ctrl-C are the shell's there.
	s.Type("echo $x wrong")
	s.Expect("wrong")
	c.Migrate(job, "n3")
	s.Type("\x17right\n")
	s.Expect("kept right\r\n")
	s.AwaitPrompt()
	s.Begin("sh -c 'echo up; exec sleep 999'")
	s.Expect("up\r\n")
	s.Type("\x1a")
	s.Expect("Stopped")
	s.AwaitPrompt()
	c.Migrate(job, "n1")
	s.Resize(30, 100)
	if got := s.Do("jobs"); !regexp.MustCompile(`Running +sleep 1000(.|\n)*Stopped`).MatchString(got) {
		t.Errorf("jobs: %q", got)
	}
	harness.Until(t, "the window has its size", harness.MigrationLimit, func() bool { return strings.Contains(s.Do("stty size"), "30 100") })
	s.Begin("kill -9 %1 %2; sh -c 'echo up; exec sleep 999'")
	s.Expect("up\r\n")
	c.Migrate(job, "n2")
	s.Type("\x03")
	if got := s.AwaitPrompt(); got != "130" {
		t.Errorf("after Ctrl-C: %s", got)
	}
	s.Begin("exit 5")
	if got := s.AwaitPrompt(); got != "5" {
		t.Errorf("exit 5: %s", got)
	}

	// A command that is itself stopped moves so, and goes on by fg.
	s.Begin("RUN sh -c 'echo up; read line; echo got $line; exit 4'")
	s.Expect("up\r\n")
	job = named(c, "term")
	s.Type("\x1a")
	s.Expect("Stopped")
	s.AwaitPrompt()
	c.Migrate(job, "n3")
	harness.Until(t, "it is stopped there", harness.MigrationLimit, func() bool { return regexp.MustCompile(`n3 +n1 +stopped`).MatchString(c.Must("n1", "UNUM ps")) })
	s.Fg()
	s.Type("it\n")
	s.Expect("got it")
	if got := s.AwaitPrompt(); got != "4" {
		t.Errorf("after fg: %s", got)
	}
}

// viMoves writes a line on each node.
func viMoves(c harness.MigrationLab) {
	c.Must("n1", "mkdir -p /unum/term")
	s := c.OpenTerminal(c.T, "n1", "UNUM run --name vi --on n2 ")
	s.Begin("RUN vi text")
	s.Expect(`"text"`)
	job, want := named(c, "vi"), ""
	s.Type("i")
	for i := range harness.Hops(3, 90) {
		line := fmt.Sprintf("line%d.\n", i)
		s.Type(line)
		want += line
		c.Migrate(job, harness.ThreeNodes[(i+2)%3])
	}
	s.Type("\x1b:wq\n")
	if code, got := s.AwaitPrompt(), c.Must("n1", "cat /unum/term/text"); code != "0" || got != want+"\n" {
		c.T.Errorf("code %s, text %q", code, got)
	}
}

// movesAreRefused has jobs that cannot move. They are told why, and go on.
func movesAreRefused(c harness.MigrationLab) {
	c.Must("n2", "echo one > /run/mine; echo one > /run/differs; chmod 666 /run/mine")
	c.Must("n3", "echo two > /run/differs")
	for i, r := range []struct {
		script, says string
		anywhere     bool
	}{
		{"exec 9</dev/fuse", `it has /dev/fuse open \(pid \d+, fd 9\)`, true},
		{"exec 9>>/run/mine", `it has /run/mine open \(pid \d+, fd 9\) for writing`, true},
		{"exec 9<>/dev/tcp/127.0.0.1/7401", `it is connected to 127.0.0.1:7401, which is not in the job`, true},
		{"unshare -m sh -c \"touch own; exec sleep 999\" & until [ -e own ]; do sleep 0.1; done", `a mnt namespace of its own`, true},
		{"exec 9</run/mine", `node n3: it needs /run/mine, which is missing on the destination`, false},
		{"exec 9</run/differs", `node n3: it needs /run/differs, which is a different file on the destination`, false},
	} {
		dir := fmt.Sprint("refused", i)
		job := begin(c, dir, "RUN bash -c '"+r.script+"; touch ready; until [ -e stop ]; do sleep 0.1; done; exit 7'")
		says := regexp.MustCompile("cannot move " + job + ": .*" + r.says)
		if out, code := c.Sh("n1", "UNUM migrate "+job+" n3"); code != 1 || !says.MatchString(out) {
			c.T.Errorf("%s: code %d: %s", r.script, code, out)
		}
		ps, why := c.Must("n3", "UNUM ps | grep '^"+job+" '"), c.Must("n3", "UNUM why "+job)
		if says.MatchString(why) != r.anywhere || strings.Contains(ps, " no ") != r.anywhere || strings.Contains(ps, " yes ") == r.anywhere {
			c.T.Errorf("%s:\n%s%s", r.script, ps, why)
		}
		if got := end(c, dir, job); got != "code 7\n" {
			c.T.Errorf("%s: %q", r.script, got)
		}
	}
	job := begin(c, "asked", "RUN sh -c 'touch ready; until [ -e stop ]; do sleep 0.1; done; echo $$ > /tmp/result; exit 7'")
	for script, says := range map[string]string{
		"UNUM migrate 99999 n3":                  "no job 99999",
		"UNUM migrate " + job + " n9":            "n9",
		"UNUM migrate " + job:                    "--to cheapest",
		"UNUM migrate --method x " + job + " n3": "want precopy, straight or lazy",
		"exec 9<UNUM; setpriv --reuid 1234 /proc/self/fd/9 migrate " + job + " n3": "another user",
	} {
		if out, code := c.Sh("n1", script); code == 0 || !strings.Contains(out, says) {
			c.T.Errorf("%s: code %d: %s", script, code, out)
		}
	}
	if out := c.Must("n1", "UNUM migrate "+job+" n2"); !strings.Contains(out, "already") {
		c.T.Errorf("to where it is: %s", out)
	}
	m := c.Migrate(job, "", "--to cheapest")
	priced := regexp.MustCompile(`(?m)^` + m.To + ` +\d\.\d+ .* chosen$`)
	if why := c.Must("n1", "UNUM why "+job); !strings.Contains(why, "it came from node n2: requested by root") || !priced.MatchString(why) {
		c.T.Errorf("why: %s", why)
	}
	// Of two moves against each other one at least is done, and the job is where the last has put it.
	out := c.Must("n1", fmt.Sprintf("for n in n1 n2 n3; do [ $n = %s ] || UNUM migrate %s $n 2>&1 & done; wait", m.To, job))
	if !strings.Contains(out, "moved from") {
		c.T.Errorf("against each other: %s", out)
	}
	at := strings.TrimSpace(c.Must("n1", "UNUM ps | awk '$1 == "+job+" { print $2 }'"))
	if got := end(c, "asked", job); got != "code 7\n" {
		c.T.Errorf("%q", got)
	}
	c.Must(at, "rm /tmp/result")
	if out, code := c.Sh("n1", "UNUM migrate "+job+" n1"); code != 1 || !regexp.MustCompile("exited|ended").MatchString(out) {
		c.T.Errorf("after its end: code %d: %s", code, out)
	}
}

// limitsMove: what Unum knows of a job goes along too, and a daemon that has not started it moves it.
func limitsMove(c harness.MigrationLab) {
	t := c.T
	job := begin(c, "timed", "RUN --timeout 8s sh -c 'touch ready; exec sleep 999'")
	c.Sh("n1", "UNUM migrate "+job+" n3") // on a slow machine its time may be over
	if _, code := c.Sh("n1", "UNUM wait "+job); code != 124 {
		t.Errorf("its time is up with code %d", code)
	}

	job = begin(c, "again", "UNUM run --detach --restart --not-on n1 --not-on n3 sh -c 'echo begun; touch ready; exec /unum/bin/counter file 1'")
	follower, _, followed, _ := c.StartCaller("exec UNUM logs -f " + job)
	c.Lab("restart", "n2")
	c.AwaitHealthy(t, "after the restart", harness.ThreeNodes...)
	round(c, job, 2)
	got := end(c, "again", job)
	all, _ := io.ReadAll(followed)
	if follower.Wait(); !strings.Contains(got, "incarnation") { // else the machine was too slow for its session, and it began anew
		want := "begun\n" + c.Must("n1", "cat /unum/again/file")
		if got != want+"code 7\n" || string(all) != want {
			t.Errorf("logs: %.100q\nfollowed: %.100q\nwant %d bytes, have %d and %d", got, all, len(want), len(got), len(all))
		}
	}
}

// tempFilesMove has two jobs of one user move with what is in /tmp. A result has its name in the end, not a
// copy of its beginning; also on the node where that was made.
func tempFilesMove(c harness.MigrationLab) {
	const waits = "touch ready; until [ -e stop ]; do sleep 0.1; done"
	idle := begin(c, "idle", "RUN sh -c '"+waits+"'")
	writes := func(name string) string {
		return begin(c, name, "RUN sh -c 'echo begun > /tmp/"+name+"; "+waits+"; echo done >> /tmp/"+name+"'")
	}
	away, back, taken := writes("away"), writes("back"), writes("taken")
	given := begin(c, "given", "RUN sh -c 'f=/tmp/given; echo data > $f; truncate -s 2G $f; chown 1234:55 $f; chmod 640 $f; "+waits+
		"; stat -c %u:%g:%a:%s $f; head -n 1 $f; [ $(stat -c %b $f) -lt 9000 ] && rm $f'")
	c.Migrate(given, "n3")
	if got := end(c, "given", given); !strings.Contains(got, "1234:55:640:2147483648\ndata\n") || !strings.Contains(got, "code 0\n") {
		c.T.Errorf("a sparse file of another owner: %q", got)
	}
	for _, job := range []string{idle, away, back, taken} {
		c.Migrate(job, "n1")
		c.Migrate(job, "n3")
	}
	c.Migrate(back, "n2")
	c.Must("n3", "echo other > /tmp/taken")
	if got := end(c, "idle", idle) + end(c, "away", away) + end(c, "back", back); got != "code 0\ncode 0\ncode 0\n" {
		c.T.Errorf("%q", got)
	}
	where := regexp.MustCompile(`are in (/tmp/unum-job-[^/]*)/files on node n3`).FindStringSubmatch(end(c, "taken", taken))
	if where == nil {
		c.T.Fatal("it is not said where its file is")
	}
	got := c.Must("n3", "test ! -e /tmp/back && cat /tmp/away /tmp/taken "+where[1]+"/files/taken && rm -r "+where[1]) + c.Must("n2", "cat /tmp/back")
	if got != "begun\ndone\nother\nbegun\ndone\nbegun\ndone\n" {
		c.T.Errorf("%q", got)
	}
}

// endsWhileMoved has commands end at all moments of a move: each has its output and its code.
func endsWhileMoved(c harness.MigrationLab) {
	for i := range harness.Hops(9, 90) {
		name, after := fmt.Sprint("ending", i), float64(i%6)*0.04
		cmd, _, out, errOut := c.StartCaller(fmt.Sprintf(`cd /unum && exec UNUM run --name %s --on n2 sh -c 'until [ -e %[1]s ]; do sleep 0.01; done; sleep %v; echo last; exit 7'`, name, after))
		said, code := c.Sh("n1", fmt.Sprintf("touch /unum/%s; UNUM migrate --method %s %s n3", name, []string{"straight", "lazy", "precopy"}[i/3%3], named(c, name)))
		got, _ := io.ReadAll(out)
		if cmd.Wait(); string(got) != "last\n" || errOut.Len() > 0 || cmd.ProcessState.ExitCode() != 7 || code > 1 {
			c.T.Errorf("after %v s: %q, %q, %v; migrate ends with %d: %s", after, got, errOut, cmd.ProcessState, code, said)
		}
	}
}

// nodesLackCRIU has the new node, then the old one, without it, and with an old one.
func nodesLackCRIU(c harness.MigrationLab) {
	job := begin(c, "lack", "RUN sh -c 'touch ready; until [ -e stop ]; do sleep 0.1; done; exit 7'")
	const old = `printf '#!/bin/sh\necho Version: 3.17.1\n' > /usr/local/sbin/criu && chmod +x /usr/local/sbin/criu`
	for _, n := range []string{"n3", "n2"} {
		undo := hideCRIU(c, n)
		_, missing := c.Sh(n, "command -v criu") // else the machine has one of its own, which the test leaves alone
		for _, says := range []string{"CRIU is not installed", "CRIU 3.17.1 is too old"} {
			if missing == 0 {
				break
			}
			stays(c, job, "node "+n+": "+says, "unum doctor --fix")
			c.Must(n, old)
		}
		undo()
	}
	c.Migrate(job, "n3")
	if got := end(c, "lack", job); got != "code 7\n" {
		c.T.Errorf("%q", got)
	}
}

func crowdMoves(c harness.MigrationLab) {
	job := begin(c, "crowd", "RUN /unum/bin/crowd")
	round(c, job, harness.Hops(1, 3))
	if got := end(c, "crowd", job); got != "6000\ncode 7\n" {
		c.T.Errorf("%q", got)
	}
}
