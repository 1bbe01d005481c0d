package test

import (
	"encoding/json"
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
)

func init() { workers["service-web"], workers["service-load"] = serveVersion, requestUntilEOF }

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
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: hangLimit}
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

// serviceLab is queueLab with this test binary as /run/bin/worker, and singleScript as single.sh.
func serviceLab(t *testing.T) *cluster {
	c := queueLab(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range c.labNodes() {
		c.must(n.Name, "touch /run/bin/worker /run/sick-never && mount --bind "+self+" /run/bin/worker")
	}
	c.q("n1", "echo '"+singleScript+"' >single.sh")
	c.qUntil("n1", "unum submit true >/dev/null && echo ready", "ready") // all nodes have declared their rule version
	return c
}

// awaitService waits until a service, as a node shows it, meets a condition.
func (c *cluster) awaitService(node, name, what string, ok func(view.ServiceJSON) bool) view.ServiceJSON {
	c.t.Helper()
	var out string
	var list []view.ServiceJSON
	if !holds(hangLimit, func() bool {
		out, _ = c.sh(node, "UNUM service list --json "+name)
		list = nil
		return json.Unmarshal([]byte(out), &list) == nil && ok(list[0])
	}) {
		c.t.Fatalf("service %s is not %s: %s", name, what, out)
	}
	return list[0]
}

// awaitSpread waits until a service runs on that many nodes, but not on one.
func (c *cluster) awaitSpread(node, name string, nodes int, not string) view.ServiceJSON {
	c.t.Helper()
	return c.awaitService(node, name, fmt.Sprintf("running on %d nodes other than %q", nodes, not), func(s view.ServiceJSON) bool {
		on := map[string]bool{}
		for _, r := range s.Replicas {
			on[r.Node] = true
		}
		return s.State == "running" && len(on) == nodes && !on[not]
	})
}

// underLoad requests port 8080 of a node while f runs, and checks which answers and errors occur.
func (c *cluster) underLoad(node, want string, f func()) {
	c.t.Helper()
	cmd := c.worker(node, "service-load", "http://127.0.0.1:8080/")
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	first := make([]byte, 1)
	out.Read(first)
	f()
	in.Close()
	rest, _ := io.ReadAll(out)
	if got := strings.Join(strings.Fields(string(first)+string(rest)), " "); got != want {
		c.t.Errorf("the answers were %q, want %q", got, want)
	}
}

// wantSingleRuns checks that singleScript has run at least that often, and that no run wrote after the next had begun.
func (c *cluster) wantSingleRuns(node string, least int) {
	c.t.Helper()
	c.qUntil(node, fmt.Sprintf("[ $(sort -u runs | wc -l) -ge %d ] && echo yes", least), "yes")
	c.qWant(node, "uniq runs | sort | uniq -d", "")
}

func otherNode(than string) string {
	return map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[than]
}

func (c *cluster) step(name string, run func(*cluster)) {
	if !c.t.Run(name, func(t *testing.T) { run(&cluster{t: t, bin: c.bin, name: c.name}) }) {
		c.t.FailNow() // the next step builds on this one
	}
}

func TestServices(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	c.step("apply", (*cluster).servicesApply) // leaves web on port 8080, and single
	c.step("refusals", (*cluster).servicesRefuse)
	c.step("bad files", (*cluster).servicesRefuseFiles)
	c.step("update", (*cluster).servicesUpdate)
	c.step("node loss", (*cluster).servicesLoseNode)
}

func (c *cluster) servicesApply() {
	c.q("n1", `cat >app.toml <<EOF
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
	c.qFails("n1", "unum apply app.toml", 125, "app.toml:7: service.single", "word")
	c.q("n1", "echo hush | unum secret set word")
	c.qWant("n1", "unum apply --dry-run app.toml | grep ^service; unum service list --json", "service web: create\nservice single: create\n[]")
	c.q("n1", "unum apply --detach app.toml")
	c.qFails("n2", "cd /; umask 077; V=other TZ=Asia/Tokyo LANG=de PATH=$PATH:/x unum apply /unum/q/app.toml", 0, "service web: no change", "service single: no change",
		"schedule yearly: no change", "2 of 2 replicas healthy")
	c.qWant("n1", "sed 's/@yearly/@daily/; s/true/false/; s/10M/20M/' app.toml | unum apply --dry-run - | grep -A9 ^schedule", `schedule yearly: update
  command: ["true"] -> ["false"]
  mem: change
  when: "@yearly" -> "@daily"`)
	web := c.awaitSpread("n3", "web", 2, "")
	c.qWant("n3", "unum service logs web | grep -c ' | serving one'", "2")
	c.qFails("n1", fmt.Sprint("unum migrate --to cheapest ", web.Replicas[0].Job), 1, "replica of service web")
}

func (c *cluster) servicesRefuse() {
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
		c.qFails("n2", asUser(4001)+"unum service "+command, 125, want)
	}
	c.qWant("n2", "(unum service list --json; "+asUser(4001)+"unum service list --json) | grep -c service-web", "1")
	c.q("n2", asUser(4001)+"unum service create taken --replicas 0 -- true")
	c.qFails("n2", `echo 'service.taken.command = ["sleep", "99"]' | unum apply -`, 125, "another user")
}

func (c *cluster) servicesRefuseFiles() {
	for b, want := range map[string]string{
		`command = ["nodee"]`:                "nodee",
		`command = ["sleep 99"]`:             "sleep 99",
		`command = ["true"], dir = "nope"`:   "nope",
		`command = ["true"], mem = "512"`:    "512MiB",
		`command = ["true"], mem = "90000G"`: "the largest node",
	} {
		apply := `printf '%s\n' 'service.a.command = ["sleep", "99"]' 'service.b = {` + b + `}' | unum apply -`
		// The check lets a service pass while a node is slow to answer.
		c.qUntil("n1", apply+" --dry-run >/dev/null 2>refusal || { echo $?; grep -c 'service.b: .*"+want+"' refusal; }", "125\n1")
	}
}

func (c *cluster) servicesUpdate() {
	c.underLoad("n3", "one two", func() {
		c.q("n2", "unum service update --detach single; unum service update web -e V=two")
		c.qFails("n1", "unum service update web -e V=crash", 1, "exited with code 3", "| cannot read the settings", "rolled back to version 2")
	})
	c.awaitService("n1", "web", "able to return to version 1", func(s view.ServiceJSON) bool { return s.PreviousVersion == 1 })
}

func (c *cluster) servicesLoseNode() {
	lost := c.awaitSpread("n1", "single", 1, "").Replicas[0].Node
	c.wantSingleRuns(otherNode(lost), 2) // reading makes the lines durable
	c.lab("kill", lost)
	began, n := time.Now(), otherNode(lost)
	c.awaitSpread(n, "single", 1, lost)
	c.t.Logf("the single replica ran again after %v", time.Since(began))
	c.awaitSpread(n, "web", 2, lost)
	c.underLoad(n, "two", func() { c.wantSingleRuns(n, 3) })
	c.qWant(n, "unum service remove web >/dev/null; unum ps | grep -c /run/bin/worker || true", "0")
}
