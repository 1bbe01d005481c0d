package services

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

func init() {
	harness.Workers["service-web"], harness.Workers["service-load"] = serveVersion, requestUntilEOF
}

// serveVersion answers with $V, and dies at once on SIGTERM. It is unhealthy if a file names its job or its version.
func serveVersion([]string) int {
	if os.Getenv("V") == "crash" {
		fmt.Println("cannot read the settings")
		return 3
	}
	fmt.Println("serving", os.Getenv("V"))
	fmt.Println(http.ListenAndServe(":"+os.Getenv("PORT"), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		for _, key := range []string{"UNUM_JOB", "V"} {
			if _, err := os.Stat("/run/sick-" + os.Getenv(key)); err == nil {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}
		time.Sleep(50 * time.Millisecond) // so that requests are under way whenever a replica stops
		fmt.Fprint(w, os.Getenv("V"))
	})))
	return 1
}

// requestUntilEOF requests a URL until its input ends, and prints each new answer or error.
func requestUntilEOF(args []string) int {
	var stop atomic.Bool
	var seen sync.Map
	var wg sync.WaitGroup
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: harness.HangLimit}
	for range 3 {
		wg.Go(func() {
			for last := false; !last; {
				last = stop.Load()
				var body []byte
				resp, err := client.Get(args[0])
				if err == nil {
					body, err = io.ReadAll(resp.Body)
					resp.Body.Close()
				}
				if err != nil {
					body, last = []byte(err.Error()), true
				}
				if _, old := seen.LoadOrStore(string(body), true); !old {
					fmt.Printf("%s\n", body)
				}
			}
		})
	}
	io.Copy(io.Discard, os.Stdin)
	stop.Store(true)
	wg.Wait()
	return 0
}

const (
	// webReplica ends the command line of a service that runs serveVersion.
	webReplica = " --health / -e UNUM_TEST_WORKER=service-web -- /run/bin/worker"
	// singleScript logs which run it is, also for a while after SIGTERM.
	singleScript = `me=$UNUM_JOB-$UNUM_NODE; say() { echo $me >>runs; sleep 0.2; }
trap "say; say; say; exit" TERM; while :; do say; done`
)

// serviceLab is harness.UpForQueue with this test binary as /run/bin/worker, and singleScript as single.sh.
func serviceLab(t *testing.T) *harness.Cluster {
	c := harness.UpForQueue(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range c.LabNodes() {
		c.Must(n.Name, "touch /run/bin/worker /run/sick-never && mount --bind "+self+" /run/bin/worker")
	}
	c.Q("n1", "echo '"+singleScript+"' >single.sh")
	c.QUntil("n1", "unum submit true >/dev/null && echo ready", "ready") // all nodes have declared their rule version
	return c
}

// awaitSpread waits until a service runs on that many nodes, but not on one.
func awaitSpread(c *harness.Cluster, node, name string, nodes int, not string) view.ServiceJSON {
	c.T.Helper()
	return c.AwaitService(node, name, fmt.Sprintf("running on %d nodes other than %q", nodes, not), func(s view.ServiceJSON) bool {
		on := map[string]bool{}
		for _, r := range s.Replicas {
			on[r.Node] = true
		}
		return s.State == "running" && len(on) == nodes && !on[not]
	})
}

// underLoad requests port 8080 of a node while f runs, and checks which answers and errors occur.
func underLoad(c *harness.Cluster, node, want string, f func()) {
	c.T.Helper()
	cmd := c.Worker(node, "service-load", "http://127.0.0.1:8080/")
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	first := make([]byte, 1)
	out.Read(first)
	f()
	in.Close()
	rest, _ := io.ReadAll(out)
	if got := strings.Join(strings.Fields(string(first)+string(rest)), " "); got != want {
		c.T.Errorf("the answers were %q, want %q", got, want)
	}
}

// wantSingleRuns checks that singleScript has run at least that often, and that no run wrote after the next had begun.
func wantSingleRuns(c *harness.Cluster, node string, least int) {
	c.T.Helper()
	c.QUntil(node, fmt.Sprintf("[ $(sort -u runs | wc -l) -ge %d ] && echo yes", least), "yes")
	c.QWant(node, "uniq runs | sort | uniq -d", "")
}

func otherNode(than string) string {
	return map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[than]
}

func TestServices(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	c.Step("apply", servicesApply) // leaves web on port 8080, and single
	c.Step("refusals", servicesRefuse)
	c.Step("bad files", servicesRefuseFiles)
	c.Step("update", servicesUpdate)
	c.Step("node loss", servicesLoseNode)
}

func servicesApply(c *harness.Cluster) {
	c.Q("n1", `cat >app.toml <<EOF
[service.web]
command = ["/run/bin/worker"]
replicas = 2
ports = ["8080:80"]
health = "/"
env = { UNUM_TEST_WORKER = "service-web", V = "one" }
[service.single]
command = ["sh", "-c", "grep -q hush /run/secrets/word && exec sh single.sh"]
secrets = ["word"]
user = "nobody"
[schedule.yearly]
when = "@yearly"
command = ["true"]
env = { A = "b" }
cpus = 0.5
mem = "10M"
time = "1h"
output = "out"
secrets = ["word"]
EOF`)
	c.QFails("n1", "unum apply app.toml", 125, "app.toml:7: service.single", "word")
	c.Q("n1", "echo hush | unum secret set word")
	c.QWant("n1", "unum apply --dry-run app.toml | grep ^service; unum service list --json", "service web: create\nservice single: create\n[]")
	c.Q("n1", "unum apply --detach app.toml")
	c.QFails("n2", "cd /; umask 077; V=other TZ=Asia/Tokyo LANG=de PATH=$PATH:/x unum apply /unum/q/app.toml", 0, "service web: no change", "service single: no change",
		"schedule yearly: no change", "2 of 2 replicas healthy")
	c.QWant("n1", "sed 's/@yearly/@daily/; s/true/false/; s/10M/20M/' app.toml | unum apply --dry-run - | grep -A9 ^schedule", `schedule yearly: update
  command: ["true"] -> ["false"]
  mem: change
  when: "@yearly" -> "@daily"`)
	web := awaitSpread(c, "n3", "web", 2, "")
	c.QWant("n3", "unum service logs web | grep -c ' | serving one'", "2")
	c.QFails("n1", fmt.Sprint("unum migrate --to cheapest ", web.Replicas[0].Job), 1, "replica of service web")
}

func servicesRefuse(c *harness.Cluster) {
	for command, want := range map[string]string{
		"create x --port 80 -- sleep 99":                       "only an administrator",
		"create x --port 8081 --address 192.0.2.1 -- sleep 99": "only an administrator",
		"create x --port 8081:22 --host-network -- sleep 99":   "only an administrator",
		"create x --port 8081:8080 --host-network -- sleep 99": "web",
		"create x --user root -- sleep 99":                     "only an administrator",
		"create x --port 8080 -- sleep 99":                     "web",
		"create x -- ./no-such-program":                        "no-such-program",
		"create x --mem 512 -- sleep 99":                       "512MiB",
		"update web --replicas 3":                              "unum service scale",
		"create x sleep 99":                                    "-- before its command",
		"create n2 -- sleep 99":                                "reserved for a node",
		"update web -e V=two":                                  "another user",
		"remove web":                                           "another user",
		"logs web":                                             "another user",
	} {
		c.QFails("n2", harness.AsUser(4001)+"unum service "+command, 125, want)
	}
	c.QWant("n2", "(unum service list --json; "+harness.AsUser(4001)+"unum service list --json) | grep -c service-web", "1")
	c.Q("n2", harness.AsUser(4001)+"unum service create taken --replicas 0 -- true")
	c.QFails("n2", `echo 'service.taken.command = ["sleep", "99"]' | unum apply -`, 125, "another user")
}

func servicesRefuseFiles(c *harness.Cluster) {
	for b, want := range map[string]string{
		`command = ["nodee"]`:                "nodee",
		`command = ["sleep 99"]`:             "sleep 99",
		`command = ["true"], dir = "nope"`:   "nope",
		`command = ["true"], mem = "512"`:    "512MiB",
		`command = ["true"], mem = "90000G"`: "the largest node",
	} {
		apply := `printf '%s\n' 'service.a.command = ["sleep", "99"]' 'service.b = {` + b + `}' | unum apply -`
		// The check lets a service pass while a node is slow to answer.
		c.QUntil("n1", apply+" --dry-run >/dev/null 2>refusal || { echo $?; grep -c 'service.b: .*"+want+"' refusal; }", "125\n1")
	}
}

func servicesUpdate(c *harness.Cluster) {
	underLoad(c, "n3", "one two", func() {
		c.Q("n2", "unum service update --detach single; unum service update web -e V=two")
		c.QFails("n1", "unum service update web -e V=crash", 1, "exited with code 3", "| cannot read the settings", "rolled back to version 2")
	})
	c.AwaitService("n1", "web", "able to return to version 1", func(s view.ServiceJSON) bool { return s.PreviousVersion == 1 })
}

func servicesLoseNode(c *harness.Cluster) {
	lost := awaitSpread(c, "n1", "single", 1, "").Replicas[0].Node
	wantSingleRuns(c, otherNode(lost), 2) // reading makes the lines durable
	c.Lab("kill", lost)
	began, n := time.Now(), otherNode(lost)
	awaitSpread(c, n, "single", 1, lost)
	c.T.Logf("the single replica ran again after %v", time.Since(began))
	awaitSpread(c, n, "web", 2, lost)
	underLoad(c, n, "two", func() { wantSingleRuns(c, n, 3) })
	c.QWant(n, "unum service remove web >/dev/null; unum ps | grep -c /run/bin/worker || true", "0")
}
