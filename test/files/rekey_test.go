package files

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestRekey(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c, laptop := harness.Up(t, 2, "--clients", "1"), "n3"
	c.Lab("login")
	c.Must("n1", "install -d -o 1000 /unum/d && echo text >/unum/d/f && UNUM share add docs /unum/d --webdav && UNUM port create /unum/p")
	const issue = `set -e; umask 077; cd /unum; UNUM share certificate >ca; UNUM port grant p >right; UNUM token --quiet >token
		UNUM key create --json | python3 -c 'import json, sys; k = json.load(sys.stdin); print(k["id"] + ":" + k["secret"])' >key`
	uses := []struct{ node, script, refusal string }{
		{"n2", "curl -sS --cacert /unum/ca https://n2:7403/", "certificate"},
		{"n2", "curl -fksS -u $(cat /unum/key) https://n2:7403/docs/f", "401"},
		{"n2", "UNUM port send /unum/right a", ""},
		{laptop, harness.AsUID(harness.AnaUID, "cd / && UNUM run true"), "unum login"},
	}
	allWork := func() {
		t.Helper()
		for _, u := range uses {
			c.AwaitSuccess(u.node, u.script)
		}
	}
	c.Must("n1", issue)
	c.FailsWith("n1", harness.AsUID(harness.AnaUID, "UNUM rekey --yes"), "administrator")
	c.AwaitSuccess("n1", "UNUM rekey | grep 'Access keys to revoke: 1'")
	c.Prints("n1", "UNUM rekey >/dev/null 2>&1; echo $?", "125")
	allWork()

	// A writer waits for the next login, and loses nothing.
	c.Must(laptop, harness.AsUID(harness.AnaUID, `set -e; exec 3>/unum/d/new; i=0; until test -e /run/stop; do echo $((i+=1)) >&3; sync /unum/d/new; done; echo $i >/unum/d/count`)+
		" >/run/writer 2>&1 </dev/null &")
	c.AwaitSuccess("n1", "test -s /unum/d/new")
	c.Must("n2", "UNUM rekey --yes")
	c.AwaitSuccess(laptop, harness.AsUID(harness.AnaUID, "UNUM ps")+" 2>&1 | grep 'nobody has logged in'")
	for _, u := range uses {
		c.FailsWith(u.node, u.script, u.refusal)
	}
	c.Lab("add", "--no-join")
	join := func() string {
		return "UNUM join -d --config '' --log-file /run/unum.log n2:7400 " + strings.TrimSpace(c.Must("n1", "cat /unum/token"))
	}
	c.FailsWith("n4", join(), "token")

	c.Must("n1", issue)
	c.Lab("login")
	allWork()
	c.Prints(laptop, "touch /run/stop; cat /run/writer", "")
	c.AwaitSuccess("n1", "seq $(cat /unum/d/count) | cmp - /unum/d/new")
	c.Must("n4", join())
	c.Must("n4", "UNUM share certificate | cmp - /unum/ca")
}
