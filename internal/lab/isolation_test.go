package lab

import (
	"fmt"
	"net"
	"os"
	"testing"
	"time"
)

// holdTCP connects to addr and keeps the connection open. With a port alone it
// accepts one connection there instead.
func holdTCP(addr string) {
	var c net.Conn
	var err error
	if addr[0] == ':' {
		var l net.Listener
		if l, err = net.Listen("tcp", addr); err == nil {
			c, err = l.Accept()
		}
	} else {
		for c, err = net.Dial("tcp", addr); err != nil; c, err = net.Dial("tcp", addr) {
			time.Sleep(10 * time.Millisecond)
		}
	}
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	fmt.Println(err)
	os.Exit(1)
}

// A node that loses its power closes no connection.
func TestPowerLossIsSilent(t *testing.T) {
	t.Parallel()
	l := upLab(t, "q", 3)
	exe, _ := os.Executable()
	const established = "ss -Htn state established 'sport = :8 or dport = :8' | wc -l"
	for _, peer := range []string{"n2", "n3"} {
		want(t, l, peer, exe+" __hold :8 >/dev/null 2>&1 &", "")
		want(t, l, "n1", exe+" __hold "+peer+":8 >/dev/null 2>&1 &", "")
	}
	want(t, l, "n1", "for i in $(seq 600); do [ $("+established+") = 2 ] && exit; sleep 0.1; done; exit 1", "")

	// The control: a killed process does close its connection, and the check sees it.
	want(t, l, "n3", "pkill -KILL -f '__hol[d]'", "")
	want(t, l, "n1", "for i in $(seq 600); do [ $("+established+") = 1 ] && exit; sleep 0.1; done; exit 1", "")

	// Kill returns after the kernel has closed the sockets, and a veth delivers at once.
	must(t, l.Kill(t.Context(), "n2"))
	want(t, l, "n1", established, "1")
}

// A cut stops a node's frames whatever hardware address they carry.
func TestCutStopsForeignAddresses(t *testing.T) {
	t.Parallel()
	l := upLab(t, "f", 3)
	want(t, l, "n1", "ip link set dev eth0 address 02:00:00:00:00:99", "")
	check := func(what string, arrives bool) {
		t.Helper()
		if got := heard(t, l, "n2", "n3", "n1 n1 20")["n1"]; (got > 0) != arrives {
			t.Errorf("%s: %d of 20 datagrams arrived", what, got)
		}
	}
	check("before the cut", true)
	must(t, l.Cut(t.Context(), []string{"n1"}, []string{"n2"}))
	check("cut", false)
	must(t, l.Delay(t.Context(), "n1", time.Millisecond))
	check("cut, behind a relay", false)
	must(t, l.Heal(t.Context()))
	check("healed", true)
}
