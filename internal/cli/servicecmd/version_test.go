package servicecmd

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
)

type versionedNode struct {
	api.NodeClient
	minor uint32
}

func (n versionedNode) Version(context.Context, *api.VersionRequest, ...grpc.CallOption) (*api.VersionResponse, error) {
	return &api.VersionResponse{Major: api.Major, Minor: n.minor}, nil
}

func TestOldDaemonGetsOnlyWhatItKnows(t *testing.T) {
	for spec, released := range map[*api.ServiceSpec]bool{
		{Image: "app", Ports: []*api.ServicePort{{Public: 80}}}: true,
		{Mounts: []string{"data:/data"}}:                        false,
		{Ports: []*api.ServicePort{{Address: "127.0.0.1"}}}:     false,
	} {
		for minor, want := range map[uint32]bool{30: released, api.Minor: true} {
			if err := RequireSpec(t.Context(), &api.Client{Node: versionedNode{minor: minor}}, spec); (err == nil) != want {
				t.Errorf("%v with version 1.%d: %v", spec, minor, err)
			}
		}
	}
}
