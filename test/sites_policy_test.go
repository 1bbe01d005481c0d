package test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestDataPolicy(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c, laptop := up(t, 1, "--sites", "2", "--clients", "1"), "n3"
	c.lab("login")
	c.federate("n1", "n2")
	const marker, rule = "only-at-home", "requires place=de"
	c.must("n1", `set -e; yes `+marker+` | head -c 1M > /unum/v/f; UNUM site grant b --volume v --mirror; UNUM share add all /unum --webdav --public`)
	const get = "curl -fsS -o /dev/null http://127.0.0.1:8080/$(UNUM publish /unum/v/f)"
	c.must("n1", "UNUM fetch --listen 127.0.0.1:8080 --from /unum/v >/dev/null 2>&1 </dev/null &")
	c.succeeds("n1", get)
	c.failsWith("n1", "UNUM volume set v --require place=de", "not endorsed for n1")
	c.must("n1", "UNUM endorse n1 Place=DE && UNUM volume set v --require place=de")
	c.succeeds("n1", get+" 2>&1 | grep 503")
	c.failsWith("n1", "UNUM endorse n1 none", rule)
	c.must("n2", "UNUM endorse n1 place=de") // a site's own claim

	c.must("n1", "UNUM wait "+c.flock(`--array 1-200 --out out.%a sh -c 'head -1 f; hostname'`))
	c.prints("n1", "echo $(sort /unum/v/out.* | uniq -c)", "200 n1 200 "+marker)
	c.occupy("n1")
	job := c.flock("head -1 f")
	c.succeeds("n1", "UNUM why "+job+" | grep 'site b.*"+rule+"'")
	c.must("n1", asAna("UNUM group create news"))
	const browse = `api() { curl -fsS -H "Origin: http://127.0.0.1:7404" -H "Authorization: Bearer $1" -X $2 http://127.0.0.1:7404/api/$3; }
		api $(api $(UNUM console | sed -n 's/.*#login=//p') POST login | sed 's/.*"token":"//; s/".*//') POST files/open?path=/v/f`
	ways := []struct{ subject, node, script, refusal string }{
		{"site:b", "n2", "UNUM volume mirror a:v --numeric-owners", rule},
		{"site:b", "n2", asGuest("grep -q " + marker + " f"), "can't cd"},
		{laptop, laptop, asUID(anaUID, "ls -l /unum && grep -q "+marker+" /unum/v/f"), "/unum/v/f: Permission denied"},
		{laptop, laptop, asUID(anaUID, "UNUM logs "+job), rule},
		{laptop, laptop, asUID(anaUID, "UNUM group show /unum/v/news"), "permission denied"},
		{"console", "n1", browse, "403"},
		{"share:all", "n1", "curl -fksS -o /dev/null https://n1:7403/all/v/f", "401"},
		{"backup:/run/backup/", "n1", "UNUM backup create /run/backup", rule},
		{"backup:tape", "n1", "UNUM volume send v --to tape >/run/sent", rule},
	}
	for _, w := range ways {
		c.failsWith(w.node, w.script, w.refusal)
	}
	c.failsWith("n1", "UNUM volume send v >/dev/null", "destination is unknown")
	const search = "sync; grep -rlsa " + marker + " /var/lib/unum | wc -l"
	c.prints("n2", search, "0")

	for _, w := range ways {
		c.must("n1", "UNUM endorse "+w.subject+" place=de")
		c.succeeds(w.node, w.script)
	}
	c.prints("n1", "UNUM wait "+job+" && UNUM logs "+job, marker)
	c.succeeds("n2", search+" | grep -vx 0")
	c.failsWith("n2", "UNUM endorse n1 none", rule) // the mirror has inherited it
	c.failsWith("n1", "UNUM volume receive copy </run/sent && UNUM volume send copy >/dev/null", rule)

	c.lab("add", "--no-join")
	join := "UNUM join -d --labels place=de --config '' --log-file /run/unum.log n1:7400 " + strings.TrimSpace(c.must("n1", "UNUM token --quiet"))
	out, code := c.sh("n4", join)
	token := regexp.MustCompile(`token:[0-9a-f]+`).FindString(out)
	if code == 0 || token == "" {
		t.Fatalf("a node joins by its own claim: %d, %s", code, out)
	}
	c.must("n1", "UNUM endorse "+token+" place=de")
	c.must("n4", join)
}
