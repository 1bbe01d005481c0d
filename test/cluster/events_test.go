package cluster

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

func TestEventsAndAlerts(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c, dir := harness.Up(t, 3, "--patience", "0"), t.TempDir()
	c.Must("n1", "UNUM alert add log --command 'cat >>"+dir+"/box/sent' && cd /unum && UNUM service create web -- sleep 9999")
	for script, want := range map[string]string{
		harness.UnumAs(4321) + "alert list": "administrator", harness.UnumAs(4321) + "alert test log": "administrator", "UNUM alert test log": "exit status",
		"UNUM alert add log --command true": "alert log exists", "echo nonsense | UNUM alert add chat": "https://HOST", "UNUM events --since never": "--since",
		"UNUM user add ben --uid 4322 --admin; " + harness.UnumAs(4322) + "alert add mine --command true": "only root",
	} {
		if out, code := c.Sh("n1", script); code == 0 || !strings.Contains(out, want) {
			t.Errorf("%s: exit %d: %s", script, code, out)
		}
	}
	if out := c.Must("n1", "UNUM events"); strings.Contains(out, "node-restarted") {
		t.Errorf("a new cluster reports:\n%s", out)
	}
	replica := c.AwaitService("n1", "web", "it runs", func(s view.ServiceJSON) bool { return s.Healthy == 1 }).Replicas[0]
	victim := replica.Node
	rest := slices.DeleteFunc([]string{"n1", "n2", "n3"}, func(n string) bool { return n == victim })
	c.Must(victim, "cd / && setsid -f UNUM events -f --json >"+dir+"/followed 2>/dev/null </dev/null")

	c.Lab("cut", victim)
	c.AwaitReport(victim, "cd / && UNUM events", "quorum-lost")
	c.AwaitReport(rest[0], fmt.Sprint("UNUM why ", replica.Job), fmt.Sprintf("service web: job %d on %s: ", replica.Job, victim))
	t.Log(c.AwaitReport(rest[0], "UNUM service list web", "last restart"))
	t.Log(c.AwaitReport(rest[0], "UNUM alert list", "exit status"))
	if err := os.Mkdir(dir+"/box", 0o755); err != nil {
		t.Fatal(err)
	}
	sent := "cat " + dir + "/box/sent"
	c.AwaitReport(rest[0], sent, "member-dead: "+victim)
	c.AwaitReport(rest[0], sent, "no-quorum: "+victim)
	c.AwaitReport(rest[0], "UNUM alert list --json", `"waiting": 0`)

	c.Lab("restart", rest...) // one of them leads
	healed := time.Now()
	c.Lab("heal")
	c.AwaitReport(rest[0], sent, "no-quorum: resolved, was: "+victim)
	messages := c.AwaitReport(rest[0], sent, "member-dead: resolved, was: "+victim)
	if t.Log(messages); strings.Count(messages, "member-dead: "+victim) != 1 || strings.Count(messages, "no-quorum: "+victim) != 1 {
		t.Error("a change was sent twice")
	}
	for _, node := range rest {
		c.AwaitReport(victim, "UNUM events", "node-restarted     the daemon of "+node)
	}
	wantOutage(t, c.Must(rest[1], harness.UnumAs(4321)+"events --json"), victim, healed)
	wantOutage(t, c.AwaitReport(victim, "cat "+dir+"/followed", "health-cleared"), victim, healed)

	c.Must(rest[0], fmt.Sprint("UNUM alert test log && UNUM alert remove log && UNUM kill ", replica.Job))
	t.Log(c.AwaitReport(rest[0], "UNUM events", "a replica was ended by signal"))
	if out := c.Must(rest[0], harness.UnumAs(4321)+"events"); !strings.Contains(out, "a replica failed") || strings.Contains(out, "by signal") {
		t.Errorf("another user sees:\n%s", out)
	}
	c.AwaitService(rest[0], "web", "both restarts count", func(s view.ServiceJSON) bool { return s.Restarts >= 2 && strings.Contains(s.LastRestart.Why, "signal") })
}

// wantOutage checks that the output of unum events --json tells of one cut of a node.
func wantOutage(t *testing.T, lines, node string, healed time.Time) {
	t.Helper()
	seen := map[string]int{}
	for line := range strings.Lines(lines) {
		var e view.EventJSON
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatal(err, line)
		}
		if e.Node == node && (e.Time.Before(healed) || e.Duration > 15) {
			seen[e.Kind]++
		}
	}
	for _, kind := range []string{"node-unresponsive", "node-back", "quorum-lost", "quorum-back", "failover"} {
		if seen[kind] != 1 {
			t.Errorf("%d events %s of %s in:\n%s", seen[kind], kind, node, lines)
		}
	}
}
