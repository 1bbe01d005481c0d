package sites

import (
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestDataPolicy(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c, laptop := harness.Up(t, 1, "--sites", "2", "--clients", "1"), "n3"
	c.Lab("login")
	federate(c, "n1", "n2")
	const marker, rule = "only-at-home", "requires place=de"
	c.Must("n1", `set -e; yes `+marker+` | head -c 1M > /unum/v/f; UNUM site grant b --volume v --mirror; UNUM share add all /unum --webdav --public`)
	const get = "curl -fsS -o /dev/null http://127.0.0.1:8080/$(UNUM publish /unum/v/f)"
	c.Must("n1", "UNUM fetch --listen 127.0.0.1:8080 --from /unum/v >/dev/null 2>&1 </dev/null &")
	c.AwaitSuccess("n1", get)
	c.FailsWith("n1", "UNUM volume set v --require place=de", "not endorsed for n1")
	c.Must("n1", "UNUM endorse n1 Place=DE && UNUM volume set v --require place=de")
	c.AwaitSuccess("n1", get+" 2>&1 | grep 503")
	c.FailsWith("n1", "UNUM endorse n1 none", rule)
	c.Must("n2", "UNUM endorse n1 place=de") // a site's own claim

	c.Must("n1", "UNUM wait "+flock(c, `--array 1-200 --out out.%a sh -c 'head -1 f; hostname'`))
	c.Prints("n1", "echo $(sort /unum/v/out.* | uniq -c)", "200 n1 200 "+marker)
	occupy(c, "n1")
	job := flock(c, "head -1 f")
	c.AwaitSuccess("n1", "UNUM why "+job+" | grep 'site b.*"+rule+"'")
	c.Must("n1", asAna("UNUM group create news"))
	const browse = `api() { curl -fsS -H "Origin: http://127.0.0.1:7404" -H "Authorization: Bearer $1" -X $2 http://127.0.0.1:7404/api/$3; }
		api $(api $(UNUM console | sed -n 's/.*#login=//p') POST login | sed 's/.*"token":"//; s/".*//') POST files/open?path=/v/f`
	ways := []struct{ subject, node, script, refusal string }{
		{"site:b", "n2", "UNUM volume mirror a:v --numeric-owners", rule},
		{"site:b", "n2", asGuest("grep -q " + marker + " f"), "can't cd"},
		{laptop, laptop, harness.AsUID(harness.AnaUID, "ls -l /unum && grep -q "+marker+" /unum/v/f"), "/unum/v/f: Permission denied"},
		{laptop, laptop, harness.AsUID(harness.AnaUID, "UNUM logs "+job), rule},
		{laptop, laptop, harness.AsUID(harness.AnaUID, "UNUM group show /unum/v/news"), "permission denied"},
		{"console", "n1", browse, "403"},
		{"share:all", "n1", "curl -fksS -o /dev/null https://n1:7403/all/v/f", "401"},
		{"backup:/run/backup/", "n1", "UNUM backup create /run/backup", rule},
		{"backup:tape", "n1", "UNUM volume send v --to tape >/run/sent", rule},
	}
	for _, w := range ways {
		c.FailsWith(w.node, w.script, w.refusal)
	}
	c.FailsWith("n1", "UNUM volume send v >/dev/null", "destination is unknown")
	const search = "sync -f /var/lib/unum; grep -rlsa " + marker + " /var/lib/unum | wc -l"
	c.Prints("n2", search, "0")

	for _, w := range ways {
		c.Must("n1", "UNUM endorse "+w.subject+" place=de")
		c.AwaitSuccess(w.node, w.script)
	}
	c.Prints("n1", "UNUM wait "+job+" && UNUM logs "+job, marker)
	c.AwaitSuccess("n2", search+" | grep -vx 0")
	c.FailsWith("n2", "UNUM endorse n1 none", rule) // the mirror has inherited it
	c.FailsWith("n1", "UNUM volume receive copy </run/sent && UNUM volume send copy >/dev/null", rule)

	c.Lab("add", "--no-join")
	join := "UNUM join -d --labels place=de --config '' --log-file /run/unum.log n1:7400 " + strings.TrimSpace(c.Must("n1", "UNUM token --quiet"))
	out, code := c.Sh("n4", join)
	token := regexp.MustCompile(`token:[0-9a-f]+`).FindString(out)
	if code == 0 || token == "" {
		t.Fatalf("a node joins by its own claim: %d, %s", code, out)
	}
	c.Must("n1", "UNUM endorse "+token+" place=de")
	c.Must("n4", join)
}
