package proxy

import (
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// newRigWithHealthyJob returns a rig in which only the job with the stored number is healthy.
func newRigWithHealthyJob(t *testing.T) (*rig, *atomic.Uint64) {
	job := new(atomic.Uint64)
	return newRig(t, func(p *Proxy) {
		p.cfg.Healthy = func(in endpoints.Instance) bool { return uint64(in.Job) == job.Load() }
	}), job
}

func TestUnhealthyReplicasServeOnlyWithoutAHealthyOne(t *testing.T) {
	r, healthy := newRigWithHealthyJob(t)
	allGet := func(want string) {
		t.Helper()
		for _, n := range allNodes {
			byHost := must(r.nodes[n].DialHost(t.Context(), "a.test", netip.IPv6Loopback(), func() {}))
			if got := r.letter(r.dial(n)) + r.letter(byHost); got != want+want {
				t.Errorf("the port and the host name of %v lead to %q, want %s", n, got, want)
			}
			byHost.Close()
		}
	}
	r.service.Hosts = []string{"a.test"}
	for i, letter := range []string{"a", "a", "b"} {
		in := r.add(allNodes[i], "", greeter(letter))
		replica := &r.service.Replicas[i]
		replica.Hosts = []servicestate.Host{{Name: "a.test", Port: replica.Ports[0].Target}}
		if r.publish(); letter == "b" {
			healthy.Store(uint64(in.Job))
		}
		allGet(letter)
	}

	for _, pt := range r.nodes[1].allPorts() { // as if other connections kept failing for a moment
		for _, target := range pt.routes.Load().targets {
			if target.Node == 3 {
				target.failed.Store(new(time.Now().Add(2 * retryAfter)))
			}
		}
	}
	if got := r.letter(r.dial(1)); got != "b" {
		t.Errorf("after a failure of the healthy replica: %q", got)
	}

	r.nodes[3].frozen.Lock()
	defer r.nodes[3].frozen.Unlock()
	if got := r.letter(r.dial(1)); got != "a" {
		t.Errorf("while the healthy replica hangs: %q", got)
	}
}

func TestFlowStaysWithAnUnhealthyReplicaUntilOneIsHealthy(t *testing.T) {
	r, healthy := newRigWithHealthyJob(t)
	r.addUDP(2, "a")
	c := must(net.Dial("udp", loopback(1, r.public).String()))
	defer c.Close()
	ask := func() string {
		c.SetDeadline(time.Now().Add(time.Minute))
		c.Write([]byte("?"))
		return r.letter(c)
	}
	recheck := func() {
		d := r.nodes[1].udp
		d.state.Lock()
		defer d.state.Unlock()
		for _, f := range d.byID {
			f.fellBack = time.Time{}
		}
	}
	ask()
	other := r.addUDP(3, "b")
	for range 20 {
		if recheck(); ask() != "a" {
			t.Fatal("the flow has moved to another unhealthy replica")
		}
	}
	healthy.Store(uint64(other.Job))
	testenv.Await(t, "the flow moves to the healthy replica", func() bool { return ask() == "b" })
}
