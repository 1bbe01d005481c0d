package migration

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestDrainAndBalance drains a node that has jobs of all kinds, and switches it off and on: no job
// is lost, and no line of theirs. Then the balancer brings work back to it.
func TestDrainAndBalance(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	const slow = time.Minute
	c := harness.Up(t, 3)
	c.Must("n1", `mkdir -m 777 /unum/d && cd /unum/d && echo 'i=0; : > ready-$1
		until [ -e stop ]; do echo $i; echo $i >> file-$1; i=$((i+1)); sleep 0.1; done; echo end $i' > count`)
	begin := func(script string) (*exec.Cmd, *harness.Output) {
		cmd := exec.CommandContext(t.Context(), c.Bin, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c", "cd /unum/d; "+strings.ReplaceAll(script, "UNUM", c.Bin))
		out := &harness.Output{}
		cmd.Stdout, cmd.Stderr, cmd.WaitDelay = out, out, time.Second
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd, out
	}
	detach := func(args string) string { return strings.TrimSpace(c.Must("n1", "cd /unum/d; UNUM run -d "+args)) }
	want := func(node, script string, code int, words ...string) string {
		t.Helper()
		out, got := c.Sh(node, "cd /unum/d; "+script)
		for _, w := range words {
			if !strings.Contains(out, w) {
				t.Fatalf("%s: no %q in:\n%s", script, w, out)
			}
		}
		if got != code {
			t.Fatalf("%s: code %d, want %d:\n%s", script, got, code, out)
		}
		return out
	}
	drained := func(node string) (nodes string) {
		var all []struct {
			ID      string
			Drained bool
		}
		if err := json.Unmarshal([]byte(c.Must(node, "UNUM nodes --json")), &all); err != nil {
			t.Fatal(err)
		}
		for _, n := range all {
			if n.Drained {
				nodes += n.ID
			}
		}
		return nodes
	}
	const user = "exec 9<UNUM; setpriv --reuid 1234 --regid 1234 --clear-groups /proc/self/fd/9 "

	detached := map[string]string{"a": detach("--on n2 sh count a"), "b": detach("--on n2 sh count b")}
	fixed := detach("--on n2 sh -c 'exec 3</dev/fuse; : > ready-fixed; exec sleep 1000'")
	attached, printed := begin("UNUM run --on n2 sh count attached")
	sweep, swept := begin(`seq 100 | UNUM each -k --retries 0 sh -c ': > ready-$(hostname); until [ -e stop ] || [ -e go -a $(hostname) = n2 ]; do sleep 0.2; done; echo {}'`)
	defer func() {
		if t.Failed() {
			out, _ := c.Sh("n1", "UNUM ps --all; ls /unum/d")
			t.Logf("%s\nthe sweep: %s", out, swept)
		}
	}()
	harness.Until(t, "all run on n2", slow, func() bool {
		_, code := c.Sh("n1", "cd /unum/d; ls ready-a ready-b ready-fixed ready-attached ready-n2")
		return code == 0
	})

	want("n1", user+"drain n2", 125, "sudo unum drain")
	want("n1", "UNUM drain n9", 125, "no such node")
	drain, said := begin("UNUM drain n2")
	defer func() { t.Logf("unum drain n2:\n%s", said) }()
	harness.Until(t, "it is said what stays", slow, func() bool {
		s := said.String()
		return strings.Count(s, " moved to ") == 3 && strings.Contains(s, "job "+fixed+" (sh) stays: it has /dev/fuse open") && strings.Contains(s, "worker of unum each")
	})
	c.Must("n1", "touch /unum/d/go")
	harness.Until(t, "the worker ends, though its sweep goes on", slow, func() bool { return strings.Contains(said.String(), "(unum-each) is no longer on the node") })
	want("n3", "UNUM drain n2 --timeout 100ms", 1, "still on n2: "+fixed+"\n")
	want("n1", user+"run --on n2 true", 125, "unum undrain n2")
	want("n1", "echo 1 | UNUM each --on n2 true", 125, "unum undrain n2")
	want("n1", "UNUM migrate "+detached["a"]+" n2", 1, "unum undrain n2")
	want("n1", "UNUM run --on n2 hostname", 0, "n2")
	want("n1", "UNUM why "+detached["a"], 0, "that node was drained")
	if out := want("n2", "UNUM run hostname", 0); out == "n2\n" {
		t.Error("a command was placed on the drained node")
	}
	want("n2", "UNUM drain --kill", 0, "job "+fixed+" (sh) is sent SIGTERM", "n2 is drained")
	if err := drain.Wait(); err != nil || !strings.HasSuffix(said.String(), "n2 is drained\n") {
		t.Fatalf("the drain that waited: %v:\n%s", err, said)
	}

	c.Lab("kill", "n2")
	c.Lab("start", "n2")
	if got := drained("n2"); got != "n2" {
		t.Errorf("drained after the start: %q", got)
	}
	want("n1", "UNUM nodes", 0, ",drained")
	c.Must("n1", "touch /unum/d/stop")
	whole := func(name, got string) {
		file := c.Must("n2", "cat /unum/d/file-"+name)
		n, all := strings.Count(file, "\n"), ""
		for i := range n {
			all += fmt.Sprintln(i)
		}
		if n == 0 || file != all || got != fmt.Sprintf("%send %d\n", all, n) {
			t.Errorf("job %s wrote %q and printed %q", name, file, got)
		}
	}
	for name, job := range detached {
		whole(name, c.Must("n1", "UNUM wait "+job+" && UNUM logs "+job))
	}
	if err := attached.Wait(); err != nil {
		t.Errorf("the attached job: %v", err)
	}
	whole("attached", printed.String())
	if err := sweep.Wait(); err != nil || strings.Join(strings.Fields(swept.String()), " ") != strings.Join(strings.Fields(c.Must("n1", "seq 100")), " ") {
		t.Errorf("the sweep: %v: %s", err, swept)
	}

	want("n1", "UNUM undrain n2", 0, "n2 takes jobs again")
	want("n1", "UNUM undrain n2", 0, "n2 was not drained")
	want("n1", user+"run --on n2 true", 0)

	// The mark that a machine leaves when it shuts down goes when its node runs.
	c.Must("n1", "UNUM record put settings/drained/n3 'until it is back'")
	harness.Until(t, "n3 takes its mark back", slow, func() bool { _, code := c.Sh("n1", "UNUM record get settings/drained/n3"); return code != 0 })

	// Four busy jobs on n1: one whose user named the node, and three that may go to n2 but began while
	// there was no other node.
	want("n1", "UNUM drain n2", 0)
	busy := " sh -c 'until [ -e enough ]; do i=0; while [ $((i+=1)) -lt 10000 ]; do :; done; done'"
	jobs := []string{detach("--on n1" + busy), detach("--not-on n3" + busy), detach("--not-on n3" + busy), detach("--not-on n3" + busy)}
	want("n1", "UNUM undrain n2", 0)
	want("n3", "UNUM balance", 0, "off\n")
	want("n3", user+"balance on", 125, "sudo unum balance on")
	harness.Until(t, "a job would move", 3*slow, func() bool { return strings.Contains(want("n3", "UNUM balance once --dry-run", 0), "would move to n2") })
	want("n3", "UNUM ps --json | grep -c '\"node\": \"n1\"'", 0, "4\n")
	var moved string
	harness.Until(t, "a job moves", slow, func() bool {
		_, rest, _ := strings.Cut(want("n3", "UNUM balance once", 0), "n1: job ")
		var did bool
		moved, _, did = strings.Cut(rest, " moved to n2")
		return did
	})
	want("n3", "UNUM why "+moved, 0, "the balancer found it cheaper", "the job moves from n1 to n2")
	want("n3", "UNUM balance on && UNUM balance", 0, "on\n")
	harness.Until(t, "another moves by itself", 3*slow, func() bool {
		out, _ := c.Sh("n3", "UNUM ps --json | grep -c '\"node\": \"n2\"'")
		return out == "2\n"
	})
	c.Must("n1", "UNUM balance off && touch /unum/d/enough")
	for i, job := range jobs {
		want("n1", "UNUM wait "+job, 0)
		if out := want("n1", "UNUM why "+job, 0); i == 0 && strings.Contains(out, "has moved") {
			t.Errorf("the job whose node was named: %s", out)
		}
	}
}
