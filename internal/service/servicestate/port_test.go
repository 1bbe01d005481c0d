package servicestate

import "testing"

func TestReservedPortsInAnySpelling(t *testing.T) {
	s := &Service{Current: Version{Number: 2, HostNetwork: true, Ports: []Port{{Public: 80, Target: 8080}}, Hosts: []Host{{Port: 8081}}},
		Previous: &Version{Number: 1, Ports: []Port{{Public: 90, Target: 91, Address: "127.0.0.1"}}}}
	for p, want := range map[Port]bool{
		{Public: 8080, Address: "127.0.0.1"}: true, {Public: 8081, Address: "0.0.0.0"}: true, {Public: 90}: true,
		{Public: 8080, UDP: true}: false, {Public: 90, Address: "127.0.0.2"}: false, {Public: 91}: false,
	} {
		if _, got := s.Reserves(&Version{Ports: []Port{p}}); got != want {
			t.Errorf("%v: %v", p.Binding(), got)
		}
	}
	if _, got := s.Reserves(&Version{HostNetwork: true, Hosts: []Host{{Port: 90}}}); !got {
		t.Error("a host's port in the node's network may be another service's public port")
	}
}
