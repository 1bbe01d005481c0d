package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// placed is a daemon with volumes in a tree, which answers with the names that it was asked for.
type placed struct {
	api.UnimplementedVolumesServer
	tree string
}

func (p placed) List(context.Context, *api.ListVolumesRequest) (*api.ListVolumesResponse, error) {
	r := &api.ListVolumesResponse{}
	for name, at := range map[string]string{"root": "", "proj": "/work", "half": "/twice", "whole": "/twice"} {
		r.Volumes = append(r.Volumes, &api.Volume{Name: name, Mount: []byte(p.tree + at)})
	}
	return r, nil
}

func (placed) Room(context.Context, *api.RoomRequest) (*api.RoomResponse, error) {
	return &api.RoomResponse{Volumes: []*api.VolumeRoom{{Volume: &api.Volume{Name: "root"}}, {Volume: &api.Volume{Name: "proj"}}}}, nil
}

func askedFor(names ...string) error { return errs.E(errs.Invalid, "", "", "asked for %v", names) }

func (placed) Set(_ context.Context, req *api.SetVolumeRequest) (*api.SetVolumeResponse, error) {
	return nil, askedFor(req.Name)
}

func (placed) Delete(_ context.Context, req *api.DeleteVolumeRequest) (*api.DeleteVolumeResponse, error) {
	return nil, askedFor(req.Name)
}

func (placed) Snapshot(_ context.Context, req *api.SnapshotRequest) (*api.SnapshotResponse, error) {
	return nil, askedFor(req.Volume, req.Name)
}

func (placed) Check(req *api.CheckRequest, _ grpc.ServerStreamingServer[api.CheckResponse]) error {
	return askedFor(req.Volumes...)
}

// TestVolumeByPath: the path of a volume's root does for its name, and no other path does.
func TestVolumeByPath(t *testing.T) {
	tree, err := filepath.EvalSymlinks(t.TempDir())
	if err == nil {
		err = os.MkdirAll(tree+"/work/sub", 0o700)
	}
	if err == nil {
		err = os.Symlink("work", tree+"/link")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(tree + "/link")
	for line, want := range map[string]string{
		"volume set TREE/work --copies 2": "asked for [proj]", "volume delete TREE/work/": "asked for [proj]", "volume snapshot . a/b": "asked for [proj a/b]",
		"fsck TREE other TREE/work": "asked for [root other proj]", "df nosuch": "no such volume",
		"volume delete --force TREE/work/sub": "no volume has its root there", "volume delete TREE/twice": "it may mean",
	} {
		if _, said, exit := answered(t, placed{tree: tree}, strings.ReplaceAll(line, "TREE", tree)); exit != 125 || !strings.Contains(said, want) {
			t.Errorf("unum %s: code %d, %q, want %q", line, exit, said, want)
		}
	}
	if out, said, _ := answered(t, placed{tree: tree}, "df "+tree+"/work"); !strings.Contains(out, "\nproj ") || strings.Contains(out, "\nroot ") {
		t.Errorf("df of one volume:\n%s%s", out, said)
	}
}
