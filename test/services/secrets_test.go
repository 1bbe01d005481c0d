package services

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// These have no repetitions, so that compression would not hide them from a search.
const (
	secretValue = "Zq7Kx2Vw9Jb4Ym6Tr1Hg8"
	publicValue = "Pf3Nc5Ld0Ws8Ea2Uo7Bi4" // passed in the environment; it shows that the search works
)

func sha256sum(text string) string { return fmt.Sprintf("%x  -", sha256.Sum256([]byte(text))) }

// outputOf is a script that submits a job and prints its output.
func outputOf(submit string) string { return "id=$(" + submit + "); unum wait $id; unum logs $id" }

func secretRights(c *harness.Cluster) {
	ana, ben := harness.AsUser(4001), harness.AsUser(4002)
	read := "unum submit --on n2 --secret db -e V=" + publicValue + " sh -c 'cd /run/secrets; stat -c \"%n %a %u\" *; sha256sum < db; ulimit -Hc'"
	c.Q("n1", "echo old | "+ana+"unum secret set db; printf "+secretValue+" | unum secret set db --user ana; echo "+secretValue+" | unum secret set db --file /dev/stdin")
	c.QWant("n1", outputOf(ana+read), "db 400 4001\n"+sha256sum(secretValue)+"\n0")
	c.QWant("n2", outputOf(read), "db 400 0\n"+sha256sum(secretValue+"\n")+"\n0")
	c.QWant("n2", ben+"unum secret list --json; unum secret list | grep -c ^db", "[]\n2")
	for script, word := range map[string]string{
		ben + read: "no secret db", ben + "unum secret remove db": "no secret db", ben + "unum secret remove db --user ana": "administrator",
		"echo x | " + ben + "unum secret set db --user ana": "administrator", "echo x | unum secret set db --user ''": "--user",
		"unum secret set db </dev/null": "empty", "unum secret set db --file /dev/zero": "64 KiB", "unum submit --secret 4001/db true": "letters",
		"unum secret set db " + secretValue: "argument", "unum secret set db=" + secretValue: "letters",
		"unum submit --secret db --checkpoint-every 1m true": "checkpoint",
	} {
		if out, code := c.Sh("n1", harness.InQueue+script); code != 125 || !strings.Contains(out, word) || strings.Contains(out, secretValue) {
			c.T.Errorf("%s: exit code %d and %q, want %q", script, code, out, word)
		}
	}
	c.Must("n4", "echo "+c.Q("n1", "unum user invite ana | grep -o 'unumlogin1-[^ ]*' | head -n 1")+" | UNUM login")
	if out, code := c.Sh("n4", "cd /; UNUM submit --secret db true"); code != 125 || !strings.Contains(out, "not available from a client") {
		c.T.Errorf("from a client: exit code %d and %q", code, out)
	}
	c.QFails("n1", "echo x | unum secret set gone; id=$(unum submit --hold --secret gone true); unum secret remove gone; unum release $id; unum wait $id", 125, "no secret gone")
}

func secretPrompt(c *harness.Cluster) {
	typing := func(lines string) string {
		return "rm -f screen; { until grep -qs Value screen; do sleep 0.02; done; printf '" + lines + "'; } | script -qefc 'unum secret set typed' screen"
	}
	c.QFails("n1", typing(`one\ntwo\n`), 125, "differ")
	if shown := c.Q("n1", typing(`hidden\nhidden\n`)); strings.Contains(shown, "hidden") {
		c.T.Errorf("the terminal shows %q", shown)
	}
	c.QWant("n1", outputOf("unum submit --secret typed sh -c 'sha256sum < /run/secrets/typed'"), sha256sum("hidden"))
}

func secretConfinement(c *harness.Cluster) {
	c.Q("n1", "mkdir root; cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*') root; tar -cf root.tar -C root .")
	for _, root := range []string{"/unum/q/root", "root.tar"} {
		c.QWant("n1", outputOf("unum submit --secret db --root "+root+" /bin/sh -c 'read v < /run/secrets/db; echo ${#v}'"), fmt.Sprint(len(secretValue)))
	}
	// This job keeps running while the disks are searched.
	id := c.Q("n1", "unum submit --on n2 --secret db sh -c 'read v < /run/secrets/db; echo ready; sleep 600; :'")
	c.QUntil("n1", "unum logs "+id, "ready")
	c.QWant("n2", "ls /run/secrets; for i in 1 2 3 4; do unum run --on n2 ls /run/secrets; done", "")
	c.QUntil("n1", "unum checkpoint "+id+" 2>&1 | grep -c 'it has secrets'", "1")
	c.QFails("n1", "unum migrate "+id+" n1", 1, "it has secrets")
	if testenv.Runs(testenv.Torture) { // the next daemon knows that too
		c.Lab("restart", "n2")
		c.QUntil("n1", "unum checkpoint "+id+" 2>&1 | grep -c 'it has secrets'", "1")
	}
}

func secretOfService(c *harness.Cluster) {
	c.Q("n1", "echo one | unum secret set word; unum service create reader --secret word -- sh -c 'cat /run/secrets/word > word; exec sleep 600'")
	c.QUntil("n2", "cat word", "one")
	c.QFails("n2", "unum secret remove word", 125, "used by reader")
	c.QFails("n2", harness.AsUser(4002)+"unum service create other --secret word -- true", 125, "no secret word")
	if testenv.Runs(testenv.Torture) {
		c.QFails("n2", "echo two | unum secret set word 2>&1", 0, "unum service update reader")
		c.Q("n2", "unum service update reader")
		c.QUntil("n2", "cat word", "two")
	}
	c.Q("n2", "unum service remove reader; unum secret remove word")
}

func secretsOnDisks(c *harness.Cluster) {
	c.Q("n1", "echo "+publicValue+" > public; unum volume send root > /tmp/backup; grep -q "+publicValue+" /tmp/backup; "+
		"for list in audit 'secret list' 'ps --all' 'queue --all'; do unum $list --json; done > /tmp/lists")
	for n, places := range map[string]string{"n1": "/tmp/backup /tmp/lists", "n2": "", "n3": "", "n4": ""} {
		if n != "n4" {
			c.Must(n, "grep -rqsF "+publicValue+" /var/lib/unum")
		}
		found, _ := c.Sh(n, "grep -rlsF "+secretValue+" /var/lib/unum /run/unum "+places)
		log, _, _ := c.Unum(harness.HangLimit, "lab", "logs", "--name", c.Name, n)
		if found != "" || log == "" || strings.Contains(log, secretValue) {
			c.T.Errorf("%s has the secret in its log of %d bytes, or in these files: %s", n, len(log), found)
		}
	}
	if testenv.Runs(testenv.Torture) {
		c.Must("n1", "cd /; UNUM down && UNUM volume export root > /tmp/export && grep -q "+publicValue+" /tmp/export && ! grep "+secretValue+" /tmp/export")
	}
}
