package serviceapi

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestHostGatewayPins(t *testing.T) {
	private := servicestate.Version{App: servicestate.Membership{Name: "shop"}, Network: jobstate.Member{ExtraHosts: []string{"ads=127.0.0.1", "pc=host-gateway"}}}
	host := servicestate.Version{App: private.App, HostNetwork: true}
	host.Spec.Container.ExtraHosts = []string{"nas=10.0.0.9", "pc=127.0.0.1"}
	for _, v := range []*servicestate.Version{&private, &host} {
		if got := fmt.Sprint(pinRemarks("web", v, nil, 2)); got != "[web runs only on node n2 and cannot fail over, because its extra_hosts name that machine as pc]" {
			t.Error(got)
		}
	}
	if reasonsToRepeat(&servicestate.Service{Current: private}, &private) == nil {
		t.Error("a service of release 0.4 stays unpinned")
	}
	private.Launch = wire.MustMarshal(proto.Launch{Restart: &jobstate.Demand{}, Root: &jobstate.Root{Host: 3}})
	pinned := &servicestate.Service{Current: private}
	if reasons := reasonsToRepeat(pinned, &private); reasons != nil {
		t.Errorf("a pinned service restarts: %v", reasons)
	}
	others := siblings{staying: []*servicestate.Service{pinned}}
	if others.gatewayNode(&host) != 3 || others.gatewayNode(&servicestate.Version{App: private.App}) != 0 {
		t.Error("host-gateway must mean one machine in an application, and pin only the services that use it")
	}
}
