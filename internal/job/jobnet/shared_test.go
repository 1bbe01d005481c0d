package jobnet

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func TestAProcessJoinsANetwork(t *testing.T) {
	r := newRig(t)
	_, n := r.member(jobstate.Member{})
	other, _ := r.job(private)
	cmd := exec.Command("cat")
	input, err := cmd.StdinPipe()
	must(t, err)
	must(t, n.Enter(cmd.Start))
	defer cmd.Wait()
	defer input.Close()
	if !n.Contains(cmd.Process.Pid) || n.Contains(other.cmd.Process.Pid) || n.Contains(os.Getpid()) {
		t.Error("the network does not contain exactly its own processes")
	}
	if n.Remove(); n.Contains(cmd.Process.Pid) || n.Enter(func() error { return nil }) == nil {
		t.Error("a removed network can still be joined")
	}
}

// The first rule is like gluetun's, and the second like that of wg-quick.
func TestAVPNDoesNotTakeTheRepliesToClients(t *testing.T) {
	r := newRig(t)
	m, n := r.member(jobstate.Member{})
	m.serve(":80")
	m.sh(`ip link add name vpn type veth peer name far; ip link set dev vpn up; ip link set dev far up; ip route add default dev vpn table 51820
		ip rule add not fwmark 51820 table 51820 priority 101; ip rule add not fwmark 51821 table 51820`)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if seen := answer(n.DialFor(ctx, Call{Port: 80, Client: parseAddr("192.0.2.2")})); seen != "192.0.2.2" {
		t.Errorf("the client is seen as %q", seen)
	}
}

// A VPN client adds a route to its server, and a VPN server masquerades its clients.
func TestAMemberRoutesAndMasquerades(t *testing.T) {
	const masquerade = `nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oifname eth0 masquerade'`
	for name, script := range map[string]string{
		"route":      "ip route add 192.0.2.0/24 via 10.213.0.1",
		"masquerade": masquerade,
		"flushed":    "ip route replace default via 10.213.0.1; " + masquerade + "; nft flush table ip nat",
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.node.serveUDP("192.0.2.1:2049")
			r.left.serveUDP(":2049")
			m, n := r.member(jobstate.Member{})
			m.serve(":80")
			m.serveUDP(":80")
			client := newMachine(t)
			m.sh(fmt.Sprintf(`ip link add name vpn type veth peer name e netns %d; ip addr add 10.8.0.1/24 dev vpn; ip link set dev vpn up
				echo 1 > /proc/sys/net/ipv4/ip_forward; %s`, client.cmd.Process.Pid, script))
			client.sh("ip addr add 10.8.0.2/24 dev e; ip link set dev e up; ip route add default via 10.8.0.1")
			for range 2 {
				for _, network := range []string{"udp", "tcp"} {
					for who, from := range map[string]machine{"the member": m, "its client": client} {
						for to, want := range map[string]string{"192.0.2.2:2049": "192.0.2.1", "192.0.2.1:2049": n.spec.Address} {
							if got := exchange(from.connect(network, to), ""); got != want {
								t.Fatalf("%s to %s over %s: %s, want %s", who, to, network, got, want)
							}
						}
					}
					if got := exchange(m.connect(network, peerAddr+":53"), ""); got != peerAddr+":53" {
						t.Errorf("to a peer over %s: %s", network, got)
					}
					for _, call := range []Call{{Client: parseAddr("192.0.2.2")}, {Client: parseAddr(peerAddr), Peer: true}} {
						call.Port, call.UDP = 80, network == "udp"
						c, err := n.DialFor(t.Context(), call)
						must(t, err)
						if got := exchange(c, ""); got != call.Client.String() {
							t.Errorf("%+v is seen as %s", call, got)
						}
					}
				}
				n = r.restart(m, n)
			}
		})
	}
}

func TestOnlyTheLinksAddressesReachTheOutside(t *testing.T) {
	r := newRig(t)
	m, n := r.member(jobstate.Member{Subnets: []string{"10.5.0.0/24"}, Static: []string{"10.5.0.2"}})
	m.sh("ip link add name vpn type veth peer name far; ip addr add 10.8.0.2/24 dev vpn; ip link set dev vpn up")
	dialFrom := func(source string, limit time.Duration) (c net.Conn, err error) {
		err = m.do(func() error {
			c, err = (&net.Dialer{Timeout: limit, LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}).Dial("tcp4", "192.0.2.1:2049")
			return err
		})
		return c, err
	}
	for _, own := range []string{ownAddr, "10.5.0.2"} {
		if got := answer(dialFrom(own, 10*time.Second)); got != n.spec.Address {
			t.Errorf("from %s: %s", own, got)
		}
	}
	if c, err := dialFrom("10.8.0.2", 50*time.Millisecond); err == nil {
		t.Errorf("a socket of the tunnel bypasses it, and is seen as %s", answer(c, nil))
	}
}
