package controller

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestASharedNetworkConfinesBothServices(t *testing.T) {
	service := func(name, provider string, node, pin ids.Node) *Status {
		s := &Status{Service: &servicestate.Service{Name: name, Wanted: 1, Replicas: []servicestate.Replica{{Job: 1}}},
			Observed: map[ids.Job]rollout.Observation{1: {Node: node}}}
		s.Current.App.NetworkOf, s.Current.Launch = provider, wire.MustMarshal(proto.Launch{Restart: &jobstate.Demand{Only: pin}})
		return s
	}
	vpn, client, pinned, stranger := service("vpn", "", 1, 0), service("client", "vpn", 1, 0), service("pinned", "vpn", 0, 2), service("stranger", "vpn", 0, 3)
	stranger.Owner = 7
	linkProviders([]*Status{stranger, client, pinned, vpn})
	for s, want := range map[*Status][]ids.Node{vpn: {2}, client: {1}, stranger: nil} {
		ranks := rollout.Layout{Service: s.Service, Domains: map[ids.Node]string{1: "", 2: "", 3: ""}, Only: s.onlyNodes()}.Crowding(0)
		for n, rank := range ranks {
			if rank >= 0 != slices.Contains(want, n) {
				t.Errorf("%s has the ranks %v", s.Name, ranks)
			}
		}
	}
	if !vpn.awaitsSharers(1) {
		t.Error("the provider may stop first")
	}
	if client.Observed[1] = (rollout.Observation{Condition: rollout.Ended, Node: 1}); vpn.awaitsSharers(1) {
		t.Error("the provider waits for a replica that has ended")
	}
}
