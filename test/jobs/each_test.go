package jobs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/test/harness"
)

// sweeps tries unum each on a cluster of three that is well, in /unum/d.
func sweeps(t *testing.T, c *harness.Cluster) {
	for _, v := range []struct {
		name, script, want string
		code               int
	}{
		{"in order, everywhere", `cd /unum/d; seq 30 | UNUM each -k -- sh -c 'echo {}; echo $UNUM_NODE >> where' | tr '\n' ' '; sort -u where | tr '\n' ' '`,
			"1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 n1 n2 n3 ", 0},
		{"arguments are whole", `printf 'a  b\n$x;"\n\n*' | UNUM each -k printf '<%s>'`, `<a  b><$x;"><><*>`, 0},
		{"lines are commands", `printf 'echo $((1+1)) >&2\nexit 3\nexit 4\n' | UNUM each 2>/dev/null`, "", 3},
		{"the code of the first", `printf '0 0 9 137 7' | tr ' ' '\n' | UNUM each sh -c 'exit {}' 2>&1 | tail -n 1`,
			"unum: each: 3 of 5 commands failed; the first is that of line 3: exit code 9\n", 0},
		{"a signal", `echo 9 | UNUM each sh -c 'kill -{} $$' 2>&1`, "unum: each: 1 of 1 commands failed; the first is that of line 1: SIGKILL\n", 137},
		{"not there", `echo x | UNUM each /no/such 2>/dev/null`, "", 127},
		{"no program", `echo x | UNUM each /etc/passwd 2>/dev/null`, "", 126},
		{"in time", `echo 100 | UNUM each --timeout 200ms sleep 2>/dev/null`, "", 124},
		{"nothing stays behind", `echo 100 | UNUM each sh -c 'sleep {} & echo {}'`, "100\n", 0},
		{"all seen", `UNUM top | grep -c "^n[123] .*/s"`, "3\n", 0},
		{"nothing to do", `UNUM each false < /dev/null`, "", 0},
		{"here", `echo 'echo $UNUM_NODE' | UNUM each --on .`, "n1\n", 0},
		{"an unknown node", `echo 1 | UNUM each --on nowhere true 2>/dev/null`, "", 125},
	} {
		out, errOut, code := c.Unum(time.Minute, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c", strings.ReplaceAll(v.script, "UNUM ", c.Bin+" "))
		if out != v.want || code != v.code {
			t.Errorf("each, %s: %q and code %d, want %q and %d: %s", v.name, out, code, v.want, v.code, errOut)
		}
	}

	// What was done is not done again; a line that was cut off by a loss of power is.
	script := `cd /unum/d; seq 5 | UNUM each --resume book -- sh -c 'echo {} >> ran; test {} != 3 || test -e well' 2>/dev/null; echo $?`
	first := c.Must("n1", script)
	c.Must("n1", `cd /unum/d; truncate -s -3 book; touch well`)
	second := c.Must("n2", script+`; sort ran | uniq -c | tr -s ' ' | tr '\n' ,; seq 5 | UNUM each --resume book true 2>&1; echo $?`)
	if first != "1\n" || !strings.HasPrefix(second, "0\n") || !strings.Contains(second, " 2 3,") || strings.Count(second, " 2 ") > 2 || !strings.Contains(second, "another command") {
		t.Errorf("resumed: %q, then %q", first, second)
	}

	// Lines are known by their text, each as often as it came.
	if got := c.Must("n1", `cd /unum/d; for list in 'b c c' 'a c b c c'; do printf '%s\n' $list | UNUM each --resume texts echo 2>/dev/null | sort | tr -d '\n'; echo; done`); got != "bcc\nac\n" {
		t.Errorf("resumed with more lines: %q", got)
	}

	// Who follows a job's output ends with its reader.
	if got := c.Must("n1", `id=$(UNUM run --detach sh -c 'echo ready; exec sleep 1000'); for verb in 'logs -f' attach; do UNUM $verb $id | grep -m1 ready; done; UNUM kill $id`); got != "ready\nready\n" {
		t.Errorf("followed: %q", got)
	}

	// Ctrl-Z stops the commands too. They run here, where ps sees them.
	if got := c.Must("n1", `cd /unum/d; seq 3 > three; timeout 40 bash -c 'set -m
		UNUM each --on . -j 3 sleep 987654 < three & each=$!
		all() { until [ $(ps -eo state=,args= | grep -c "^$1 sleep 987654") = 3 ] && [ $(ps -o state= -p $each) = $1 ]; do sleep 0.05; done; echo $1; }
		all S; kill -TSTP $each; all T; kill -CONT $each; all S; kill $each; wait' 2>/dev/null`); got != "S\nT\nS\n" {
		t.Errorf("stopped and continued: %q", got)
	}

	// Who is interrupted ends, and what it runs with it, by the same signal; so it is when
	// one of its jobs is ended from elsewhere.
	for _, v := range []struct {
		end  string
		code int
	}{{"kill -HUP $!", 129}, {`for id in $(UNUM ps | awk '/unum-each/ { print $1 }'); do UNUM kill $id; break; done`, 143}} {
		out := c.Must("n1", fmt.Sprintf(`cd /unum/d; rm -f up-*; seq 3 | UNUM each sh -c 'trap "echo {} told; exit 1" HUP TERM; touch up-{}; while :; do sleep 0.05; done' > told 2>&1 &
			until [ -e up-1 ] && [ -e up-2 ] && [ -e up-3 ]; do sleep 0.05; done; %s; wait $!; echo $?; grep told told | sort`, v.end))
		if want := fmt.Sprintf("%d\n1 told\n2 told\n3 told\n", v.code); out != want {
			t.Errorf("ended by %s: %q, want %q", v.end, out, want)
		}
	}
}

// sweepUnderLoss starts a sweep on n2 that is not over when the function returns; the one
// that it returns waits for its end, and says whether all is there, once.
func sweepUnderLoss(t *testing.T, c *harness.Cluster) (end func()) {
	const all = 60
	cmd := exec.Command(c.Bin, "lab", "exec", "--name", c.Name, "n2", "--", "sh", "-c", fmt.Sprintf(
		`mkdir /unum/d/swept; cd /unum/d/swept; seq %d | %s each --patience 0 --json -- sh -c 'echo {} > {}; sleep 0.2; echo out {}'`, all, c.Bin))
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the sweep has results", 20*time.Second, func() bool {
		s, _ := c.Sh("n3", "ls /unum/d/swept | wc -l")
		return len(strings.TrimSpace(s)) > 1 // ten
	})
	return func() {
		if err := cmd.Wait(); err != nil {
			t.Errorf("sweep: %v: %s", err, errOut.String())
		}
		seen, again := map[int]bool{}, 0
		for dec := json.NewDecoder(&out); dec.More(); {
			var r struct {
				Line, Code, Tries int
				Stdout            string
			}
			if err := dec.Decode(&r); err != nil {
				t.Fatal(err)
			}
			if r.Code != 0 || r.Stdout != fmt.Sprintf("out %d\n", r.Line) || seen[r.Line] {
				t.Errorf("%+v, seen before: %v", r, seen[r.Line])
			}
			seen[r.Line] = true
			if r.Tries > 1 {
				again++
			}
		}
		if len(seen) != all || again == 0 {
			t.Errorf("%d results of %d, %d after a loss", len(seen), all, again)
		}
		if n := strings.TrimSpace(c.Must("n3", "cd /unum/d/swept; cat * | wc -l")); n != fmt.Sprint(all) {
			t.Errorf("%s of %d files have what their commands wrote", n, all)
		}
	}
}
