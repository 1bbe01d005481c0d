package serviceapi

import (
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestSiblings(t *testing.T) {
	list := []jobstate.Mount{{Kind: jobstate.BindMount, Source: "/srv/db", Target: "/db"}}
	db := []*servicestate.Service{{Name: "shop-db", Wanted: 1, Current: servicestate.Version{App: servicestate.Membership{Name: "shop"}, Ports: []servicestate.Port{{Public: 5432}},
		Launch: wire.MustMarshal(proto.Launch{Restart: &jobstate.Demand{}, Root: &jobstate.Root{Mounts: list, Host: 1}})}}}
	stays, leaves := siblings{staying: db}, siblings{leaving: db}
	if node, err := stays.pin("shop", list, 2); node != 1 || err != nil {
		t.Errorf("a service with the same path goes to %v: %v", node, err)
	}
	if _, err := leaves.pin("shop", list, 2); err == nil {
		t.Error("a renamed service may leave its files")
	}
	if ports := db[0].Current.Ports; len(stays.unheld(ports)) != 1 || len(leaves.unheld(ports)) != 0 {
		t.Error("only a leaving service's port needs no check")
	}
	for app, refused := range map[string]bool{"shop": false, "renamed": true} {
		v := &servicestate.Version{App: servicestate.Membership{Name: app}}
		if err := stays.checkRivals(new(servicestate.Service), v, list, &api.ServiceProgram{Volumes: []string{"/db"}}); (err != nil) != refused {
			t.Errorf("the same program on the same data in %s: %v", app, err)
		}
	}
}
