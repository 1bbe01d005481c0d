package jobnet

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestAccepting(t *testing.T) {
	// As root, the package's tests run in a new network namespace.
	if lo, err := netlink.LinkByName("lo"); err == nil {
		netlink.LinkSetUp(lo)
	}
	var host *Network
	for _, addr := range []string{"127.0.0.1:0", ":0"} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		port := l.Addr().(*net.TCPAddr).AddrPort().Port()
		for range 2 {
			if !host.Accepting(port) {
				t.Fatalf("%s: an idle listener is not found, or the question connects to it", addr)
			}
		}
		c, err := host.Dial(t.Context(), port)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		testenv.Await(t, "a connection to wait", func() bool { return !host.Accepting(port) })
		accepted, err := l.Accept()
		if err != nil || !host.Accepting(port) {
			t.Fatalf("%s: not accepting with an empty queue: %v", addr, err)
		}
		defer accepted.Close()
		l.Close()
		testenv.Await(t, "the port to close although its connection stays", func() bool { return !host.Accepting(port) })
	}
}
