package gateways

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Clients of S3 and WebDAV wait on connections without sending anything, and the address's holder loses power.
func TestTakeoverResetsConnections(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Gateways)
	harness.NeedRoot(t)
	t.Parallel()
	testenv.Program(t, "python3")
	c := harness.Up(t, 3)
	c.Lab("add", "--client", "--no-join")
	own := strings.Fields(c.Must("n1", "mkdir /unum/data; hostname -I"))[0]
	at := own[:strings.LastIndex(own, ".")] + ".241"
	holder := addShare(c, "n1", "data /unum/data --s3 --webdav --address "+at).Servers[0].Node

	ended := make(chan string, 1)
	go func() {
		out, _ := c.Sh("n4", fmt.Sprintf(`python3 -c '
import socket, ssl
tls = ssl._create_unverified_context()
conns = [tls.wrap_socket(socket.create_connection(("%s", port), 40)) for port in (7402, 7403)]
open("/run/waiting", "w")
for c in conns:
    try:
        while socket.socket.recv(c, 4096): pass
    except ConnectionResetError:
        print("reset")'`, at))
		ended <- out
	}()
	testenv.Await(t, "the clients to wait", func() bool { _, code := c.Sh("n4", "test -e /run/waiting"); return code == 0 })
	c.Lab("kill", holder)
	if out := <-ended; strings.Count(out, "reset") != 2 {
		t.Errorf("not both connections were reset: %q", out)
	}
}
