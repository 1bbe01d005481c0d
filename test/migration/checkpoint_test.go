package migration

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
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

func checkpoint(c harness.MigrationLab, args string) (s saved) {
	c.T.Helper()
	if out := c.Must("n1", "UNUM checkpoint --json "+args); json.Unmarshal([]byte(out), &s) != nil || s.Dir == "" {
		c.T.Fatalf("unum checkpoint %s: %s", args, out)
	}
	return s
}

// goesOn waits until a job has changed files since a checkpoint with that number or a later one.
func goesOn(c harness.MigrationLab, name string, number int) {
	c.T.Helper()
	harness.Until(c.T, fmt.Sprintf("%s has gone on from checkpoint %d", name, number), harness.MigrationLimit, func() bool {
		var s saved
		out, _ := c.Sh("n1", "UNUM checkpoint show --json "+name)
		return json.Unmarshal([]byte(out), &s) == nil && s.Number >= number && s.Changed > 0
	})
}

// kill ends a job, and removes the temporary files that it is said to have left: an earlier one may have had their names.
func kill(c harness.MigrationLab, job string) {
	said := c.Must("n1", fmt.Sprintf("UNUM kill -KILL %s; UNUM wait %[1]s 2>&1; test $? = 137", job))
	if left := regexp.MustCompile(`remaining temporary files are in (.*) on node (n\d)`).FindStringSubmatch(said); left != nil {
		c.Must(left[2], "rm -r "+strings.NewReplacer(" and ", " ", "/files", "").Replace(left[1]))
	}
}

// refuses runs a command that is to end with a code and say something.
func refuses(c harness.MigrationLab, script string, code int, says string) {
	c.T.Helper()
	if out, got := c.Sh("n1", script); got != code || !strings.Contains(out, says) {
		c.T.Errorf("%s: code %d: %swant code %d and %q", script, got, out, code, says)
	}
}

// balances has such a job end, and compares its files and output with those of one that has run undisturbed.
func balances(c harness.MigrationLab, dir, job string) {
	c.T.Helper()
	out, code := c.Sh("n1", fmt.Sprintf(`cd /unum/%s && touch stop; UNUM wait %s; code=$?; calm=$(mktemp -d); UNUM logs %[2]s > $calm.got
		[ $code = 0 ] || { echo code $code; tail -n 3 $calm.got; exit 1; }
		(cd $calm && %s $(tail -n 1 $calm.got | cut -d' ' -f1) > $calm.want); diff $calm.want $calm.got && diff -r -x stop $calm . && rm -r $calm $calm.*`, dir, job, books))
	if code != 0 {
		c.T.Errorf("job %s: %s", job, out)
	}
}

// TestCheckpoints saves jobs and restores them by hand. Torture tier: all programs that TestJobsMove has.
func TestCheckpoints(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	for name, f := range map[string]func(harness.MigrationLab){"later-node": restoresOnLaterNode, "increments": checkpointsCostLittle, "seen": seenIsNotUndone,
		"damage": damageIsRefused, "users": checkpointsAreTheirUsers, "held": heldFilesMustBeThere, "heirs": oneGoesOn} {
		t.Run(name, func(t *testing.T) { f(c.In(t)) })
	}
	for _, p := range richPrograms {
		if !testenv.Runs(testenv.Torture) && p.name != "sqlite" {
			continue
		}
		t.Run(p.name, func(t *testing.T) {
			if p.name == "java" {
				testenv.Program(t, "javac")
			}
			c := c.In(t)
			job := begin(c, p.name, strings.Replace(p.command, "bin/state", "bin/state copied", 1))
			for i := range harness.Hops(1, 5) {
				checkpoint(c, job)
				if p.name == "sqlite" || p.name == "build" {
					goesOn(c, job, 1)
				}
				kill(c, job)
				job = c.Restore("--on " + harness.ThreeNodes[(i+2)%3] + " " + job)
			}
			if got := end(c, p.name, job); got != p.want+"code 7\n" {
				t.Errorf("%q, want %q", got, p.want)
			}
		})
	}
	if !t.Failed() {
		nothingLeft(c)
	}
}

// restoresOnLaterNode follows a job through a move, with its checkpoint in another volume than its files.
func restoresOnLaterNode(c harness.MigrationLab) {
	c.Must("n1", "UNUM volume create saved")
	job := begin(c, "later", "RUN"+books)
	refuses(c, "UNUM checkpoint "+job+" /unum/bin", 1, "not empty")
	refuses(c, "UNUM checkpoint "+job+" /var/tmp/saved", 125, "must be under /unum")
	refuses(c, "UNUM checkpoint "+job+" /unum/no/such", 1, "No such file")
	checkpoint(c, job+" /unum/saved/one")
	refuses(c, "UNUM restore /unum/saved/one", 1, "unum kill "+job)
	c.Migrate(job, "n3")
	goesOn(c, "/unum/saved/one", 1)
	kill(c, job)
	c.Lab("add")
	job = c.Restore("--on n4 /unum/saved/one")
	refuses(c, "flock -n /unum/later/lock true", 1, "")
	c.Must("n4", "UNUM lost list | grep -q 'after its checkpoint'")
	c.Migrate(job, "n2")
	plain := begin(c, "leaves", "RUN"+plainBooks)
	checkpoint(c, plain)
	c.Migrate(plain, "n4")
	c.Must("n4", "UNUM leave") // which moves it
	balances(c, "leaves", plain)
	balances(c, "later", job)
}

func checkpointsCostLittle(c harness.MigrationLab) {
	job := begin(c, "little", "RUN /unum/bin/counter ready 32")
	first := checkpoint(c, job)
	second := checkpoint(c, job)
	if first.Added < 32<<20 || second.Number != 2 || second.Added > first.Added/20 || second.Stored > first.Stored+second.Added {
		c.T.Errorf("first %+v, second %+v", first, second)
	}
	kill(c, job)
	out := end(c, "little", c.Restore(job))
	if file := c.Must("n1", "cat /unum/little/ready"); out != file+"code 7\n" || file != string(harness.Seq(1, strings.Count(file, "\n"))) {
		c.T.Errorf("its output is %q, its file %q", out, file)
	}
}

// seenIsNotUndone has a file be read that the job has written after its checkpoint, on each kind of node.
func seenIsNotUndone(c harness.MigrationLab) {
	job := begin(c, "seen", "RUN"+books)
	for _, reader := range []string{"n2", "n3"} {
		checkpoint(c, job+" /unum/seen.saved")
		goesOn(c, "/unum/seen.saved", 1)
		c.Must(reader, "ls /unum/seen && ls -l /unum/seen/log")
		if s := checkpoint(c, "show /unum/seen.saved"); s.Doubt != "" {
			c.T.Errorf("a listing counts: %s", s.Doubt)
		}
		harness.Until(c.T, "what it has written is read", harness.MigrationLimit, func() bool {
			c.Must(reader, "cat /unum/seen/log")
			return checkpoint(c, "show /unum/seen.saved").Doubt != ""
		})
		kill(c, job)
		before := c.Must("n1", "ls -lR --full-time /unum/seen")
		refuses(c, "UNUM restore /unum/seen.saved", 1, "/unum/seen/log was read on node "+reader)
		if after := c.Must("n1", "ls -lR --full-time /unum/seen"); after != before {
			c.T.Errorf("the refusal has changed files:\n%s\n%s", before, after)
		}
		job = c.Restore("--force --on n2 /unum/seen.saved")
	}
	balances(c, "seen", job)
}

func damageIsRefused(c harness.MigrationLab) {
	job := begin(c, "damage", "RUN"+books)
	checkpoint(c, job+" /unum/whole")
	goesOn(c, "/unum/whole", 1)
	kill(c, job)
	before := c.Must("n1", "ls -lR --full-time /unum/damage")
	for damage, says := range map[string]string{
		"printf xyzzy | dd of=$(echo pages-*) bs=1 seek=70000 conv=notrunc": "has been changed", "truncate -s -1 pages-*": "bytes, not", "rm pages-*": "is missing",
		"echo >> manifest": "manifest has been changed", "cp manifest copy && mv copy manifest": "no seal", "rm manifest": "there is no checkpoint",
	} {
		c.Must("n1", "rm -rf /unum/broken && cp -a /unum/whole /unum/broken && cd /unum/broken && "+damage)
		refuses(c, "UNUM restore --force /unum/broken", 1, says)
	}
	refuses(c, "rm -r /unum/broken && cp -a /unum/whole /unum/broken && UNUM restore /unum/broken", 1, "the checkpoint is a copy")
	if after := c.Must("n1", "ls -lR --full-time /unum/damage"); after != before {
		c.T.Errorf("refusals have changed files:\n%s\n%s", before, after)
	}
	c.Must("n1", "mv /unum/whole /unum/moved")
	balances(c, "damage", c.Restore("/unum/moved"))
}

// oneGoesOn restores two checkpoints of a job at once, and one while its heir runs.
func oneGoesOn(c harness.MigrationLab) {
	job := begin(c, "heirs", "RUN"+books)
	checkpoint(c, job+" /unum/x")
	checkpoint(c, job+" /unum/y")
	kill(c, job)
	heirs := strings.Fields(c.Must("n1", "UNUM restore --on n2 /unum/x & UNUM restore --on n3 /unum/y; wait"))
	if len(heirs) != 1 {
		c.T.Fatalf("restored as %q", heirs)
	}
	for _, dir := range []string{"/unum/x", "/unum/y"} {
		refuses(c, "UNUM restore --force "+dir, 1, "job "+heirs[0])
	}
	balances(c, "heirs", heirs[0])
}

// heldFilesMustBeThere has others change what a job had open, and has not changed itself. Its result stays when it is refused.
func heldFilesMustBeThere(c harness.MigrationLab) {
	job := begin(c, "held", "echo input > in && RUN sh -c 'exec 3<in 4>out; echo one >&4; touch ready; until [ -e stop ]; do sleep 0.1; done; cat <&3 > result'")
	checkpoint(c, job)
	end(c, "held", job)
	for _, k := range [][4]string{
		{"mv in other", "--force", "/unum/held/in, which the job has open, was removed or renamed", "mv other in"},
		{"mv /unum/held /unum/away", "--force", "which the job has open, was removed or renamed", "mv /unum/away /unum/held"},
		{"mv in other && echo new > in", "", "/unum/held/in, which the job has open, was replaced", "mv other in"},
		{": > out", "", "/unum/held/out, which the job has open, was changed", "true"},
	} {
		c.Must("n3", "cd /unum/held && "+k[0])
		refuses(c, "UNUM checkpoint show "+job, 0, k[2])
		refuses(c, "UNUM restore "+k[1]+" "+job, 1, k[2])
		c.Must("n3", "cd /unum/held 2>/dev/null; "+k[3]+" && test -s /unum/held/result")
	}
}

func checkpointsAreTheirUsers(c harness.MigrationLab) {
	as := func(uid int) string {
		return fmt.Sprintf("exec 9<UNUM; setpriv --reuid %d --regid %[1]d --clear-groups /proc/self/fd/9 ", uid)
	}
	job := begin(c, "users", as(1234)+"run --detach --on n2"+books)
	refuses(c, as(1235)+"checkpoint "+job, 1, "another user")
	refuses(c, as(1234)+"checkpoint "+job+" /unum/mine", 1, "Permission denied")
	c.Must("n1", "mkdir -m 777 /unum/open; "+as(1234)+"checkpoint "+job+" /unum/open/mine && chmod 777 /unum/open/mine")
	refuses(c, "setpriv --reuid 1234 --regid 1234 --clear-groups sh -c 'cat /unum/open/mine/pages-*'", 1, "Permission denied")
	harness.Until(c.T, "it has written its log", harness.MigrationLimit, func() bool {
		return strings.Contains(c.Must("n1", "UNUM checkpoint show /unum/open/mine"), "users/log")
	})
	kill(c, job)
	refuses(c, as(1235)+"restore /unum/open/mine", 1, "another user")
	c.Must("n1", "chown 1235 /unum/users/log") // which the job has written since
	refuses(c, as(1234)+"restore --force /unum/open/mine", 1, "another owner")
	c.Must("n1", "chown 1234 /unum/users/log")
	balances(c, "users", strings.TrimSpace(c.Must("n1", as(1234)+"restore --force /unum/open/mine")))
	c.Must("n1", "setpriv --reuid 1234 --regid 1234 --clear-groups rm -rf /unum/open/mine")
	refuses(c, `UNUM run --on n2 sh -c 'UNUM checkpoint $(printenv UNU""M_JOB)'`, 1, "not detached")
}
