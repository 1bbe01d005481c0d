package console

import (
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// snapshotTime is the layout of a snapshot's default name, as in unum volume snapshot.
const snapshotTime = "2006-01-02T15:04:05"

// In these types, Path is an encoded filePath, or empty if it is not known.

type capacity struct {
	view.RoomJSON
	Used    uint64   `json:"used_bytes"`
	Volumes []volume `json:"volumes"`
}

type volume struct {
	view.VolumeRoomJSON
	Path string `json:"path"`
}

type snapshot struct {
	view.SnapshotJSON
	Path string `json:"path"`
}

type share struct {
	Name      string   `json:"name"`
	Path      string   `json:"path"`
	Protocols []string `json:"protocols"`
	ReadOnly  bool     `json:"read_only"`
	Public    bool     `json:"public"`
	CORS      []string `json:"cors,omitempty"`
	Allow     []string `json:"allow,omitempty"`
	Address   string   `json:"address,omitempty"`
	Servers   []string `json:"servers,omitempty"`
	Problems  []string `json:"problems,omitempty"`
}

// encodePath converts a path of the control API, which begins with the mount point.
func (s *Server) encodePath(mounted []byte) string {
	p, ok := belowMount(s.cfg.Mount, string(mounted))
	if !ok {
		return ""
	}
	return p.encoded()
}

func getCapacity(r *request) (any, error) {
	room, err := api.AllRoom(r.ctx, r.client.Volumes)
	if err != nil {
		return nil, err
	}
	c := capacity{RoomJSON: view.ToRoomJSON(room), Used: room.Used, Volumes: []volume{}}
	for _, v := range c.RoomJSON.Volumes {
		c.Volumes = append(c.Volumes, volume{v, r.server.encodePath([]byte(v.Mount))})
	}
	return c, nil
}

// snapshotsOf returns the snapshots of the volumes at or above a path, or else of all, the newest first.
func snapshotsOf(r *request, above string) ([]*api.Snapshot, error) {
	all, err := api.AllSnapshots(r.ctx, r.client.Volumes, &api.ListSnapshotsRequest{Above: []byte(above)})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(all, func(a, b *api.Snapshot) int { return b.Taken.AsTime().Compare(a.Taken.AsTime()) })
	return all, nil
}

func listSnapshots(r *request) (any, error) {
	all, err := snapshotsOf(r, "")
	rows := []snapshot{}
	for _, s := range all {
		rows = append(rows, snapshot{view.ToSnapshotJSON(s), r.server.encodePath(s.Path)})
	}
	return rows, err
}

func createSnapshot(r *request) (any, error) {
	req := &api.SnapshotRequest{Volume: r.query.Get("volume"), Name: r.query.Get("name"), Nested: true}
	if req.Name == "" {
		req.Name, req.Unique = r.server.cfg.Clock.Wall().In(time.Local).Format(snapshotTime), true
	}
	resp, err := r.client.Volumes.Snapshot(r.ctx, req)
	if err != nil {
		return nil, err
	}
	result := outcome{Text: "took the snapshot " + resp.Snapshot.GetName()}
	for _, n := range resp.Without {
		result.Warnings = append(result.Warnings, fmt.Sprintf("%v did not answer, so the snapshot lacks the changes that it had not flushed", ids.Node(n)))
	}
	return result, nil
}

func deleteSnapshot(r *request) (any, error) {
	_, err := r.client.Volumes.DeleteSnapshot(r.ctx, &api.DeleteSnapshotRequest{Volume: r.query.Get("volume"), Name: r.query.Get("name"), Nested: true})
	return outcome{Text: "the snapshot was deleted"}, err
}

func listBackups(r *request) (any, error) {
	resp, err := r.client.Backups.Status(r.ctx, &api.BackupStatusRequest{})
	return view.ToBackupDestinationsJSON(resp), err
}

func listShares(r *request) (any, error) {
	resp, err := r.client.Shares.List(r.ctx, &api.ListSharesRequest{})
	rows := []share{}
	for _, s := range resp.GetShares() {
		row := share{Name: s.Name, Path: r.server.encodePath(s.Path), Protocols: []string{}, ReadOnly: s.ReadOnly, Public: s.Public, CORS: s.Cors,
			Allow: s.Allow, Address: s.Address, Problems: s.Problems}
		for i, served := range []bool{s.Nfs, s.S3, s.Webdav} {
			if served {
				row.Protocols = append(row.Protocols, []string{"NFS", "S3", "WebDAV"}[i])
			}
		}
		for _, server := range s.Servers {
			row.Servers = append(row.Servers, ids.Node(server.Node).String())
		}
		rows = append(rows, row)
	}
	return rows, err
}
