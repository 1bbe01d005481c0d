package create

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// source is the cluster as the repository sees it. It implements repo.Cluster through the control API.
type source struct {
	cluster  *volumeio.Cluster
	progress repo.Progress
}

func (s *source) ID() string { return s.cluster.ID }

func toSnapshot(s *api.Snapshot, number uint32) repo.Snapshot {
	return repo.Snapshot{Snapshot: archive.Snapshot{Name: s.Name, Time: s.Taken.AsTime().UnixNano()},
		Volume: s.Volume, Number: number, Files: s.Files, Bytes: s.Bytes}
}

func (s *source) Capture(ctx context.Context, snapshot string, secrets bool) (*repo.Capture, error) {
	volumes, err := s.cluster.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	document, exported, err := exportDefinitions(ctx, s.cluster.Client, snapshot, secrets)
	if err != nil {
		return nil, err
	}
	for _, line := range exported.Omitted {
		s.progress.Notef("not in the backup: %s", line)
	}
	for _, node := range exported.Without {
		s.progress.Notef("no answer from %v: the last few seconds of changes made there may be missing from the backup", ids.Node(node))
	}
	out := &repo.Capture{Mount: s.cluster.Mount, Definitions: document, Paths: map[uint32]string{}}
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
	later, err := s.cluster.Volumes(ctx)
	out.Lost = lostVolumes(volumes, later, s.cluster.Mount)
	return out, err
}

// exportDefinitions returns the cluster's definitions, and takes a snapshot of every volume. With secrets, the document
// holds them unencrypted.
func exportDefinitions(ctx context.Context, c *api.Client, snapshot string, secrets bool) (document []byte, summary *api.ExportSummary, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Backups.Export(ctx, &api.ExportDefinitionsRequest{Snapshot: snapshot, Secrets: secrets})
	if err != nil {
		return nil, nil, err
	}
	for summary == nil {
		r, err := stream.Recv()
		if err != nil {
			return nil, nil, err
		}
		document, summary = append(document, r.Data...), r.Summary
	}
	return document, summary, nil
}

// lostVolumes returns the skipped volumes that were mounted before and after the export. The others were being created
// or deleted, or are a recovery's placeholders. A mirror is never lacking, because its source site has the files.
func lostVolumes(skipped, later map[string]*api.Volume, mount string) (lost []repo.Volume) {
	for _, name := range slices.Sorted(maps.Keys(skipped)) {
		if v, l := skipped[name], later[name]; v.State == "mounted" && l.GetState() == "mounted" && l.Id == v.Id && v.MirrorOf == "" && l.MirrorOf == "" {
			at, _ := volumeio.Below(mount, string(v.Mount))
			lost = append(lost, repo.Volume{Number: v.Id, Name: name, Path: []byte(at)})
		}
	}
	return lost
}

func (s *source) Snapshots(ctx context.Context) (all []repo.Snapshot, err error) {
	list, err := s.cluster.Snapshots(ctx)
	for _, snapshot := range list {
		all = append(all, toSnapshot(snapshot.Snapshot, snapshot.Number))
	}
	return all, err
}

func (s *source) DeleteSnapshot(ctx context.Context, volume, name string) error {
	return volumeio.DropSnapshot(ctx, s.cluster.Client, volume, name)
}

func (s *source) Send(ctx context.Context, volume, snapshot, since string, omit func(path string)) io.Reader {
	return volumeio.OpenOmitting(ctx, s.cluster.Client, &api.SendRequest{Volume: volume, Snapshot: snapshot, Since: since, Shallow: true, Omit: omit != nil}, omit)
}
