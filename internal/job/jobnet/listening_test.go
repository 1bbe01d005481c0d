package jobnet

import (
	"net"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestListening(t *testing.T) {
	// As root, the package's tests run in a new network namespace.
	if lo, err := netlink.LinkByName("lo"); err == nil {
		netlink.LinkSetUp(lo)
	}
	var host *Network
	state := func(port uint16) [2]bool {
		ports, err := host.Listening()
		must(t, err)
		space, listens := ports[port]
		return [2]bool{listens, space}
	}
	idle, full := [2]bool{true, true}, [2]bool{true, false}
	for _, addr := range []string{"127.0.0.1:0", ":0"} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		port := l.Addr().(*net.TCPAddr).AddrPort().Port()
		raw, _ := l.(*net.TCPListener).SyscallConn()
		raw.Control(func(fd uintptr) { must(t, syscall.Listen(int(fd), 0)) })
		for range 2 {
			if state(port) != idle {
				t.Fatalf("%s: an idle listener is not found, or the question connects to it", addr)
			}
		}
		c, err := host.Dial(t.Context(), port)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		testenv.Await(t, "a connection to wait", func() bool { return state(port) == full })
		accepted, err := l.Accept()
		if err != nil || state(port) != idle {
			t.Fatalf("%s: not accepting with an empty queue: %v", addr, err)
		}
		defer accepted.Close()
		l.Close()
		testenv.Await(t, "the port to close although its connection stays", func() bool { return !state(port)[0] })
	}
}
