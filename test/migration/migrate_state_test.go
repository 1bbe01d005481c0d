package migration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestProcessState covers the table "Process state" in docs/reference/migration.md: what a move or a checkpoint carries,
// refuses and loses.
func TestProcessState(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	testenv.CRIU(t, criu.Find)
	c := harness.MigrationLab{Cluster: harness.Up(t, 2)}
	src, err := filepath.Abs("testdata/state")
	if err != nil {
		t.Fatal(err)
	}
	c.Must("n1", "cp -r "+src+" /unum/bin && cp "+src+"/../no-io-uring.c /unum/bin && cd /unum/bin && for c in *.c; do gcc -w -pthread -o ${c%.c} $c || exit; done")
	for name, f := range map[string]func(harness.MigrationLab){"carried": stateIsCarried, "lost": stateIsLost, "refused": stateIsRefused,
		"programs": programsKeepState, "keys": privateKeysAreRefused, "terminal": lostTerminalIsARisk, "copies": copiesAreNamed, "watched": psOpensNothing} {
		t.Run(name, func(t *testing.T) { f(c.In(t)) })
	}
}

// machineRows are the rows of rows.c that depend on the kernel's version, its configuration or the processor.
var machineRows = []string{"slice", "affinity", "speculation", "numa", "mbind", "mseal", "pkeys", "keyed", "unusedkey", "mdwe", "landlock", "ownkeyring",
	"ksm", "mergeable", "anonname", "amx"}

// rows ends a job that runs rows.c, and checks that each of its rows has the wanted verdict.
func rows(c harness.MigrationLab, dir, job string, want func(row string) string, mayLack ...string) {
	c.T.Helper()
	out := end(c, dir, job)
	rows := regexp.MustCompile(`(?m)^(\S+) (kept|lost|unsupported)$`).FindAllStringSubmatch(out, -1)
	if len(rows) < 5 || !strings.HasSuffix(out, "code 0\n") {
		c.T.Fatalf("%s: %s", dir, out)
	}
	for _, r := range rows {
		if r[2] == "unsupported" && slices.Contains(append(mayLack, machineRows...), r[1]) {
			c.T.Logf("%s: %s", dir, r[0])
		} else if r[2] != want(r[1]) {
			c.T.Errorf("%s: %s", dir, r[0])
		}
	}
}

// stateIsCarried moves a job by each method and restores it from a checkpoint. CRIU treats a job's first process unlike the others.
func stateIsCarried(c harness.MigrationLab) {
	for dir, v := range map[string]struct {
		command string
		mayLack []string
	}{
		"first":  {command: "RUN /unum/bin/rows kept"},
		"thread": {command: "RUN /unum/bin/rows thread"},
		"flags":  {command: "RUN /unum/bin/rows flags"},
		"child": {"exec 9<UNUM; setpriv --reuid 1234 --regid 1234 --clear-groups /proc/self/fd/9 run --detach --on n2 sh -c '/unum/bin/rows kept; exit'",
			[]string{"capabilities", "seccomp"}},
	} {
		job := begin(c, dir, v.command)
		c.Migrate(job, "n1", "--method lazy")
		c.Migrate(job, "n2", "--method precopy")
		c.Migrate(job, "n1", "--method precopy")
		c.Migrate(job, "n2")
		checkpoint(c, job)
		kill(c, job)
		rows(c, dir, c.Restore("--on n1 "+job+" 2>/dev/null"), func(string) string { return "kept" }, v.mayLack...)
	}
}

// stateIsLost pins the rows that the guide lists as lost, so that the list stays true.
func stateIsLost(c harness.MigrationLab) {
	job := begin(c, "lost", "RUN /unum/bin/rows lost")
	if why := c.Must("n1", "UNUM why "+job); !regexp.MustCompile("not moved automatically.*Landlock").MatchString(why) {
		c.T.Errorf("why: %s", why)
	}
	refuses(c, "UNUM migrate "+job+" n1 2>&1", 0, "may be in a Landlock sandbox")
	rows(c, "lost", job, func(row string) string { return map[bool]string{true: "kept", false: "lost"}[row == "nonewprivs"] })
}

// stateIsRefused checks that ps, migrate and checkpoint agree, and that the job then ends as it would have.
func stateIsRefused(c harness.MigrationLab) {
	says := map[string]string{
		"main-thread":    "the main thread of a process has exited",
		"thread-files":   "a thread has its own descriptor table",
		"thread-cwd":     "a thread has its own working directory",
		"thread-net":     "a thread has its own net namespace",
		"pid-namespace":  "a thread has its own pid namespace for its children",
		"clone-vm":       "shares its memory or its working directory with its parent",
		"exit-signal":    "does not send SIGCHLD",
		"deadline":       "SCHED_DEADLINE",
		"mqueue":         "the POSIX message queue /q",
		"mqueue-removed": "the POSIX message queue /q",
		"undo":           "SEM_UNDO",
		"keyring":        "keys in its session keyring",
		"vsock":          "a socket of address family 40",
		"secret":         "memfd_secret",
		"directory":      "a directory that it has partly read",
		"inotify":        "events that it has not read",
		"other-name":     "has a name in another directory",
	}
	jobs := map[string]string{}
	for what := range says {
		jobs[what] = begin(c, what, "RUN /unum/bin/holds "+what)
	}
	for what, v := range map[string][2]string{
		"below-shell": {"sh -c '/unum/bin/holds main-thread; exit'", says["main-thread"]},
		"database":    {"/usr/bin/python3 /unum/bin/database.py", "an SQLite database"},
		"removed":     {"sh -c 'exec 9>/tmp/large; rm /tmp/large; truncate -s 2G /proc/self/fd/9; " + untilStop + "'", "more than 1024 MiB"},
	} {
		jobs[what], says[what] = begin(c, what, "RUN "+v[0]), v[1]
	}
	ps := c.Must("n1", "UNUM ps")
	for what, job := range jobs {
		out, _ := c.Sh("n1", fmt.Sprintf("exec 2>&1; UNUM migrate %s n1; echo code $?; UNUM checkpoint %[1]s; echo code $?", job))
		line := regexp.MustCompile(`(?m)^` + job + ` .*`).FindString(ps)
		switch end := end(c, what, job); {
		case end == "code 77\n" && slices.Contains([]string{"secret", "deadline", "keyring", "vsock"}, what):
			c.T.Logf("%s: unsupported", what)
		case end != "code 0\n", strings.Count(out, says[what]) != 2, strings.Contains(out, "code 0"), !strings.Contains(line, " no "):
			c.T.Errorf("%s ends with %q:\n%s%s", what, end, out, line)
		}
	}
}

// privateKeysAreRefused: only a thread can read its keyrings, so the refusal comes at the freeze, and the job goes on.
func privateKeysAreRefused(c harness.MigrationLab) {
	for _, what := range []string{"process-keyring", "thread-keyring"} {
		job := begin(c, what, "exec 9<UNUM; setpriv --reuid 1235 --regid 1235 --clear-groups /proc/self/fd/9 run --detach --on n2 /unum/bin/holds "+what)
		out, code := c.Sh("n1", "UNUM migrate "+job+" n1 2>&1")
		if end := end(c, what, job); end == "code 77\n" {
			c.T.Logf("%s: unsupported", what)
		} else if end != "code 0\n" || code != 1 || !strings.Contains(out, "keys in a process or thread keyring") {
			c.T.Errorf("%s ends with %q; migrate with %d: %s", what, end, code, out)
		}
	}
}

// lostTerminalIsARisk: on a job's own pseudo-terminal only the session leader can open /dev/tty after a move.
func lostTerminalIsARisk(c harness.MigrationLab) {
	const says = "cannot open /dev/tty"
	for dir, child := range map[string]string{"leader": "False", "member": "True"} {
		job := begin(c, dir, "RUN /usr/bin/python3 /unum/bin/terminal.py "+child)
		why := c.Must("n1", "UNUM why "+job)
		warning := c.Must("n1", "UNUM migrate "+job+" n1 2>&1")
		end := end(c, dir, job)
		risk := dir == "member"
		if regexp.MustCompile("not moved automatically.*"+says).MatchString(why) != risk || strings.Contains(warning, says) != risk || (end != "code 0\n") != risk {
			c.T.Errorf("%s: %s%s%s", dir, why, warning, end)
		}
	}
}

// programsKeepState runs real programs that depend on state which CRIU alone loses.
func programsKeepState(c harness.MigrationLab) {
	testenv.Program(c.T, "node")
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		c.T.Fatal(err)
	}
	cpu := string(regexp.MustCompile(`Cpus_allowed_list:\s*(\d+)`).FindSubmatch(status)[1])
	for dir, p := range map[string][2]string{
		"pool":    {"/usr/bin/python3 /unum/bin/respawn.py", "2470\n"},
		"wasm":    {"/unum/bin/no-io-uring node /unum/bin/wasm.js", "compiled\n"},
		"taskset": {"taskset -c " + cpu + " ionice -c 3 setarch -R sh -c '" + untilStop + "; nproc; ionice; cat /proc/self/personality'", "1\nidle\n00040000\n"},
	} {
		job := begin(c, dir, "RUN "+p[0])
		c.Migrate(job, "n1")
		if got := end(c, dir, job); got != p[1]+"code 0\n" {
			c.T.Errorf("%s: %q", dir, got)
		}
	}
}

// copiesAreNamed: tail -F would print a copied log again, so migrate warns and the job counts as tied to its machine.
func copiesAreNamed(c harness.MigrationLab) {
	c.Must("n2", "echo one > /tmp/log; echo '"+untilStop+"' > /tmp/script")
	const says = "take the copy for a replaced file"
	tail := begin(c, "tail", "RUN sh -c 'tail -F /tmp/log > seen & until [ -s seen ]; do sleep 0.1; done; "+untilStop+"'")
	refuses(c, "UNUM why "+tail, 0, "may depend on its machine")
	refuses(c, "UNUM migrate "+tail+" n1 2>&1", 0, says)
	kill(c, tail)
	script := begin(c, "script", "RUN bash /tmp/script")
	if why := c.Must("n1", "UNUM why "+script); strings.Contains(why, says) {
		c.T.Errorf("a shell's script ties it: %s", why)
	}
	kill(c, script)
	large := begin(c, "large", "RUN sh -c 'head -c 1025M /dev/zero > /tmp/large; "+untilStop+"; rm /tmp/large'")
	refuses(c, "UNUM why "+large, 0, "cannot move "+large+": more than 1024 MiB in /tmp")
	end(c, "large", large)
}

// psOpensNothing: a job that watches a temporary directory gets no event from unum ps.
func psOpensNothing(c harness.MigrationLab) {
	job := begin(c, "watched", "RUN /usr/bin/python3 /unum/bin/watch.py")
	c.Must("n1", "UNUM ps")
	if got := end(c, "watched", job); got != "quiet\ncode 0\n" {
		c.T.Errorf("%q", got)
	}
}
