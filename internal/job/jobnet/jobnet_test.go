package jobnet

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

var (
	private = jobstate.Network{Mode: jobstate.PrivateNetwork}
	onLAN   = jobstate.Network{Mode: jobstate.LANNetwork, Address: "192.0.2.9"}
)

func TestPrivate(t *testing.T) {
	r := newRig(t)
	before, _ := ifaddr.List()
	a, n := r.job(private)
	b, _ := r.job(private)
	if now, _ := ifaddr.List(); len(now) != len(before) {
		t.Errorf("the node has got addresses: %v", now)
	}
	n = r.restart(a, n)
	a.reaches("192.0.2.2:2049", "192.0.2.1")
	b.reaches("198.51.100.2:2049", "198.51.100.1")
	a.reaches("192.0.2.1:2049", n.spec.Address)
	a.misses("192.0.2.2:2049", 1023)
	a.misses("192.0.2.1:2049", 1022)

	a.serve(":8080")
	a.serve("127.0.0.1:81")
	for port, want := range map[uint16]string{8080: n.spec.Address, 81: "127.0.0.1", 2049: "connection refused"} {
		if got := answer(n.Dial(t.Context(), port)); !strings.HasSuffix(got, want) {
			t.Errorf("port %d: %s, want %s", port, got, want)
		}
	}
	for _, other := range []machine{b, r.node, r.left} {
		other.misses(n.spec.Address+":8080", 0)
	}
	if got := a.sh("cat /proc/sys/net/ipv4/ip_unprivileged_port_start"); got != "0\n" {
		t.Errorf("unprivileged ports begin at %s", got)
	}
}

func TestNodeIsNoRouter(t *testing.T) {
	r := newRig(t)
	a, n := r.job(private)
	r.left.misses("198.51.100.2:2049", 0)
	r.node.sh("nft flush ruleset")
	r.left.misses("198.51.100.2:2049", 0)
	r.round()
	a.reaches("192.0.2.2:2049", "192.0.2.1")

	must(t, setSysctl("ipv4/ip_forward", "1")) // now its administrator wants one
	r.round()
	r.left.reaches("198.51.100.2:2049", "192.0.2.2")
	n.Remove()
	r.round()
	r.left.reaches("198.51.100.2:2049", "192.0.2.2")
}

func TestCrashLeavesNothing(t *testing.T) {
	r := newRig(t)
	before := r.settings()
	for _, spec := range []jobstate.Network{onLAN, private} {
		m, n := r.job(spec)
		must(t, n.Open())
		n.Close()
		m.kill()
	}
	r.Host = NewHost(r.cfg)
	testenv.Await(t, "the node's settings are as before", func() bool {
		r.round()
		return r.settings() == before
	})
}

func TestRefusals(t *testing.T) {
	r := newRig(t)
	refused := func(pid int, spec jobstate.Network, want string) {
		t.Helper()
		if _, err := r.Create(1, pid, spec); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	pid := newMachine(t).cmd.Process.Pid
	refused(os.Getpid(), private, "no network namespace of its own")
	refused(pid, jobstate.Network{Mode: jobstate.LANNetwork, Address: "203.0.113.9"}, "no Ethernet interface")
	r.cfg.Subnet = netip.MustParsePrefix("192.0.2.128/25")
	refused(pid, private, "overlaps")
	r.cfg.Subnet = netip.MustParsePrefix("203.0.113.0/30")
	r.job(private)
	refused(pid, private, "in use")
}

func TestLoopbackResolver(t *testing.T) {
	r := newRig(t)
	const server = "127.0.0.53:53"
	must(t, os.WriteFile(r.cfg.ResolvConf, []byte("nameserver 127.0.0.53\n"), 0o644))
	r.node.serve(server)
	udp, err := net.ListenPacket("udp4", server)
	must(t, err)
	defer udp.Close()
	go func() {
		b := make([]byte, 9)
		if n, from, err := udp.ReadFrom(b); err == nil {
			udp.WriteTo(bytes.ToUpper(b[:n]), from)
		}
	}()
	a, n := r.job(private)
	a.listen(":53")
	r.restart(a, n)
	a.reaches(server, "127.0.0.1")
	var c net.Conn
	must(t, a.do(func() (err error) { c, err = net.Dial("udp4", server); return }))
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	b := []byte("query")
	c.Write(b)
	if _, err := c.Read(b); err != nil || string(b) != "QUERY" {
		t.Errorf("%q, %v", b, err)
	}
}

func TestLAN(t *testing.T) {
	r := newRig(t)
	r.node.sh("ip route add default via 192.0.2.2")
	r.left.sh("ip addr add 203.0.113.2/32 dev e")
	a, n := r.job(onLAN)
	a.serve(":80")
	closed := func() {
		t.Helper()
		r.left.misses("192.0.2.9:80", 0)
		r.node.misses("192.0.2.9:80", 0)
		a.misses("192.0.2.2:2049", 0)
	}
	open := func() {
		t.Helper()
		r.left.reaches("192.0.2.9:80", "192.0.2.2")
		r.node.reaches("192.0.2.9:80", "192.0.2.1")
		a.reaches("192.0.2.1:2049", "192.0.2.9")
		a.reaches("203.0.113.2:2049", "192.0.2.9")
	}
	closed()
	must(t, n.Open())
	open()

	r.node.sh("ip addr add 192.0.2.241/32 dev up0")
	replica, _ := r.job(private)
	r.round()
	a.reaches("192.0.2.241:2049", "192.0.2.9")
	replica.reaches("192.0.2.9:80", "192.0.2.1")

	must(t, n.Quiesce(t.Context()))
	r.left.misses("192.0.2.9:80", 0)
	a.reaches("192.0.2.2:2049", "192.0.2.9")
	must(t, n.Shut())
	must(t, n.Renew(clock.Now().Add(time.Hour)))
	n = r.restart(a, n)
	r.round()
	closed()
	must(t, n.Open())
	open()

	end := clock.Now().Add(300 * time.Millisecond)
	must(t, n.Renew(end))
	testenv.Await(t, "the lease ends", func() bool {
		return clock.Now() > end && !strings.Contains(a.sh("nft list set netdev unum passed"), "elements")
	})
	closed()
	if n.lan.gate.extend(end.Add(time.Hour)) == nil {
		t.Error("an expired gate was extended")
	}
	must(t, n.Renew(end.Add(time.Hour)))
	open()
}

func TestPendingConnections(t *testing.T) {
	r := newRig(t)
	a, n := r.job(onLAN)
	must(t, n.Open())
	l := a.listen(":80")
	client, err := r.left.dial("192.0.2.9:80", 0, time.Minute)
	must(t, err)
	defer client.Close()
	if err := n.Quiesce(t.Context()); !errs.Has(err, errs.Busy) {
		t.Errorf("with a connection to accept: %v", err)
	}
	c, err := l.Accept()
	must(t, err)
	must(t, n.Shut())
	io.WriteString(c, "last words")
	c.Close()
	now := make(chan struct{})
	if close(now); !n.Linger(now) || !errs.Has(n.Drain(t.Context()), errs.Busy) {
		t.Error("unsent data goes unnoticed")
	}
	must(t, n.Open())
	n.Linger(nil)
	n.Remove()
	client.SetDeadline(time.Now().Add(time.Minute))
	if got := answer(client, nil); got != "last words" {
		t.Errorf("the peer got %q", got)
	}
}

func TestTap(t *testing.T) {
	r := newRig(t)
	mac := NewMAC()
	r.left.sh("ip neigh add 192.0.2.9 dev e lladdr " + mac.String())
	for range 2 { // the second needs the first to be gone
		tap, err := OpenTap(netip.MustParseAddr("192.0.2.1"), mac)
		must(t, err)
		r.left.sh("bash -c 'echo to the guest > /dev/udp/192.0.2.9/9'")
		must(t, tap.SetDeadline(time.Now().Add(time.Minute)))
		for frame := make([]byte, 2000); !bytes.Contains(frame, []byte("to the guest")); {
			_, err := tap.Read(frame)
			must(t, err)
		}
		tap.Close()
	}
}

func FuzzResolvConf(f *testing.F) {
	f.Add("# x\nnameserver 127.0.0.53\r\nnameserver ::1\nnameserver 192.0.2.1\nnameserver")
	f.Fuzz(func(t *testing.T, conf string) {
		for _, a := range loopbackServers(conf) {
			if a.As4()[0] != 127 {
				t.Errorf("%v would be relayed", a)
			}
		}
	})
}

func TestChecks(t *testing.T) {
	r := newRig(t)
	before := r.settings()
	if private, lan := CheckKernel(); private != nil || lan != nil || r.settings() != before {
		t.Errorf("%v, %v, with the settings:\n%s", private, lan, r.settings())
	}
	a, n := r.job(private)
	blocked := func(want string) {
		t.Helper()
		if forward, input, err := BlockingFirewall(); forward+input != want || err != nil {
			t.Errorf("%q, %q, %v; want %q", forward, input, err, want)
		}
	}
	blocked("")
	r.node.sh(`nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'`)
	defer r.node.sh("nft delete table ip filter")
	blocked("chain FORWARD of table filter")
	a.misses("192.0.2.2:2049", 0)
	r.node.sh(`nft 'add rule ip filter FORWARD iifname "unump*" accept; add rule ip filter FORWARD oifname "unump*" accept'`)
	blocked("")
	a.reaches("192.0.2.2:2049", "192.0.2.1")

	r.node.sh(`nft 'add chain ip filter mine; add chain ip filter INPUT { type filter hook input priority 0; }
		add rule ip filter INPUT jump mine; add rule ip filter INPUT tcp dport 23 drop'`)
	blocked("")
	r.node.sh(`nft 'add rule ip filter INPUT counter reject; add rule ip filter INPUT iifname "unump*" accept'`)
	blocked("chain INPUT of table filter")
	a.misses("192.0.2.1:2049", 0)
	r.node.sh(`nft 'add rule ip filter mine iifname "unump*" accept'`)
	blocked("")
	a.reaches("192.0.2.1:2049", n.spec.Address)
}
