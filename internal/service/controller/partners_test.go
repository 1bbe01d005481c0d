package controller

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestPartnerNodes(t *testing.T) {
	var all []*Status
	add := func(node, pin ids.Node, texts ...string) *Status {
		list, err := mounts.ParseAll(texts)
		if err != nil {
			t.Fatal(err)
		}
		s := &Status{Service: &servicestate.Service{Wanted: 1, Replicas: []servicestate.Replica{{Job: 1}}},
			Observed: map[ids.Job]rollout.Observation{1: {Node: node}}}
		s.Current.App.Name = "shop"
		s.Current.Launch = wire.MustMarshal(proto.Launch{Restart: &jobstate.Demand{}, Root: &jobstate.Root{Mounts: list, Host: pin}})
		all = append(all, s)
		return s
	}
	web := add(1, 0, "socket:/s:ro", "conf:/c:ro", "type=volume,source=files,subpath=a,target=/a", "type=tmpfs,target=/t")
	add(2, 0, "socket:/s", "/unum/media:/m")
	add(0, 3, "/unum/media/films:/m:ro")
	add(4, 0, "conf:/c:ro", "type=volume,source=files,subpath=ab,target=/a", "type=tmpfs,target=/t")
	add(5, 0, "socket:/s").Owner = 7
	add(6, 0, "socket:/s").Current.App.Name = "blog"
	add(7, 0, "socket:/s").Wanted = 2
	nodes := partnerNodes(web, all)
	if !slices.Equal(nodes, []ids.Node{3, 2}) {
		t.Errorf("nodes %v", nodes)
	}
	web.Crashes, web.Failure.Node = 2, 3 // as when it exits until its partner listens
	l := rollout.Layout{Service: web.Service, Domains: map[ids.Node]string{1: "", 2: "", 3: ""}, Partners: nodes}
	if r := l.Crowding(1); r[3] < 0 || r[3] >= r[2] || r[2] >= r[1] {
		t.Errorf("ranks %v", r)
	}
	if web.Wanted = 2; partnerNodes(web, all) != nil {
		t.Error("several replicas do not spread")
	}
}
