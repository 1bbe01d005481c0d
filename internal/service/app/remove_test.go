package app

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func TestOnlyDeclaredAndAnonymousVolumesAreDeleted(t *testing.T) {
	a := App{Source: &api.AppSource{Volumes: []string{"shop_db"}}, Services: []*api.Service{{Volumes: []string{"prod", "shop-db.cache", "shop_.files", "shop_db"},
		Spec: &api.ServiceSpec{Mounts: []string{"prod:/rolled-back", "/cache", "shop_.files:/relative", "shop_db:/db"}}}}}
	if got := a.OwnVolumes(); !slices.Equal(got, []string{"shop-db.cache", "shop_db"}) {
		t.Error(got)
	}
}

func TestAnotherUsersApplicationMustBeAskedFor(t *testing.T) {
	hers := &api.Service{Uid: 1000, Owner: "ana", Spec: &api.ServiceSpec{App: &api.ServiceMembership{Name: "shop"}}}
	root := User{Daemon: &api.Client{Services: &dyingNode{services: map[string]*api.Service{"shop-db": hers}}}}
	for owner, found := range map[string]bool{"": false, "ben": false, "ana": true, "1000": true} {
		if _, err := root.FindOwned(t.Context(), "shop", owner); (err == nil) != found {
			t.Errorf("owner %q: %v", owner, err)
		}
	}
}
