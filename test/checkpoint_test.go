package test

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// books is a job whose files and output tell of each step that is lost or done twice.
const books = " /usr/bin/python3 /unum/bin/books.py"

// plainBooks is books without its lock and its shared mapping, for automatic moves between the nodes of a lab.
const plainBooks = " env PLAIN=1" + books

// saved is what unum checkpoint --json and unum checkpoint show --json say.
type saved struct {
	Dir, Doubt      string
	Number, Changed int
	Stored          int64 `json:"stored_bytes"`
	Added           int64 `json:"added_bytes"`
}

func (c moves) checkpoint(args string) (s saved) {
	c.t.Helper()
	if out := c.must("n1", "UNUM checkpoint --json "+args); json.Unmarshal([]byte(out), &s) != nil || s.Dir == "" {
		c.t.Fatalf("unum checkpoint %s: %s", args, out)
	}
	return s
}

// goesOn waits until a job has changed files since a checkpoint with that number or a later one.
func (c moves) goesOn(name string, number int) {
	c.t.Helper()
	until(c.t, fmt.Sprintf("%s has gone on from checkpoint %d", name, number), moveMends, func() bool {
		var s saved
		out, _ := c.sh("n1", "UNUM checkpoint show --json "+name)
		return json.Unmarshal([]byte(out), &s) == nil && s.Number >= number && s.Changed > 0
	})
}

// kill ends a job, and removes the temporary files that it is said to have left: an earlier one may have had their names.
func (c moves) kill(job string) {
	said := c.must("n1", fmt.Sprintf("UNUM kill -KILL %s; UNUM wait %[1]s 2>&1; test $? = 137", job))
	if left := regexp.MustCompile(`remaining temporary files are in (.*) on node (n\d)`).FindStringSubmatch(said); left != nil {
		c.must(left[2], "rm -r "+strings.NewReplacer(" and ", " ", "/files", "").Replace(left[1]))
	}
}

func (c moves) restore(args string) (job string) {
	c.t.Helper()
	return strings.TrimSpace(c.must("n1", "UNUM restore "+args))
}

// refuses runs a command that is to end with a code and say something.
func (c moves) refuses(script string, code int, says string) {
	c.t.Helper()
	if out, got := c.sh("n1", script); got != code || !strings.Contains(out, says) {
		c.t.Errorf("%s: code %d: %swant code %d and %q", script, got, out, code, says)
	}
}

// balances has such a job end, and compares its files and output with those of one that has run undisturbed.
func (c moves) balances(dir, job string) {
	c.t.Helper()
	out, code := c.sh("n1", fmt.Sprintf(`cd /unum/%s && touch stop; UNUM wait %s; code=$?; calm=$(mktemp -d); UNUM logs %[2]s > $calm.got
		[ $code = 0 ] || { echo code $code; tail -n 3 $calm.got; exit 1; }
		(cd $calm && %s $(tail -n 1 $calm.got | cut -d' ' -f1) > $calm.want); diff $calm.want $calm.got && diff -r -x stop $calm . && rm -r $calm $calm.*`, dir, job, books))
	if code != 0 {
		c.t.Errorf("job %s: %s", job, out)
	}
}

// TestCheckpoints saves jobs and restores them by hand. Torture tier: all programs that TestJobsMove has.
func TestCheckpoints(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	for name, f := range map[string]func(moves){"later-node": restoresOnLaterNode, "increments": checkpointsCostLittle, "seen": seenIsNotUndone,
		"damage": damageIsRefused, "users": checkpointsAreTheirUsers, "held": heldFilesMustBeThere, "heirs": oneGoesOn} {
		t.Run(name, func(t *testing.T) { f(c.within(t)) })
	}
	for _, p := range richPrograms {
		if _, err := exec.LookPath("javac"); !testenv.Runs(testenv.Torture) && p.name != "sqlite" || p.name == "java" && err != nil {
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			c := c.within(t)
			job := c.begin(p.name, strings.Replace(p.command, "bin/state", "bin/state copied", 1))
			for i := range hops(1, 5) {
				c.checkpoint(job)
				if p.name == "sqlite" || p.name == "build" {
					c.goesOn(job, 1)
				}
				c.kill(job)
				job = c.restore("--on " + three[(i+2)%3] + " " + job)
			}
			if got := c.end(p.name, job); got != p.want+"code 7\n" {
				t.Errorf("%q, want %q", got, p.want)
			}
		})
	}
	if !t.Failed() {
		c.nothingLeft()
	}
}

// restoresOnLaterNode follows a job through a move, with its checkpoint in another volume than its files.
func restoresOnLaterNode(c moves) {
	c.must("n1", "UNUM volume create saved")
	job := c.begin("later", "RUN"+books)
	c.refuses("UNUM checkpoint "+job+" /unum/bin", 1, "not empty")
	c.refuses("UNUM checkpoint "+job+" /var/tmp/saved", 125, "must be under /unum")
	c.refuses("UNUM checkpoint "+job+" /unum/no/such", 1, "No such file")
	c.checkpoint(job + " /unum/saved/one")
	c.refuses("UNUM restore /unum/saved/one", 1, "unum kill "+job)
	c.move(job, "n3")
	c.goesOn("/unum/saved/one", 1)
	c.kill(job)
	c.lab("add")
	job = c.restore("--on n4 /unum/saved/one")
	c.refuses("flock -n /unum/later/lock true", 1, "")
	c.must("n4", "UNUM lost list | grep -q 'after its checkpoint'")
	c.move(job, "n2")
	plain := c.begin("leaves", "RUN"+plainBooks)
	c.checkpoint(plain)
	c.move(plain, "n4")
	c.must("n4", "UNUM leave") // which moves it
	c.balances("leaves", plain)
	c.balances("later", job)
}

func checkpointsCostLittle(c moves) {
	job := c.begin("little", "RUN /unum/bin/counter ready 32")
	first := c.checkpoint(job)
	second := c.checkpoint(job)
	if first.Added < 32<<20 || second.Number != 2 || second.Added > first.Added/20 || second.Stored > first.Stored+second.Added {
		c.t.Errorf("first %+v, second %+v", first, second)
	}
	c.kill(job)
	out := c.end("little", c.restore(job))
	if file := c.must("n1", "cat /unum/little/ready"); out != file+"code 7\n" || file != string(numbers(1, strings.Count(file, "\n"))) {
		c.t.Errorf("its output is %q, its file %q", out, file)
	}
}

// seenIsNotUndone has a file be read that the job has written after its checkpoint, on each kind of node.
func seenIsNotUndone(c moves) {
	job := c.begin("seen", "RUN"+books)
	for _, reader := range []string{"n2", "n3"} {
		c.checkpoint(job + " /unum/seen.saved")
		c.goesOn("/unum/seen.saved", 1)
		c.must(reader, "ls /unum/seen && ls -l /unum/seen/log")
		if s := c.checkpoint("show /unum/seen.saved"); s.Doubt != "" {
			c.t.Errorf("a listing counts: %s", s.Doubt)
		}
		until(c.t, "what it has written is read", moveMends, func() bool {
			c.must(reader, "cat /unum/seen/log")
			return c.checkpoint("show /unum/seen.saved").Doubt != ""
		})
		c.kill(job)
		before := c.must("n1", "ls -lR --full-time /unum/seen")
		c.refuses("UNUM restore /unum/seen.saved", 1, "/unum/seen/log was read on node "+reader)
		if after := c.must("n1", "ls -lR --full-time /unum/seen"); after != before {
			c.t.Errorf("the refusal has changed files:\n%s\n%s", before, after)
		}
		job = c.restore("--force --on n2 /unum/seen.saved")
	}
	c.balances("seen", job)
}

func damageIsRefused(c moves) {
	job := c.begin("damage", "RUN"+books)
	c.checkpoint(job + " /unum/whole")
	c.goesOn("/unum/whole", 1)
	c.kill(job)
	before := c.must("n1", "ls -lR --full-time /unum/damage")
	for damage, says := range map[string]string{
		"printf xyzzy | dd of=$(echo pages-*) bs=1 seek=70000 conv=notrunc": "has been changed", "truncate -s -1 pages-*": "bytes, not", "rm pages-*": "is missing",
		"echo >> manifest": "manifest has been changed", "cp manifest copy && mv copy manifest": "no seal", "rm manifest": "there is no checkpoint",
	} {
		c.must("n1", "rm -rf /unum/broken && cp -a /unum/whole /unum/broken && cd /unum/broken && "+damage)
		c.refuses("UNUM restore --force /unum/broken", 1, says)
	}
	c.refuses("rm -r /unum/broken && cp -a /unum/whole /unum/broken && UNUM restore /unum/broken", 1, "the checkpoint is a copy")
	if after := c.must("n1", "ls -lR --full-time /unum/damage"); after != before {
		c.t.Errorf("refusals have changed files:\n%s\n%s", before, after)
	}
	c.must("n1", "mv /unum/whole /unum/moved")
	c.balances("damage", c.restore("/unum/moved"))
}

// oneGoesOn restores two checkpoints of a job at once, and one while its heir runs.
func oneGoesOn(c moves) {
	job := c.begin("heirs", "RUN"+books)
	c.checkpoint(job + " /unum/x")
	c.checkpoint(job + " /unum/y")
	c.kill(job)
	heirs := strings.Fields(c.must("n1", "UNUM restore --on n2 /unum/x & UNUM restore --on n3 /unum/y; wait"))
	if len(heirs) != 1 {
		c.t.Fatalf("restored as %q", heirs)
	}
	for _, dir := range []string{"/unum/x", "/unum/y"} {
		c.refuses("UNUM restore --force "+dir, 1, "job "+heirs[0])
	}
	c.balances("heirs", heirs[0])
}

// heldFilesMustBeThere has others change what a job had open, and has not changed itself. Its result stays when it is refused.
func heldFilesMustBeThere(c moves) {
	job := c.begin("held", "echo input > in && RUN sh -c 'exec 3<in 4>out; echo one >&4; touch ready; until [ -e stop ]; do sleep 0.1; done; cat <&3 > result'")
	c.checkpoint(job)
	c.end("held", job)
	for _, k := range [][4]string{
		{"mv in other", "--force", "/unum/held/in, which the job has open, was removed or renamed", "mv other in"},
		{"mv /unum/held /unum/away", "--force", "which the job has open, was removed or renamed", "mv /unum/away /unum/held"},
		{"mv in other && echo new > in", "", "/unum/held/in, which the job has open, was replaced", "mv other in"},
		{": > out", "", "/unum/held/out, which the job has open, was changed", "true"},
	} {
		c.must("n3", "cd /unum/held && "+k[0])
		c.refuses("UNUM checkpoint show "+job, 0, k[2])
		c.refuses("UNUM restore "+k[1]+" "+job, 1, k[2])
		c.must("n3", "cd /unum/held 2>/dev/null; "+k[3]+" && test -s /unum/held/result")
	}
}

func checkpointsAreTheirUsers(c moves) {
	as := func(uid int) string {
		return fmt.Sprintf("exec 9<UNUM; setpriv --reuid %d --regid %[1]d --clear-groups /proc/self/fd/9 ", uid)
	}
	job := c.begin("users", as(1234)+"run --detach --on n2"+books)
	c.refuses(as(1235)+"checkpoint "+job, 1, "another user")
	c.refuses(as(1234)+"checkpoint "+job+" /unum/mine", 1, "Permission denied")
	c.must("n1", "mkdir -m 777 /unum/open; "+as(1234)+"checkpoint "+job+" /unum/open/mine && chmod 777 /unum/open/mine")
	c.refuses("setpriv --reuid 1234 --regid 1234 --clear-groups sh -c 'cat /unum/open/mine/pages-*'", 1, "Permission denied")
	until(c.t, "it has written its log", moveMends, func() bool {
		return strings.Contains(c.must("n1", "UNUM checkpoint show /unum/open/mine"), "users/log")
	})
	c.kill(job)
	c.refuses(as(1235)+"restore /unum/open/mine", 1, "another user")
	c.must("n1", "chown 1235 /unum/users/log") // which the job has written since
	c.refuses(as(1234)+"restore --force /unum/open/mine", 1, "another owner")
	c.must("n1", "chown 1234 /unum/users/log")
	c.balances("users", strings.TrimSpace(c.must("n1", as(1234)+"restore --force /unum/open/mine")))
	c.must("n1", "setpriv --reuid 1234 --regid 1234 --clear-groups rm -rf /unum/open/mine")
	c.refuses(`UNUM run --on n2 sh -c 'UNUM checkpoint $(printenv UNU""M_JOB)'`, 1, "not detached")
}
