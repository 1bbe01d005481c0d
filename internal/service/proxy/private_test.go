package proxy

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// The jobs of other services.
const inside, otherNetwork, otherUser ids.Job = 101, 102, 103

var webAddr, clientAddr = netip.MustParseAddr("172.17.200.1"), netip.MustParseAddr("172.17.200.2")

// join puts the service into a private network.
func (r *rig) join() {
	member := func(owner uint32, network string, addr netip.Addr) endpoints.Member {
		return endpoints.Member{Owner: owner, Addr: addr, Networks: []servicestate.Attachment{{Name: network}}}
	}
	r.service.Member = member(0, "back", webAddr)
	for job, m := range map[ids.Job]endpoints.Member{inside: member(0, "back", clientAddr), otherNetwork: member(0, "front", clientAddr), otherUser: member(7, "back", clientAddr)} {
		r.others = append(r.others, endpoints.Service{Name: fmt.Sprint("s", job), Owner: m.Owner, Member: m, Members: map[ids.Job]endpoints.Member{job: m}})
	}
	r.publish()
}

// peer returns nil if the connection is refused.
func (r *rig) peer(n ids.Node, job ids.Job, port uint16) (c net.Conn) {
	refused := r.nodes[n].Connect(r.Context(), job, netip.AddrPortFrom(webAddr, port), func() *net.TCPConn {
		l := must(net.Listen("tcp", "127.0.0.1:0"))
		defer l.Close()
		c = must(net.Dial("tcp", l.Addr().String()))
		c.SetDeadline(time.Now().Add(time.Minute))
		r.Cleanup(func() { c.Close() })
		return must(l.Accept()).(*net.TCPConn)
	})
	if refused != (c == nil) {
		r.Fatalf("refused: %v, with the connection %v", refused, c)
	}
	return c
}

func TestPeers(t *testing.T) {
	r := newRig(t, func(p *Proxy) {
		p.wait, p.cfg.Healthy = time.Hour, func(in endpoints.Instance) bool { return in.Job == 3 }
	})
	r.join()
	for replicas := range 2 { // none is healthy
		r.add(2, "", greeter("a"))
		port := r.service.Replicas[0].Ports[0].Target
		for _, n := range []ids.Node{1, 2} {
			r.letter(r.peer(n, inside, port))
			if got := *r.called.Load(); got != (jobnet.Call{Port: port, Client: clientAddr, Peer: true}) {
				t.Errorf("from %v: %+v", n, got)
			}
			closed := netip.MustParseAddrPort(testenv.Address(t)).Port()
			if r.peer(n, inside, closed) != nil || r.peer(n, otherNetwork, port) != nil || r.peer(n, otherUser, port) != nil {
				t.Errorf("from %v, with %d replicas: a connection was not refused", n, replicas+1)
			}
		}
	}
	healthy := r.add(3, "", greeter("a"))
	r.letter(r.peer(2, inside, r.service.Replicas[0].Ports[0].Target))
	if r.nodes[3].local.count(healthy.Job) == 0 {
		t.Error("the healthy replica was passed over")
	}
}

func TestLostPeerIsDisconnected(t *testing.T) {
	r := newRig(t, func(p *Proxy) { p.cfg.Down = func(n ids.Node) bool { return n == 1 } })
	r.join()
	client := &r.others[slices.IndexFunc(r.others, func(s endpoints.Service) bool { return s.Members[inside].Addr.IsValid() })]
	client.Replicas = []endpoints.Replica{{Instance: endpoints.Instance{Job: inside, Node: 1}}}
	r.healthy(2, greeter("a"))
	c := r.peer(1, inside, r.service.Replicas[0].Ports[0].Target)
	r.nodes[2].disconnectLostPeers()
	if io.WriteString(c, "b"); r.letter(c)+r.letter(c) != "ab" {
		t.Error("no echo while the client's replica is only out of reach")
	}
	client.Replicas = nil
	r.publish()
	r.awaitConnections(2, 0)
}

func TestDialHost(t *testing.T) {
	r := newRig(t)
	in := r.healthy(2, greeter("a"))
	replica := &r.service.Replicas[0]
	r.service.Hosts, replica.Hosts = []string{"a.test"}, []servicestate.Host{{Name: "a.test", Port: replica.Ports[0].Target}}
	r.publish()
	client, retired, sent := netip.MustParseAddr("2001:db8::1"), make(chan bool, 2), bytes.Repeat([]byte("0123456"), 1<<17)
	var open []net.Conn
	for _, n := range []ids.Node{1, 2} {
		c := must(r.nodes[n].DialHost(t.Context(), "a.test", client, func() { t.Error("retired after Close") }))
		go func() { c.Write(sent); c.(*stream).CloseWrite() }()
		if got, err := io.ReadAll(c); string(got) != "a"+string(sent) || r.called.Load().Client != client {
			t.Errorf("from %v: %d bytes, %v, %+v", n, len(got), err, r.called.Load())
		}
		c.Close()
		next := must(r.nodes[n].DialHost(t.Context(), "a.test", client, func() { retired <- true }))
		c.SetDeadline(longAgo) // its tunnel now carries the next connection
		r.letter(next)
		go io.Copy(io.Discard, next)
		open = append(open, next)
	}
	r.retire(in)
	for _, c := range open {
		<-retired
		c.Close()
	}
	r.awaitConnections(2, 0)
}

func TestHiddenClients(t *testing.T) {
	r := newRig(t)
	r.healthy(2, greeter("a"))
	for _, hide := range []bool{false, true} {
		r.service.Replicas[0].HideClients = hide
		r.publish()
		for _, n := range []ids.Node{1, 2} {
			c := must(net.Dial("tcp", loopback(n, r.public).String()))
			if r.letter(c); r.called.Load().Client.IsValid() == hide {
				t.Errorf("hidden %v, through %v: %+v", hide, n, r.called.Load())
			}
			c.Close()
		}
	}
}

// addUDP starts a replica that echoes after a letter.
func (r *rig) addUDP(n ids.Node, letter string) endpoints.Instance {
	c := must(net.ListenPacket("udp", "127.0.0.1:0"))
	r.Cleanup(func() { c.Close() })
	go func() {
		for buf := make([]byte, maxDatagram); ; {
			n, from, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			c.WriteTo(append([]byte(letter), buf[:n]...), from)
		}
	}()
	in := endpoints.Instance{Job: ids.Job(len(r.service.Replicas) + 1), Node: n}
	r.service.Ports = []servicestate.Binding{{Port: r.public, UDP: true}}
	r.service.Replicas = append(r.service.Replicas, endpoints.Replica{Instance: in, Service: "web",
		Ports: []servicestate.Port{{Public: r.public, Target: uint16(c.LocalAddr().(*net.UDPAddr).Port), UDP: true}}})
	r.publish()
	return in
}

func TestUDP(t *testing.T) {
	r := newRig(t, func(p *Proxy) { p.cfg.Healthy = func(in endpoints.Instance) bool { return in.Job != 1 } })
	r.join()
	r.addUDP(3, "x")
	replies, private := make(chan string, 3), netip.AddrPortFrom(webAddr, r.service.Replicas[0].Ports[0].Target)
	for _, job := range []ids.Job{otherUser, otherNetwork, inside} {
		r.nodes[1].Send(t.Context(), job, loopback(1, 1), private, fmt.Append(nil, job), func(b []byte) { replies <- string(b) })
	}
	if got := <-replies; got != fmt.Sprint("x", inside) {
		t.Errorf("a peer got %q from an unhealthy replica", got)
	}

	first := r.addUDP(2, "a")
	var clients []net.Conn
	for i := range ids.Node(12) {
		c := must(net.Dial("udp", loopback(i%3+1, r.public).String()))
		defer c.Close()
		clients = append(clients, c)
	}
	allGet := func(letter string) {
		t.Helper()
		for i, c := range clients {
			text, buf := strings.Repeat("-", i*5900), make([]byte, maxDatagram)
			c.SetDeadline(time.Now().Add(time.Minute))
			c.Write([]byte(text))
			if n, err := c.Read(buf); string(buf[:n]) != letter+text {
				t.Fatalf("client %d: %.5q, %d bytes, %v; want %s", i, buf, n, err, letter)
			}
		}
	}
	allGet("a")
	r.addUDP(1, "b")
	allGet("a")
	r.retire(first)
	allGet("b")
	if len(replies) > 0 {
		t.Errorf("an outsider got %q", <-replies)
	}
}

func TestBoundPorts(t *testing.T) {
	r := newRig(t)
	r.service.Ports = []servicestate.Binding{{Addr: loopback(4, 0).Addr(), Port: r.public}}
	r.publish()
	if _, err := r.tryDial(1); err == nil {
		t.Error("the port is open on another address")
	}
	for address, taken := range map[string]bool{"": true, "0.0.0.0": true, "127.0.0.4": true, "127.0.0.5": false, "::": false} {
		for _, udp := range []bool{false, true} {
			b := servicestate.Port{Public: r.public, Address: address, UDP: udp}.Binding()
			if got := takenByOther(r.table.Table(), "other", b); (got != "") != (taken && !udp) {
				t.Errorf("%v: %q", b, got)
			}
		}
	}
	for address, own := range map[string]bool{"127.0.0.1": true, "203.0.113.77": false} {
		if err := r.nodes[1].CheckNodeAddress(t.Context(), netip.MustParseAddr(address)); errs.Has(err, errs.Invalid) == own {
			t.Errorf("%s: %v", address, err)
		}
	}
}

func TestFloodEvictsItsOwnFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dropped []int
		flows := newFlowTable[int](3, func(n int) { dropped = append(dropped, n) })
		flows.put("quiet", 1, 1)
		for n := 2; n <= 5; n++ {
			flows.put("busy", n, n)
			flows.use(2)
		}
		time.Sleep(flowIdle - 1)
		flows.use(1)
		time.Sleep(time.Nanosecond)
		if flows.expire(func(string) bool { return false }); !slices.Equal(dropped, []int{3, 4, 5, 2}) {
			t.Errorf("dropped %v", dropped)
		}
	})
}

func FuzzFrame(f *testing.F) {
	const golden = "00" + "0000000000000007" + "0002" + "0000000000000009" + "0035" + "05" + "00000000000000000000ffffac11c802" + "6869"
	seed := frame{toReplica, 7, request{job: 9, Call: jobnet.Call{Port: 53, UDP: true, Client: clientAddr}, anyHealth: true}, []byte("hi")}.append(nil)
	if hex.EncodeToString(seed) != golden {
		f.Errorf("the format has changed to %x", seed)
	}
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		if fr, err := readFrame(bytes.NewReader(b), new([maxDatagram]byte)); err == nil {
			again, err := readFrame(bytes.NewReader(fr.append(nil)), new([maxDatagram]byte))
			if err != nil || again.request != fr.request || !bytes.Equal(again.data, fr.data) {
				t.Errorf("%+v became %+v, %v", fr, again, err)
			}
		}
	})
}

func TestBusySiteLeavesSpaceForOthers(t *testing.T) {
	l, anyone := newLimits(), netip.Addr{}
	for l.enter(webService.Name, anyone) && l.enterBehindWeb("busy", anyone) {
	}
	for i := range l.max / 25 {
		if !l.enter(webService.Name, anyone) || !l.enterBehindWeb("quiet", anyone) {
			t.Fatalf("another site gets %d clients", i)
		}
	}
}

func TestStaticAddressIsTheSource(t *testing.T) {
	r := newRig(t)
	r.join()
	static, m := netip.MustParseAddr("10.5.0.2"), r.service.Member
	m.Addr, m.Static = clientAddr, []netip.Addr{netip.MustParseAddr("10.4.0.2"), static}
	r.others = []endpoints.Service{{Name: "front", Member: m, Members: map[ids.Job]endpoints.Member{inside: m}}}
	r.service.Member.Subnets = []netip.Prefix{netip.MustParsePrefix("10.5.0.0/24")}
	r.healthy(1, greeter("a"))
	port := r.service.Replicas[0].Ports[0].Target
	r.peer(1, inside, port)
	tcp := r.called.Load()
	r.nodes[1].Send(t.Context(), inside, loopback(1, 1), netip.AddrPortFrom(webAddr, port), nil, func([]byte) {})
	if udp := r.called.Load(); tcp.Client != static || udp.Client != static || !udp.UDP {
		t.Errorf("%+v, %+v", tcp, udp)
	}
}
