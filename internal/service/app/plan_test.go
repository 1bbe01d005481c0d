package app

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/compose"
)

// dyingNode records a number of services, and is then lost.
type dyingNode struct {
	api.ServicesClient
	services map[string]*api.Service
	left     int
}

func (n *dyingNode) List(context.Context, *api.ListServicesRequest, ...grpc.CallOption) (*api.ListServicesResponse, error) {
	return &api.ListServicesResponse{Services: slices.Collect(maps.Values(n.services))}, nil
}

func (n *dyingNode) Put(_ context.Context, req *api.PutServiceRequest, _ ...grpc.CallOption) (*api.ServiceChange, error) {
	change := &api.ServiceChange{Created: n.services[req.Name] == nil}
	if !proto.Equal(n.services[req.Name].GetSpec(), req.Spec) {
		change.Differences = []string{"some"}
	}
	if req.DryRun {
		return change, nil
	}
	if n.left--; n.left < 0 {
		return nil, errs.E(errs.Unavailable, "", "", "the node is lost")
	}
	n.services[req.Name] = &api.Service{Name: req.Name, Spec: req.Spec, Source: req.Source, State: "running"}
	return change, nil
}

type noSecrets struct{ api.SecretsClient }

func (noSecrets) List(context.Context, *api.ListSecretsRequest, ...grpc.CallOption) (*api.ListSecretsResponse, error) {
	return nil, nil
}

type noRegistry struct{ Local }

func (noRegistry) Resolve(context.Context, *api.PutServiceRequest) error { return nil }

func TestAnInterruptedApplyShowsAndIsRepaired(t *testing.T) {
	node := &dyingNode{services: map[string]*api.Service{}}
	u := User{Daemon: &api.Client{Services: node, Secrets: noSecrets{}}}
	apply := func(dir, image string) error {
		a, err := compose.Load(t.Context(), compose.Input{Dir: dir, Files: []string{"-"}, Env: map[string]string{"I": image},
			Text: []byte("services: {api: {image: $I, depends_on: [db]}, db: {image: $I}}")})
		if err != nil {
			t.Fatal(err)
		}
		plan, err := u.Plan(t.Context(), a, noRegistry{}, Options{})
		if err != nil {
			return err
		}
		return plan.Record(t.Context())
	}
	dir := t.TempDir() + "/shop"
	for _, image := range []string{"created", "updated"} {
		for i, state := range []string{"incomplete", "running"} {
			node.left = i + 1
			if err := apply(dir, image); (err == nil) != (state == "running") || err != nil && !strings.Contains(err.Error(), "not applied: shop-api;") {
				t.Errorf("%s, %s: %v", image, state, err)
			}
			if a, err := u.Find(t.Context(), "shop"); err != nil || a.State() != state {
				t.Errorf("%s: %+v, %v; want %s", image, a, err, state)
			}
		}
	}
	if err := apply(dir+"/other/shop", "unrelated"); !errs.Has(err, errs.Exists) {
		t.Errorf("from another directory of the same name: %v", err)
	}
}
