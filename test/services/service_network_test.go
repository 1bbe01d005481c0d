package services

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// nodeServer answers each request with the name of its node.
const nodeServer = `python3 -Sc '
import os, socket, threading
def serve(c):
    while c.recv(4096):
        c.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n" + os.environ["UNUM_NODE"].encode())
s = socket.create_server(("", int(os.environ["PORT"])))
while True:
    threading.Thread(target=serve, args=(s.accept()[0],)).start()'`

const curlService = "curl -fsS --noproxy '*' -m 60 "

// reachable is a lab of three whose service "web" has one replica, port 8080 and a floating address.
type reachable struct{ harness.FloatingLab }

func (r reachable) await(node, script string) {
	r.T.Helper()
	var out string
	if !harness.Holds(time.Minute, func() bool {
		var code int
		out, code = r.Sh(node, "cd /; "+script)
		return code == 0
	}) {
		r.T.Fatalf("%s: %s: %s", node, script, out)
	}
}

func (r reachable) refuses(node, flags, why string) {
	r.T.Helper()
	if out, code := r.Sh(node, "cd /; UNUM service create -d other "+flags+" -- sleep 1000"); code == 0 || !strings.Contains(out, why) {
		r.T.Fatalf("%s: exit code %d, want %q in: %s", flags, code, why, out)
	}
}

func TestServiceNetwork(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "curl")
	t.Parallel()
	c := harness.Up(t, 3)
	own := c.LabNodes()[1].Addr
	a := own.As4()
	a[3] = 241
	r := reachable{harness.FloatingLab{Cluster: c, Addr: netip.AddrFrom4(a).String()}}

	// Names reach a job with an image that started before the first service.
	image := t.TempDir() + "/root.tar"
	harness.OnMachine(t, `cp "$(which sleep)" "$1/bin"; tar cf "$2" -C "$1" .`, harness.SmallRoot(t), image)
	early := c.Must("n2", "cd /; PATH=$PATH:/bin UNUM run --detach --on n2 --root "+image+
		` sh -c 'while sleep 0.5; do case $(cat /etc/hosts) in *web.unum*printer* | *printer*web.unum*) exit; esac; done; exit 1'`)
	r.await("n1", "echo x | UNUM secret set first") // until all nodes have declared their rule version
	c.Must("n1", "cd /; UNUM service create web --port 8080:80 --health / --address "+r.Addr+" -- "+nodeServer)
	c.Must("n2", "cd /; UNUM run --on n2 sh -c 'echo 192.0.2.1 printer >>/etc/hosts' && timeout 60 UNUM wait "+early)
	for _, n := range []string{"n1", "n2", "n3"} {
		r.await(n, "grep -q web.unum /etc/hosts && UNUM run --on "+n+" "+curlService+"web.unum:8080 n2.unum:8080")
	}
	c.Must("n1", `cd /; UNUM service create -d private --port 8081:80 -- sh -c "`+curlService+`-o /unum/fetched web.unum:8080; exec sleep 1000"`)
	r.await("n1", "test -s /unum/fetched")

	holder, foreign := r.Holder(""), netip.MustParseAddr(r.Addr).Next().String()
	c.Must("n3", "ip addr add "+foreign+"/32 dev eth0")
	r.refuses("n1", "--port 7400:80", "in use on n1")
	r.refuses("n1", "--port 81 --address "+r.Addr, "web")
	r.refuses("n1", "--port 81 --address "+own.String(), "node n2")
	r.refuses("n1", "--port 81 --address "+foreign, "choose a free address")
	if out, code := c.Sh(holder, "UNUM share add files /unum --webdav --address "+r.Addr); code == 0 || !strings.Contains(out, "uses it") {
		t.Fatalf("a share at the service's address: exit code %d: %s", code, out)
	}
	c.Must("n1", "UNUM service remove private")

	c.Must("n1", "UNUM drain "+holder)
	r.Holder(holder)
	c.Must(holder, curlService+r.Addr+":8080 && UNUM undrain "+holder)
	if testenv.Runs(testenv.Torture) {
		r.losesReplica()
		r.findsPortInUse()
	}

	c.Must("n1", "UNUM service remove web")
	r.await("n2", `! grep '\.unum' /etc/hosts && ! ss -ltn | grep :8080`)
	harness.Until(t, "the address is gone", time.Minute, func() bool { return len(r.Holders()) == 0 })
}

// losesReplica cuts off the replica's node. An unfinished request is reset, and a new one waits for the restart.
func (r reachable) losesReplica() {
	lost := r.Must("n1", curlService+"n1:8080")
	entry := map[bool]string{true: "n2", false: "n1"}[lost == "n1"]
	r.Must(entry, `setsid -f bash -c 'exec 3<>/dev/tcp/127.0.0.1/8080; echo x >&3; LC_ALL=C cat <&3' >/run/held 2>&1`)
	r.await(entry, "grep OK /run/held")
	r.Lab("cut", lost)
	began := time.Now()
	r.await(entry, "grep 'reset by peer' /run/held")
	r.T.Logf("the connection was reset after %v", time.Since(began))
	if now := r.Must(entry, curlService+"web.unum:8080"); now == lost {
		r.T.Errorf("%s still answers", lost)
	}
	r.Lab("heal")
	r.AwaitHealthy(r.T, "after the cut", "n1", "n2", "n3")
}

// findsPortInUse lets another program take the port while a daemon is down.
func (r reachable) findsPortInUse() {
	r.Must("n3", "UNUM down")
	r.await("n3", `! grep '\.unum' /etc/hosts`)
	r.Must("n3", fmt.Sprintf("PORT=8080 setsid %s >/dev/null 2>&1 & echo $! >/run/squatter", nodeServer))
	r.await("n3", "ss -ltn | grep :8080")
	r.Lab("start", "n3")
	r.await("n1", "UNUM service list 2>&1 | grep 'port 8080 is in use on n3'")
	r.await("n3", "UNUM status --json | grep service-port && grep '^"+r.Addr+" web.unum' /etc/hosts")
	r.Must("n3", "kill $(cat /run/squatter)")
	r.await("n1", curlService+"n3:8080")
}
