package servicecmd

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
)

// frozenServices is a daemon whose controller has stopped between two updates.
type frozenServices struct {
	api.ServicesClient
	byName map[string]*api.Service
}

func (f frozenServices) List(_ context.Context, r *api.ListServicesRequest, _ ...grpc.CallOption) (*api.ListServicesResponse, error) {
	return &api.ListServicesResponse{Services: []*api.Service{f.byName[r.Name]}}, nil
}

func TestUnhealthyDependencyIsNamedBeforeTheControllerRecordsIt(t *testing.T) {
	const outdated = "its dependency is starting"
	waiting := func(name, dependency string) *api.Service {
		return &api.Service{Name: name, State: "starting", Waiting: outdated, AwaitsDependency: true,
			Spec: &api.ServiceSpec{DependsOn: []*api.ServiceDependency{{Service: dependency, Condition: api.ServiceDependency_HEALTHY}}}}
	}
	services := frozenServices{byName: map[string]*api.Service{
		"db": {Name: "db", State: "unhealthy"}, "web": waiting("web", "db"), "proxy": waiting("proxy", "web"), "loop": waiting("loop", "loop"),
	}}
	for name, want := range map[string]string{"web": "its dependency db is unhealthy", "proxy": "its dependency db is unhealthy", "loop": outdated} {
		var said strings.Builder
		in := &invocation{ctx: t.Context(), daemon: &api.Client{Services: services}, errOut: &said}
		err := in.conclude(services.byName[name], &api.ServiceChange{})
		if !errors.Is(err, errFailed) || !strings.HasSuffix(said.String(), "does not run: "+want+"\n") {
			t.Errorf("%s: %v, %q", name, err, said.String())
		}
	}
}
