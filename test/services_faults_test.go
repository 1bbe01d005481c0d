package test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
)

// TestSingleReplicaNeverRunsTwice ends a replica in every way that a user can.
func TestSingleReplicaNeverRunsTwice(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	const create = "unum service create single -- sh single.sh"
	c.q("n1", create)
	runs := 1
	end := func(script string) {
		t.Helper()
		was := c.awaitSpread("n1", "single", 1, "").Replicas[0]
		n := otherNode(was.Node)
		if strings.HasPrefix(script, "until") {
			c.lab("cut", was.Node)
		}
		c.q(n, fmt.Sprintf("job=%d node=%s; %s", was.Job, was.Node, script))
		c.awaitService(n, "single", "replaced", func(s view.ServiceJSON) bool { return s.State == "running" && s.Replicas[0].Job != was.Job })
		c.lab("heal")
		runs++
		c.wantSingleRuns(n, runs)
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
	c.q("n1", "unum service create web --replicas 3 --port 8080:80 -e V=one"+webReplica)
	web := c.awaitSpread("n1", "web", 3, "")
	c.qFails("n1", fmt.Sprint("unum why ", web.Replicas[2].Job), 0, "more replicas of the service")
	c.underLoad("n2", "one", func() {
		c.qFails("n2", "unum drain n1", 0, "waits for service web")
		c.awaitSpread("n2", "web", 2, "n1")
		c.q("n2", "unum undrain n1")
		c.awaitSpread("n2", "web", 3, "")
		c.q("n2", "unum service scale web 4; unum service scale web 3")
		c.sh("n1", "UNUM down --drain") // the node's end may take the command along
		c.awaitSpread("n2", "web", 2, "n1")
		c.lab("kill", "n1")
		c.lab("start", "n1")
		self, _ := os.Executable()
		c.must("n1", "mkdir -p /run/bin; touch /run/bin/worker; mount --bind "+self+" /run/bin/worker")
		c.awaitSpread("n2", "web", 3, "")
		c.sh("n3", "UNUM leave")
		if s := c.awaitSpread("n2", "web", 2, "n3"); s.Failure != nil {
			t.Errorf("a replica failed: %+v", s.Failure)
		}
	})
	c.qWant("n2", "unum ps --all | grep worker | awk '{print $1}' | xargs -n1 unum why | grep -c 'is in incarnation' || true", "0") // none was lost
}

func TestServiceFailures(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := serviceLab(t)
	c.step("crash loop", func(c *cluster) {
		c.qFails("n1", "unum service create loop -- sh -c 'echo broken >&2; exit 7'", 1, "exited with code 7", "| broken", "keeps trying")
		c.awaitService("n2", "loop", "pausing", func(s view.ServiceJSON) bool {
			return strings.HasSuffix(s.Waiting, " 4s") && s.Failure.Output == "broken\n"
		})
		c.qUntil("n3", "unum status | grep -c 'service loop has 0 of 1'", "1")
		c.q("n1", `unum service update loop --grace 1s -- sh -c 'trap "" TERM; sleep 600'; unum service remove loop`)
	})
	c.step("health", func(c *cluster) {
		c.q("n1", "unum service create web --replicas 2 --port 8080:8000 --host-network --health-timeout 8s -e V=one"+webReplica)
		c.underLoad("n1", "one", func() {
			c.qFails("n2", "unum service update web --health-timeout 2s -e V=never", 1, "unhealthy for 2s", "rolled back")
			c.qFails("n2", "unum service update web --health-timeout 2s --label place=moon", 1, "these labels", "rolled back")
		})
		sick := c.awaitSpread("n1", "web", 2, "").Replicas[0]
		c.q(sick.Node, fmt.Sprint("touch /run/sick-", sick.Job))
		c.awaitService("n1", "web", "repaired", func(s view.ServiceJSON) bool { return s.State == "running" && s.Failure.Job == sick.Job })
	})
	c.step("one port", func(c *cluster) {
		c.qWant("n1", "for i in 1 2 3 4 5 6; do unum service create p$i --replicas 0 --port 8090 -- true & done 2>/dev/null | wc -l", "1")
	})
	c.step("users", func(c *cluster) {
		const show = ` -- sh -c 'echo $(id -u) $LEAK; exec sleep 600' >/dev/null; unum service logs `
		c.qWant("n1", "LEAK=yes unum service create other --user nobody"+show+"other | cut -d' ' -f3-", "65534")
		c.q("n1", "unum user add ana --uid 4001; unum usage limit 4001 jobs=2; "+asUser(4001)+"unum service create anas --replicas 2 -- sleep 600")
		c.qFails("n1", asUser(4001)+"unum service scale anas 3", 125, "limit of jobs=2")
		c.qFails("n1", asUser(4001)+"unum run true", 125, "limit of jobs=2")
		c.qWant("n2", "unum service update anas"+show+"anas | cut -d' ' -f3-", "4001\n4001") // by root, and without room for a third
		c.q("n1", "unum user set ana --disabled")
		c.awaitService("n1", "anas", "stopped", func(s view.ServiceJSON) bool { return s.State == "stopped" })
		c.q("n1", "unum user set ana --disabled=false")
		c.awaitSpread("n1", "anas", 2, "")
	})
}
