package volumes

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/member/catalog"
)

// snapshotVolume returns the volume of that name, whose snapshots are asked for.
func (sv *Service) snapshotVolume(ctx context.Context, name string) (state.Volume, error) {
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return state.Volume{}, stateclient.NoResponse(err)
	}
	return sv.knownVolume(name)
}

// knownVolume is snapshotVolume without the read barrier.
func (sv *Service) knownVolume(name string) (state.Volume, error) {
	v, err := sv.cfg.State.View().VolumeNamed(name)
	if errs.Has(err, errs.NotFound) {
		err = errs.E(errs.NotFound, "", "", "there is no such volume").WithRemedy("unum volume list")
	}
	return v, err
}

// validSnapshot refuses what people could not type, or would not see, as the name of a directory.
func validSnapshot(name string) error {
	if err := meta.CheckName(name); err != nil || !utf8.ValidString(name) || strings.HasPrefix(name, ".") || strings.HasPrefix(name, "-") ||
		strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsGraphic(r) }) {
		return errs.E(errs.Invalid, "", "", "a snapshot name must be a valid file name, contain only visible characters, and not begin with . or -")
	}
	return nil
}

// showSnapshot says what the control API says of one; at is where its volume is.
func showSnapshot(v state.Volume, at string, s meta.Snapshot) *api.Snapshot {
	out := &api.Snapshot{Volume: api.Text(v.Name), Name: api.Text(s.Name), Taken: timestamppb.New(time.Unix(0, s.Time)), Files: s.Inodes - min(s.Inodes, 1), Bytes: s.Bytes}
	if at != "" {
		out.Path = []byte(path.Join(at, snapshot.Name, s.Name))
	}
	return out
}

// maxUnique is how many names are tried for a snapshot that may have another one.
const maxUnique = 64

// Snapshot creates a snapshot of a volume.
func (sv *Service) Snapshot(ctx context.Context, req *api.SnapshotRequest) (*api.SnapshotResponse, error) {
	fail := func(err error) (*api.SnapshotResponse, error) {
		return nil, errs.Wrap(err, "create a snapshot of volume", req.Volume)
	}
	if err := validSnapshot(req.Name); err != nil {
		return fail(err)
	}
	if err := sv.cfg.Callers.RequireAdmin(ctx, "make snapshot"); err != nil {
		return fail(err)
	}
	v, err := sv.snapshotVolume(ctx, req.Volume)
	if err != nil {
		return fail(err)
	}
	taken := time.Now()
	if req.Taken != nil {
		taken = req.Taken.AsTime()
	}
	r, err := sv.takeSnapshot(ctx, v, req.Name, taken, req.Unique)
	if err != nil {
		return fail(err)
	}
	finding, cancel := context.WithTimeout(ctx, finishLimit)
	defer cancel()
	resp := &api.SnapshotResponse{Snapshot: showSnapshot(v, sv.Path(finding, v), r.Snapshot), Without: sv.missed(r)}
	if req.Nested {
		if err := sv.snapshotNested(ctx, v.ID, req.Unique, resp); err != nil {
			return nil, err
		}
	}
	return resp, nil
}

// takeSnapshot takes a snapshot of one volume. With unique, it changes a name that is in use.
func (sv *Service) takeSnapshot(ctx context.Context, v state.Volume, name string, taken time.Time, unique bool) (r server.SnapshotReply, err error) {
	if err := sv.flushOwn(ctx, v.ID); err != nil {
		return r, err
	}
	ctx, cancel := context.WithTimeout(ctx, finishLimit)
	defer cancel()
	q := server.SnapshotRequest{Caller: server.Caller{Group: v.ID.Group()}, Name: name, Time: taken.UnixNano()}
	for i := 2; ; i++ {
		if _, err = sv.cfg.Replicas.CallLeader(ctx, v, server.MethodSnapshot, q, &r); !unique || !errs.Has(err, errs.Exists) || i > maxUnique {
			break
		}
		q.Name = fmt.Sprintf("%s-%d", name, i)
	}
	switch errs.ClassOf(err) {
	case errs.Exists:
		err = errs.E(errs.Exists, "", "", "the volume already has a snapshot %s, or is still deleting one of that name", name).WithRemedy("unum volume snapshots %s, and choose another name; or unum volume snapshot --delete %s %s", v.Name, v.Name, name)
	case errs.TooLarge:
		err = errs.E(errs.TooLarge, "", "", "the volume already has %d snapshots", meta.MaxSnapshots).WithRemedy("unum volume snapshots %s; unum volume snapshot --delete %s SNAPSHOT", v.Name, v.Name)
	}
	return r, err
}

// flushOwn flushes this node's changes before a snapshot. Around an outage, the leader may get the request and yet not
// reach this node, and would then leave out the caller's own writes.
func (sv *Service) flushOwn(ctx context.Context, v ids.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, finishLimit)
	defer cancel()
	return errs.Wrap(sv.cfg.Files.SettleVolume(ctx, v), "flush this node's changes", "")
}

// missed lists the nodes whose last changes a snapshot may lack.
func (sv *Service) missed(r server.SnapshotReply) (nodes []uint64) {
	for _, p := range r.Without {
		if sv.cfg.Catalog.Known()[p].Role != state.RoleClient || sv.cfg.Tracker.Alive(p) { // a client may be away for weeks
			nodes = append(nodes, uint64(p))
		}
	}
	return nodes
}

// snapshotPage is the size in bytes beyond which a page takes no further volume's snapshots.
const snapshotPage = 2 << 20

// ListSnapshots lists the snapshots of one volume, or of all.
func (sv *Service) ListSnapshots(ctx context.Context, req *api.ListSnapshotsRequest) (*api.ListSnapshotsResponse, error) {
	out, err := sv.listSnapshots(ctx, req)
	return out, errs.Wrap(err, "list snapshots", req.Volume)
}

func (sv *Service) listSnapshots(ctx context.Context, req *api.ListSnapshotsRequest) (*api.ListSnapshotsResponse, error) {
	out := &api.ListSnapshotsResponse{}
	if req.Volume != "" {
		v, err := sv.snapshotVolume(ctx, req.Volume)
		if err != nil {
			return nil, err
		}
		at := sv.Path(ctx, v)
		if err = sv.cfg.Replicas.Sync(ctx, v.ID); err == nil {
			out.Snapshots, err = sv.showSnapshots(ctx, v, at)
		}
		return out, errs.Wrap(err, "volume", v.Name)
	}
	all, next, err := sv.currentPage(ctx, req.First)
	if err != nil {
		return nil, err
	}
	var volumes []state.Volume
	var numbers []ids.Volume
	paths, above := map[ids.Volume]string{}, path.Clean(string(req.Above))+"/"
	for i, at := range sv.paths(ctx, all) {
		// A volume in another state may have no replicas.
		if v := all[i]; v.State == state.VolumeMounted && !catalog.Lost(&v, sv.cfg.Catalog.Known()) &&
			(len(req.Above) == 0 || at != "" && strings.HasPrefix(above, at+"/")) {
			volumes, numbers, paths[v.ID] = append(volumes, v), append(numbers, v.ID), at
		}
	}
	if err := sv.cfg.Replicas.SyncEach(ctx, numbers); err != nil {
		return nil, err
	}
	size := 0
	for some := range slices.Chunk(volumes, volumesAtOnce) {
		lists := make([][]*api.Snapshot, len(some))
		if err := eachVolume(some, func(i int, v state.Volume) (err error) {
			if lists[i], err = sv.showSnapshots(ctx, v, paths[v.ID]); sv.cfg.Catalog.Deleted(v.ID) {
				return nil
			}
			return errs.Wrap(err, "volume", v.Name)
		}); err != nil {
			return nil, err
		}
		for i, list := range lists {
			size += proto.Size(&api.ListSnapshotsResponse{Snapshots: list})
			if req.First != nil && size > snapshotPage && len(out.Snapshots) > 0 {
				out.Next = uint32(some[i].ID)
				return out, nil
			}
			out.Snapshots = append(out.Snapshots, list...)
		}
	}
	out.Next = next
	return out, nil
}

// showSnapshots lists the snapshots of a volume that is mounted at a path, without a read barrier.
func (sv *Service) showSnapshots(ctx context.Context, v state.Volume, at string) (list []*api.Snapshot, err error) {
	err = sv.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) error {
		all, err := now.Snapshots()
		if list = nil; err != nil || len(all) == 0 {
			return err
		}
		changed, err1 := now.LastChanged()
		used, err2 := server.InUse(now)
		list = make([]*api.Snapshot, len(all))
		for i, s := range all {
			list[i] = showSnapshot(v, at, s)
			list[i].Unchanged = !used && s.ID > changed
		}
		return cmp.Or(err1, err2)
	})
	return list, err
}

// DeleteSnapshot deletes a snapshot.
func (sv *Service) DeleteSnapshot(ctx context.Context, req *api.DeleteSnapshotRequest) (*api.DeleteSnapshotResponse, error) {
	fail := func(err error) (*api.DeleteSnapshotResponse, error) {
		return nil, errs.Wrap(err, "delete snapshot", req.Name)
	}
	if err := sv.cfg.Callers.RequireAdmin(ctx, "delete snapshot"); err != nil {
		return fail(err)
	}
	v, err := sv.snapshotVolume(ctx, req.Volume)
	if err != nil {
		return fail(errs.Wrap(err, "volume", req.Volume))
	}
	if req.Nested { // first, because only the outer snapshot leads to them
		err = sv.deleteNested(ctx, v, req.Name)
	}
	if err == nil {
		err = sv.dropSnapshot(ctx, v, req.Name)
	}
	if err != nil {
		return fail(err)
	}
	return &api.DeleteSnapshotResponse{}, nil
}

func (sv *Service) dropSnapshot(ctx context.Context, v state.Volume, name string) error {
	ctx, cancel := context.WithTimeout(ctx, finishLimit)
	defer cancel()
	twice, err := sv.cfg.Replicas.CallLeader(ctx, v, server.MethodDropSnapshot, server.DropSnapshotRequest{Caller: server.Caller{Group: v.ID.Group()}, Name: name}, nil)
	switch {
	case errs.Has(err, errs.NotFound) && twice:
		err = nil
	case errs.Has(err, errs.NotFound):
		err = errs.E(errs.NotFound, "", "", "volume %s has no such snapshot", v.Name).WithRemedy("unum volume snapshots %s", v.Name)
	}
	return err
}

// noSnapshots is an error of class NotEmpty if a volume has snapshots: they would go with it.
func (sv *Service) noSnapshots(ctx context.Context, v state.Volume) error {
	if err := sv.cfg.Replicas.Sync(ctx, v.ID); err != nil {
		return err
	}
	return sv.cfg.Replicas.Read(ctx, v.ID, func(now meta.View) error {
		ss, err := now.Snapshots()
		if err == nil && len(ss) > 0 {
			err = errs.E(errs.NotEmpty, "", "", "the volume has snapshots; the newest is %s", ss[len(ss)-1].Name).WithRemedy("unum volume delete --force %s, which also deletes the snapshots", v.Name)
		}
		return err
	})
}
