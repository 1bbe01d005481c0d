package services

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// TestSingleReplicaNeverRunsTwice ends a replica in every way that a user can.
func TestSingleReplicaNeverRunsTwice(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	const create = "unum service create single -- sh single.sh"
	c.Q("n1", create)
	runs := 1
	end := func(script string) {
		t.Helper()
		was := awaitSpread(c, "n1", "single", 1, "").Replicas[0]
		n := otherNode(was.Node)
		if strings.HasPrefix(script, "until") {
			c.Lab("cut", was.Node)
		}
		c.Q(n, fmt.Sprintf("job=%d node=%s; %s", was.Job, was.Node, script))
		c.AwaitService(n, "single", "replaced", func(s view.ServiceJSON) bool { return s.State == "running" && s.Replicas[0].Job != was.Job })
		c.Lab("heal")
		runs++
		wantSingleRuns(c, n, runs)
	}
	end("unum service update -d single -e V=2; unum service update -d single; unum service update single")
	end("unum service rollback single")
	end("unum drain $node; unum undrain $node")
	end("unum kill -KILL $job")
	end("unum service scale -d single 0; while unum service list single | grep -q healthy; do :; done; unum service scale single 1")
	end("unum service remove -d single; until " + create + "; do sleep 0.1; done")
	// The node is cut off, and the job is killed and forgotten as soon as it waits for its restart.
	end("until unum kill $job; do :; done; until unum ps --forget $job; do :; done")
	end("until unum service update -d single; do :; done")
}

func TestServiceMaintenance(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	c.Q("n1", "unum service create web --replicas 3 --port 8080:80 -e V=one"+webReplica)
	web := awaitSpread(c, "n1", "web", 3, "")
	c.QFails("n1", fmt.Sprint("unum why ", web.Replicas[2].Job), 0, "more replicas of the service")
	underLoad(c, "n2", "one", func() {
		c.QFails("n2", "unum drain n1", 0, "waits for service web")
		awaitSpread(c, "n2", "web", 2, "n1")
		c.Q("n2", "unum undrain n1")
		awaitSpread(c, "n2", "web", 3, "")
		c.Q("n2", "unum service scale web 4; unum service scale web 3")
		c.Sh("n1", "UNUM down --drain") // the node's end may take the command along
		awaitSpread(c, "n2", "web", 2, "n1")
		c.Lab("kill", "n1")
		c.Lab("start", "n1")
		self, _ := os.Executable()
		c.Must("n1", "mkdir -p /run/bin; touch /run/bin/worker; mount --bind "+self+" /run/bin/worker")
		awaitSpread(c, "n2", "web", 3, "")
		c.Sh("n3", "UNUM leave")
		if s := awaitSpread(c, "n2", "web", 2, "n3"); s.Failure != nil {
			t.Errorf("a replica failed: %+v", s.Failure)
		}
	})
	c.QWant("n2", "unum ps --all | grep worker | awk '{print $1}' | xargs -n1 unum why | grep -c 'is in incarnation' || true", "0") // none was lost
}

func TestServiceFailures(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	c.Step("crash loop", func(c *harness.Cluster) {
		c.QFails("n1", "unum service create loop -- sh -c 'echo broken >&2; exit 7'", 1, "exited with code 7", "| broken", "keeps trying")
		c.AwaitService("n2", "loop", "pausing", func(s view.ServiceJSON) bool {
			return strings.HasSuffix(s.Waiting, " 4s") && s.Failure.Output == "broken\n"
		})
		c.QUntil("n3", "unum status | grep -c 'service loop has 0 of 1'", "1")
		c.Q("n1", `unum service update loop --grace 1s -- sh -c 'trap "" TERM; sleep 600'; unum service remove loop`)
	})
	c.Step("health", func(c *harness.Cluster) {
		c.Q("n1", "unum service create web --replicas 2 --port 8080:8000 --host-network --health-timeout 8s -e V=one"+webReplica)
		underLoad(c, "n1", "one", func() {
			c.QFails("n2", "unum service update web --health-timeout 2s -e V=never", 1, "unhealthy for 2s", "rolled back")
			c.QFails("n2", "unum service update web --health-timeout 2s --label place=moon", 1, "these labels", "rolled back")
		})
		sick := awaitSpread(c, "n1", "web", 2, "").Replicas[0]
		c.Q(sick.Node, fmt.Sprint("touch /run/sick-", sick.Job))
		c.AwaitService("n1", "web", "repaired", func(s view.ServiceJSON) bool { return s.State == "running" && s.Failure.Job == sick.Job })
	})
	c.Step("one port", func(c *harness.Cluster) {
		c.QWant("n1", "for i in 1 2 3 4 5 6; do unum service create p$i --replicas 0 --port 8090 -- true & done 2>/dev/null | wc -l", "1")
	})
	c.Step("users", func(c *harness.Cluster) {
		const show = ` -- sh -c 'echo $(id -u) $LEAK; exec sleep 600' >/dev/null; unum service logs `
		c.QWant("n1", "LEAK=yes unum service create other --user nobody"+show+"other | cut -d' ' -f3-", "65534")
		c.Q("n1", "unum user add ana --uid 4001; unum usage limit 4001 jobs=2; "+harness.AsUser(4001)+"unum service create anas --replicas 2 -- sleep 600")
		c.QFails("n1", harness.AsUser(4001)+"unum service scale anas 3", 125, "limit of jobs=2")
		c.QFails("n1", harness.AsUser(4001)+"unum run true", 125, "limit of jobs=2")
		c.QWant("n2", "unum service update anas"+show+"anas | cut -d' ' -f3-", "4001\n4001") // by root, and without room for a third
		c.Q("n1", "unum user set ana --disabled")
		c.AwaitService("n1", "anas", "stopped", func(s view.ServiceJSON) bool { return s.State == "stopped" })
		c.Q("n1", "unum user set ana --disabled=false")
		awaitSpread(c, "n1", "anas", 2, "")
	})
}
