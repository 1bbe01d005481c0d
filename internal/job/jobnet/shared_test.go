package jobnet

import (
	"context"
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
