package backupcmd

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/backup/clusterdefs"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// queryLimit bounds a backup command's questions about the cluster and its volumes.
const queryLimit = 2 * time.Minute

// cluster implements repo.Cluster through the control API.
type cluster struct {
	client    *api.Client
	id, mount string
	progress  repo.Progress
}

func newCluster(ctx context.Context, client *api.Client, progress repo.Progress) (*cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	status, err := client.Node.Status(ctx, &api.StatusRequest{})
	if err != nil {
		return nil, err
	}
	return &cluster{client, status.Cluster, status.Mount, progress}, nil
}

func (c *cluster) ID() string { return c.id }

func toSnapshot(s *api.Snapshot, number uint32) repo.Snapshot {
	return repo.Snapshot{Snapshot: archive.Snapshot{Name: s.Name, Time: s.Taken.AsTime().UnixNano()},
		Volume: s.Volume, Number: number, Files: s.Files, Bytes: s.Bytes}
}

func (c *cluster) Capture(ctx context.Context, snapshot string, secrets bool) (*repo.Capture, error) {
	volumes, err := c.volumes(ctx)
	if err != nil {
		return nil, err
	}
	exported, err := clusterdefs.Export(ctx, c.client, snapshot, secrets)
	if err != nil {
		return nil, err
	}
	for _, line := range exported.Omitted {
		c.progress.Notef("not in the backup: %s", line)
	}
	for _, node := range exported.Without {
		c.progress.Notef("no answer from %v: the last few seconds of changes made there may be missing from the backup", ids.Node(node))
	}
	out := &repo.Capture{Mount: c.mount, Definitions: exported.Document, Paths: map[uint32]string{}}
	for _, v := range exported.Volumes {
		out.Snapshots = append(out.Snapshots, toSnapshot(v.Snapshot, v.Id))
		out.Paths[v.Id] = strings.TrimPrefix(string(v.Path), "/")
		delete(volumes, v.Name)
	}
	for _, v := range volumes {
		out.Skipped = append(out.Skipped, v.Id)
	}
	if slices.Sort(out.Skipped); len(out.Skipped) == 0 {
		return out, nil
	}
	later, err := c.volumes(ctx)
	out.Lost = lostVolumes(volumes, later, c.mount)
	return out, err
}

// lostVolumes returns the skipped volumes that were mounted before and after the export. The others were being created
// or deleted, or are a recovery's placeholders.
func lostVolumes(skipped, later map[string]*api.Volume, mount string) (lost []repo.Volume) {
	for _, name := range slices.Sorted(maps.Keys(skipped)) {
		if v, l := skipped[name], later[name]; v.State == "mounted" && l.GetState() == "mounted" && l.Id == v.Id {
			at, _ := below(mount, string(v.Mount))
			lost = append(lost, repo.Volume{Number: v.Id, Name: name, Path: []byte(at)})
		}
	}
	return lost
}

// volumes returns the cluster's volumes by name.
func (c *cluster) volumes(ctx context.Context) (map[string]*api.Volume, error) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	list, err := api.AllVolumes(ctx, c.client.Volumes, true)
	all := map[string]*api.Volume{}
	for _, v := range list {
		all[v.Name] = v
	}
	return all, err
}

func (c *cluster) Snapshots(ctx context.Context) (all []repo.Snapshot, err error) {
	volumes, err := c.volumes(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	list, err := api.AllSnapshots(ctx, c.client.Volumes, &api.ListSnapshotsRequest{})
	for _, s := range list {
		if v := volumes[s.Volume]; v != nil {
			all = append(all, toSnapshot(s, v.Id))
		}
	}
	return all, err
}

func (c *cluster) DeleteSnapshot(ctx context.Context, volume, name string) error {
	return volumeio.DropSnapshot(ctx, c.client, volume, name)
}

func (c *cluster) Send(ctx context.Context, volume, snapshot, since string, omit func(path string)) io.Reader {
	return volumeio.OpenOmitting(ctx, c.client, &api.SendRequest{Volume: volume, Snapshot: snapshot, Since: since, Shallow: true, Omit: omit != nil}, omit)
}
