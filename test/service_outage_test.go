package test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestServiceConnectionsSurviveALostQuorum keeps half-sent requests open through outages. Only a takeover may end them.
func TestServiceConnectionsSurviveALostQuorum(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	t.Parallel()
	f := watchAddress(up(t, 3))
	f.lab("add", "--client", "--no-join")
	f.must("n1", "cd /unum; UNUM service create web --port 8080:8000 --address "+f.addr+" -- python3 -m http.server 8000")
	host := f.hostOf("n1", "web", "")
	until(t, "the address and the replica are on different nodes", hangLimit, func() bool {
		if old := host; f.holder("") == old {
			f.must(old, "UNUM drain "+old)
			f.holder(old)
			host = f.hostOf("n1", "web", old)
			f.must(old, "UNUM undrain "+old)
		}
		return f.holder("") != host
	})
	awaitConnections := func(want string) {
		t.Helper()
		until(t, "the replica has connections: "+want, time.Minute, func() bool {
			out, _ := f.sh(host, "curl -fsS --noproxy '*' http://127.0.0.1:7401/metrics")
			return strings.Contains(out, "\nunum_proxy_connections "+want+"\n")
		})
	}
	request := func(to string) (finish func() string) {
		awaitConnections("0")
		answer := make(chan string, 1)
		go func() {
			out, _ := f.sh("n4", `timeout 120 bash -c 'exec 3<>/dev/tcp/`+to+`/8080; echo GET / HTTP/1.0 >&3
				until rm /run/finish 2>/dev/null; do sleep 0.2; done; echo >&3; head -1 <&3' 2>&1`)
			answer <- out
		}()
		awaitConnections("1")
		return func() string { f.must("n4", "touch /run/finish"); return <-answer }
	}

	finish, holder := request(f.addr), f.holder("")
	challenges := func() int {
		log, _ := os.ReadFile("/var/lib/unum-lab/" + f.name + "/logs/" + host + ".log")
		return strings.Count(string(log), "floating address is challenged")
	}
	before := challenges()
	f.lab("cut", holder)
	if !holdsOften(time.Minute, func() bool { return challenges() > before }) { // a takeover has begun
		t.Fatal("nobody has challenged the holder")
	}
	f.lab("cut", host)
	time.Sleep(10 * time.Second) // the length of the fault is the input
	f.lab("heal")
	if got := finish(); !strings.Contains(got, "200 OK") {
		t.Fatalf("after a loss of quorum, the client got %q", got)
	}

	finish = request(f.addr)
	f.lab("cut", holder)
	awaitConnections("0")
	if got := finish(); !strings.Contains(got, "reset") {
		t.Errorf("after a takeover of the address, the client got %q", got)
	}
	f.lab("heal")
	f.healthyOn(t, "after the takeover", three...)

	finish, holder = request(f.addr), f.holder("")
	f.lab("stall-disk", holder)
	// Renewals write nothing, so the holder keeps the address until it misses a change of the cluster state.
	reachable{f}.await(otherNode(holder), "echo x | UNUM secret set change")
	awaitConnections("0")
	f.lab("heal")
	if got := finish(); !strings.Contains(got, "reset") {
		t.Errorf("after a stall of the holder's disk, the client got %q", got)
	}
	f.healthyOn(t, "after the stall", three...)

	host = f.hostOf("n1", "web", "")
	finish = request(otherNode(host))
	f.lab("cut", host)
	if got := finish(); !strings.Contains(got, "reset") {
		t.Errorf("after a takeover of the replica, the client got %q", got)
	}
}
