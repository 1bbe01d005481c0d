package test

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestRekey(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c, laptop := up(t, 2, "--clients", "1"), "n3"
	c.lab("login")
	c.must("n1", "install -d -o 1000 /unum/d && echo text >/unum/d/f && UNUM share add docs /unum/d --webdav && UNUM port create /unum/p")
	const issue = `set -e; umask 077; cd /unum; UNUM share certificate >ca; UNUM port grant p >right; UNUM token --quiet >token
		UNUM key create --json | python3 -c 'import json, sys; k = json.load(sys.stdin); print(k["id"] + ":" + k["secret"])' >key`
	uses := []struct{ node, script, refusal string }{
		{"n2", "curl -sS --cacert /unum/ca https://n2:7403/", "certificate"},
		{"n2", "curl -fksS -u $(cat /unum/key) https://n2:7403/docs/f", "401"},
		{"n2", "UNUM port send /unum/right a", ""},
		{laptop, asUID(anaUID, "cd / && UNUM run true"), "unum login"},
	}
	allWork := func() {
		t.Helper()
		for _, u := range uses {
			c.succeeds(u.node, u.script)
		}
	}
	c.must("n1", issue)
	c.failsWith("n1", asUID(anaUID, "UNUM rekey --yes"), "administrator")
	c.succeeds("n1", "UNUM rekey | grep 'Access keys to revoke: 1'")
	c.prints("n1", "UNUM rekey >/dev/null 2>&1; echo $?", "125")
	allWork()

	// A writer waits for the next login, and loses nothing.
	c.must(laptop, asUID(anaUID, `set -e; exec 3>/unum/d/new; i=0; until test -e /run/stop; do echo $((i+=1)) >&3; sync /unum/d/new; done; echo $i >/unum/d/count`)+
		" >/run/writer 2>&1 </dev/null &")
	c.succeeds("n1", "test -s /unum/d/new")
	c.must("n2", "UNUM rekey --yes")
	c.succeeds(laptop, asUID(anaUID, "UNUM ps")+" 2>&1 | grep 'nobody has logged in'")
	for _, u := range uses {
		c.failsWith(u.node, u.script, u.refusal)
	}
	c.lab("add", "--no-join")
	join := func() string {
		return "UNUM join -d --config '' --log-file /run/unum.log n2:7400 " + strings.TrimSpace(c.must("n1", "cat /unum/token"))
	}
	c.failsWith("n4", join(), "token")

	c.must("n1", issue)
	c.lab("login")
	allWork()
	c.prints(laptop, "touch /run/stop; cat /run/writer", "")
	c.succeeds("n1", "seq $(cat /unum/d/count) | cmp - /unum/d/new")
	c.must("n4", join())
	c.must("n4", "UNUM share certificate | cmp - /unum/ca")
}
