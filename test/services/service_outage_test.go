package services

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestServiceConnectionsSurviveALostQuorum keeps half-sent requests open through outages. Only a takeover may end them.
func TestServiceConnectionsSurviveALostQuorum(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	f := harness.WatchAddress(harness.Up(t, 3))
	f.Lab("add", "--client", "--no-join")
	f.Must("n1", "cd /unum; UNUM service create web --port 8080:8000 --address "+f.Addr+" -- python3 -m http.server 8000")
	host := f.HostOf("n1", "web", "")
	harness.Until(t, "the address and the replica are on different nodes", harness.HangLimit, func() bool {
		if old := host; f.Holder("") == old {
			f.Must(old, "UNUM drain "+old)
			f.Holder(old)
			host = f.HostOf("n1", "web", old)
			f.Must(old, "UNUM undrain "+old)
		}
		return f.Holder("") != host
	})
	awaitConnections := func(want string) {
		t.Helper()
		harness.Until(t, "the replica has connections: "+want, time.Minute, func() bool {
			out, _ := f.Sh(host, "curl -fsS --noproxy '*' http://127.0.0.1:7401/metrics")
			return strings.Contains(out, "\nunum_proxy_connections "+want+"\n")
		})
	}
	request := func(to string) (finish func() string) {
		awaitConnections("0")
		answer := make(chan string, 1)
		go func() {
			out, _ := f.Sh("n4", `timeout 120 bash -c 'exec 3<>/dev/tcp/`+to+`/8080; echo GET / HTTP/1.0 >&3
				until rm /run/finish 2>/dev/null; do sleep 0.2; done; echo >&3; head -1 <&3' 2>&1`)
			answer <- out
		}()
		awaitConnections("1")
		return func() string { f.Must("n4", "touch /run/finish"); return <-answer }
	}

	finish, holder := request(f.Addr), f.Holder("")
	challenges := func() int {
		log, _ := os.ReadFile("/var/lib/unum-lab/" + f.Name + "/logs/" + host + ".log")
		return strings.Count(string(log), "floating address is challenged")
	}
	before := challenges()
	f.Lab("cut", holder)
	if !harness.HoldsOften(time.Minute, func() bool { return challenges() > before }) { // a takeover has begun
		t.Fatal("nobody has challenged the holder")
	}
	f.Lab("cut", host)
	time.Sleep(10 * time.Second) // the length of the fault is the input
	f.Lab("heal")
	if got := finish(); !strings.Contains(got, "200 OK") {
		t.Fatalf("after a loss of quorum, the client got %q", got)
	}

	finish = request(f.Addr)
	f.Lab("cut", holder)
	awaitConnections("0")
	if got := finish(); !strings.Contains(got, "reset") {
		t.Errorf("after a takeover of the address, the client got %q", got)
	}
	f.Lab("heal")
	f.AwaitHealthy(t, "after the takeover", harness.ThreeNodes...)

	finish, holder = request(f.Addr), f.Holder("")
	f.Lab("stall-disk", holder)
	// Renewals write nothing, so the holder keeps the address until it misses a change of the cluster state.
	reachable{f}.await(otherNode(holder), "echo x | UNUM secret set change")
	awaitConnections("0")
	f.Lab("heal")
	if got := finish(); !strings.Contains(got, "reset") {
		t.Errorf("after a stall of the holder's disk, the client got %q", got)
	}
	f.AwaitHealthy(t, "after the stall", harness.ThreeNodes...)

	host = f.HostOf("n1", "web", "")
	finish = request(otherNode(host))
	f.Lab("cut", host)
	if got := finish(); !strings.Contains(got, "reset") {
		t.Errorf("after a takeover of the replica, the client got %q", got)
	}
}

// A node with a stalled disk keeps its session, so nobody replaces its replicas. They must therefore keep running, also
// those that the daemon has adopted from an earlier one.
func TestAdoptedReplicaRunsWhileItsDiskIsStalled(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n1", "cd /; UNUM service create clock -- sh -c 'while sleep 0.1; do echo >> /run/ticks; done'")
	host := c.HostOf("n1", "clock", "")
	c.Lab("restart", "--planned", host)
	c.AwaitHealthy(t, "after the restart", harness.ThreeNodes...)
	c.Lab("stall-disk", host)
	defer c.Lab("heal")
	c.Must(host, ": > /run/ticks")
	harness.Until(t, "the replica outlasts the 30 s by which the restart has extended its lease", harness.HangLimit, func() bool {
		_, code := c.Sh(host, "test $(wc -l < /run/ticks) -ge 350")
		return code == 0
	})
}
