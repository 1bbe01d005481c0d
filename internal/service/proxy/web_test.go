package proxy

import (
	"net/netip"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// addHost starts a replica on node 2 that has the host name a.test.
func (r *rig) addHost() {
	r.healthy(2, greeter("a"))
	replica := &r.service.Replicas[0]
	r.service.Hosts, replica.Hosts = []string{"a.test"}, []servicestate.Host{{Name: "a.test", Port: replica.Ports[0].Target}}
	r.publish()
}

func TestClosedStreamLeavesItsTunnel(t *testing.T) {
	r := newRig(t)
	r.addHost()
	testenv.Await(t, "a tunnel is kept", func() bool { // a slow replica forfeits it
		c := must(r.nodes[1].DialHost(t.Context(), "a.test", netip.IPv6Loopback(), func() {}))
		r.letter(c)
		c.Close()
		return len(r.nodes[1].pool(2).idle) > 0
	})
}
