package app

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// startsAll is a daemon whose services are all stopped.
type startsAll struct{ api.ServicesClient }

func (startsAll) Start(context.Context, *api.StartServiceRequest, ...grpc.CallOption) (*api.ServiceChange, error) {
	return &api.ServiceChange{Differences: []string{"starts"}}, nil
}

func TestStartNamesTheWritableCopies(t *testing.T) {
	spec := &api.ServiceSpec{App: &api.ServiceMembership{Name: "shop"}, Mounts: mounts.Format([]jobstate.Mount{
		{Kind: jobstate.VolumeMount, Source: "shop_.files", Subpath: "conf", Target: "/conf", ReadOnly: true},
		{Kind: jobstate.VolumeMount, Source: "shop_.files", Subpath: "data", Target: "/data"},
		{Kind: jobstate.VolumeMount, Source: "shop_cache", Target: "/cache"}})}
	a := &App{Name: "shop", Services: []*api.Service{{Name: "shop-db", Spec: spec, Source: &api.AppSource{Dir: []byte("/home/shop")}}}}
	started, err := User{Daemon: &api.Client{Services: startsAll{}}}.Start(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	if said := strings.Join(started[0].Change.Remarks, "; "); !strings.HasSuffix(said, "unum apply --replace-data ./data") {
		t.Errorf("the start says %q", said)
	}
}

func TestAOneOffContainerUsesTheFiles(t *testing.T) {
	oneOff := &api.Service{State: "running", Volumes: []string{"shop_.files"}}
	if !mayUseFiles(oneOff, "shop") || mayUseFiles(oneOff, "blog") {
		t.Error("it must count for its own application only")
	}
}
