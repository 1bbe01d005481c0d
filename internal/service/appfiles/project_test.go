package appfiles

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
)

type storeAt struct {
	api.ImagesClient
	dir string
}

func (s storeAt) VolumeStore(context.Context, *api.VolumeStoreRequest, ...grpc.CallOption) (*api.VolumeStoreResponse, error) {
	return &api.VolumeStoreResponse{Directory: s.dir}, nil
}

func TestDataIsNeitherMixedNorSplit(t *testing.T) {
	top, _ := resolve(t.TempDir())
	t.Chdir(top)
	sh(t, "mkdir -p a/data b moved downloads; ln -s data a/current; ln -s ../downloads moved/data")
	for _, c := range []struct {
		dir, mounts string
		chosen      bool
		want        string
	}{
		{"a", "./data:/d ./new:/n", false, "TOP/a/new has no data yet"},
		{"a", "./current:/d", false, "subpath=data,"},
		{"a", "../downloads:/d:ro", false, "type=bind,source=TOP/downloads,"},
		{"a", "./data:/d TOP/a/data:/e:ro", false, "by an absolute one"},
		{"a", "./data:/d /:/host:ro", false, "<nil>"},
		{"moved", "./data:/d", true, "the application's data is in TOP/shop_.files/data"},
		{"b", "./data:/d", false, "has the data of another directory"},
		{"b", "./data:/d", true, "continue with the data"},
		{"b", "./data:/d", false, "<nil>"},
	} {
		spec := &api.ServiceSpec{Mounts: strings.Fields(strings.ReplaceAll(c.mounts, "TOP", top))}
		remarks, err := Place(t.Context(), &api.Client{Images: storeAt{dir: top}}, Project{App: "shop", Dir: c.dir, NamedByDir: !c.chosen}, []*api.ServiceSpec{spec}, false)
		if got := strings.ReplaceAll(fmt.Sprint(spec.Mounts, remarks, err), top, "TOP"); !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
