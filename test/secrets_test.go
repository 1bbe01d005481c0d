package test

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
)

// These have no repetitions, so that compression would not hide them from a search.
const (
	secretValue = "Zq7Kx2Vw9Jb4Ym6Tr1Hg8"
	publicValue = "Pf3Nc5Ld0Ws8Ea2Uo7Bi4" // passed in the environment; it shows that the search works
)

func sha256sum(text string) string { return fmt.Sprintf("%x  -", sha256.Sum256([]byte(text))) }

// outputOf is a script that submits a job and prints its output.
func outputOf(submit string) string { return "id=$(" + submit + "); unum wait $id; unum logs $id" }

func (c *cluster) secretRights() {
	ana, ben := asUser(4001), asUser(4002)
	read := "unum submit --on n2 --secret db -e V=" + publicValue + " sh -c 'cd /run/secrets; stat -c \"%n %a %u\" *; sha256sum < db; ulimit -Hc'"
	c.q("n1", "echo old | "+ana+"unum secret set db; printf "+secretValue+" | unum secret set db --user ana; echo "+secretValue+" | unum secret set db --file /dev/stdin")
	c.qWant("n1", outputOf(ana+read), "db 400 4001\n"+sha256sum(secretValue)+"\n0")
	c.qWant("n2", outputOf(read), "db 400 0\n"+sha256sum(secretValue+"\n")+"\n0")
	c.qWant("n2", ben+"unum secret list --json; unum secret list | grep -c ^db", "[]\n2")
	for script, word := range map[string]string{
		ben + read: "no secret db", ben + "unum secret remove db": "no secret db", ben + "unum secret remove db --user ana": "administrator",
		"echo x | " + ben + "unum secret set db --user ana": "administrator", "echo x | unum secret set db --user ''": "--user",
		"unum secret set db </dev/null": "empty", "unum secret set db --file /dev/zero": "64 KiB", "unum submit --secret 4001/db true": "letters",
		"unum secret set db " + secretValue: "argument", "unum secret set db=" + secretValue: "letters",
		"unum submit --secret db --checkpoint-every 1m true": "checkpoint",
	} {
		if out, code := c.sh("n1", inQueue+script); code != 125 || !strings.Contains(out, word) || strings.Contains(out, secretValue) {
			c.t.Errorf("%s: exit code %d and %q, want %q", script, code, out, word)
		}
	}
	c.must("n4", "echo "+c.q("n1", "unum user invite ana | grep -o 'unumlogin1-[^ ]*' | head -n 1")+" | UNUM login")
	if out, code := c.sh("n4", "cd /; UNUM submit --secret db true"); code != 125 || !strings.Contains(out, "not available from a client") {
		c.t.Errorf("from a client: exit code %d and %q", code, out)
	}
	c.qFails("n1", "echo x | unum secret set gone; id=$(unum submit --hold --secret gone true); unum secret remove gone; unum release $id; unum wait $id", 125, "no secret gone")
}

func (c *cluster) secretPrompt() {
	typing := func(lines string) string {
		return "rm -f screen; { until grep -qs Value screen; do sleep 0.02; done; printf '" + lines + "'; } | script -qefc 'unum secret set typed' screen"
	}
	c.qFails("n1", typing(`one\ntwo\n`), 125, "differ")
	if shown := c.q("n1", typing(`hidden\nhidden\n`)); strings.Contains(shown, "hidden") {
		c.t.Errorf("the terminal shows %q", shown)
	}
	c.qWant("n1", outputOf("unum submit --secret typed sh -c 'sha256sum < /run/secrets/typed'"), sha256sum("hidden"))
}

func (c *cluster) secretConfinement() {
	c.q("n1", "mkdir root; cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*') root; tar -cf root.tar -C root .")
	for _, root := range []string{"/unum/q/root", "root.tar"} {
		c.qWant("n1", outputOf("unum submit --secret db --root "+root+" /bin/sh -c 'read v < /run/secrets/db; echo ${#v}'"), fmt.Sprint(len(secretValue)))
	}
	// This job keeps running while the disks are searched.
	id := c.q("n1", "unum submit --on n2 --secret db sh -c 'read v < /run/secrets/db; echo ready; sleep 600; :'")
	c.qUntil("n1", "unum logs "+id, "ready")
	c.qWant("n2", "ls /run/secrets; for i in 1 2 3 4; do unum run --on n2 ls /run/secrets; done", "")
	c.qUntil("n1", "unum checkpoint "+id+" 2>&1 | grep -c 'it has secrets'", "1")
	c.qFails("n1", "unum migrate "+id+" n1", 1, "it has secrets")
	if testenv.Runs(testenv.Torture) { // the next daemon knows that too
		c.lab("restart", "n2")
		c.qUntil("n1", "unum checkpoint "+id+" 2>&1 | grep -c 'it has secrets'", "1")
	}
}

func (c *cluster) secretOfService() {
	c.q("n1", "echo one | unum secret set word; unum service create reader --secret word -- sh -c 'cat /run/secrets/word > word; exec sleep 600'")
	c.qUntil("n2", "cat word", "one")
	c.qFails("n2", "unum secret remove word", 125, "used by reader")
	c.qFails("n2", asUser(4002)+"unum service create other --secret word -- true", 125, "no secret word")
	if testenv.Runs(testenv.Torture) {
		c.qFails("n2", "echo two | unum secret set word 2>&1", 0, "unum service update reader")
		c.q("n2", "unum service update reader")
		c.qUntil("n2", "cat word", "two")
	}
	c.q("n2", "unum service remove reader; unum secret remove word")
}

func (c *cluster) secretsOnDisks() {
	c.q("n1", "echo "+publicValue+" > public; unum volume send root > /tmp/backup; grep -q "+publicValue+" /tmp/backup; "+
		"for list in audit 'secret list' 'ps --all' 'queue --all'; do unum $list --json; done > /tmp/lists")
	for n, places := range map[string]string{"n1": "/tmp/backup /tmp/lists", "n2": "", "n3": "", "n4": ""} {
		if n != "n4" {
			c.must(n, "grep -rqsF "+publicValue+" /var/lib/unum")
		}
		found, _ := c.sh(n, "grep -rlsF "+secretValue+" /var/lib/unum /run/unum "+places)
		log, _, _ := c.unum(hangLimit, "lab", "logs", "--name", c.name, n)
		if found != "" || log == "" || strings.Contains(log, secretValue) {
			c.t.Errorf("%s has the secret in its log of %d bytes, or in these files: %s", n, len(log), found)
		}
	}
	if testenv.Runs(testenv.Torture) {
		c.must("n1", "cd /; UNUM down && UNUM volume export root > /tmp/export && grep -q "+publicValue+" /tmp/export && ! grep "+secretValue+" /tmp/export")
	}
}
