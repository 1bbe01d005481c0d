package volumes

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
)

// sendSize is how many bytes of a backup go into one message to the command that asks for it.
const sendSize = 256 << 10

// pieces sends what is written to it.
type pieces struct {
	out grpc.ServerStreamingServer[api.SendResponse]
}

func (p pieces) Write(b []byte) (int, error) { // which is encoded when Send returns
	return len(b), p.out.Send(&api.SendResponse{Data: b})
}

// source returns a volume for backups, and its snapshots of those names.
func (sv *Service) source(ctx context.Context, what, name string, snapshots ...string) (src archive.Source, ss []meta.Snapshot, err error) {
	if err := sv.cfg.Callers.RequireAdmin(ctx, what); err != nil {
		return src, nil, err
	}
	v, err := sv.snapshotVolume(ctx, name)
	if err != nil {
		return src, nil, err
	}
	if err := sv.cfg.Replicas.Sync(ctx, v.ID); err != nil {
		return src, nil, err
	}
	src = archive.Source{Volume: v.ID, Name: v.Name, Blocks: sv.cfg.Blocks, Look: func(f func(meta.View) error) error { return sv.cfg.Replicas.Read(ctx, v.ID, f) }}
	var all []meta.Snapshot
	if err := src.Look(func(now meta.View) (err error) { all, err = now.Snapshots(); return err }); err != nil {
		return src, nil, err
	}
	for _, s := range snapshots {
		i := slices.IndexFunc(all, func(x meta.Snapshot) bool { return x.Name == s })
		if i < 0 {
			return src, nil, errs.E(errs.NotFound, "", "", "the volume has no snapshot %s", s).WithRemedy("unum volume snapshots %s", v.Name)
		}
		ss = append(ss, all[i])
	}
	return src, ss, nil
}

// Send streams a backup of a volume.
func (sv *Service) Send(req *api.SendRequest, out grpc.ServerStreamingServer[api.SendResponse]) error {
	fail := func(err error) error { return errs.Wrap(err, "send volume", req.Volume) }
	names := []string{req.Snapshot}
	if req.Since != "" {
		names = append(names, req.Since)
	}
	src, ss, err := sv.source(out.Context(), "send volume", req.Volume, names...)
	if err != nil {
		return fail(err)
	}
	var since *meta.Snapshot
	if len(ss) > 1 {
		since = &ss[1]
		if since.ID >= ss[0].ID && !req.Back {
			return fail(errs.E(errs.Invalid, "", "", "snapshot %s is not older than %s", since.Name, ss[0].Name).WithRemedy("unum volume snapshots %s", req.Volume))
		}
	}
	set := sv.cfg.Catalog.Settings(src.Volume)
	if req.CheckUserQuotas && since != nil && since.ID > ss[0].ID {
		name := func(uid uint32) string {
			return cmp.Or(sv.cfg.People().Name(idmap.User, uid), fmt.Sprint(sv.cfg.People().ToLocal.Of(idmap.User, uid)))
		}
		if err := archive.CheckUserQuotas(out.Context(), src, ss[0], *since, set.Limits(), name); err != nil {
			return err
		}
	}
	if since != nil && since.ID > ss[0].ID {
		sv.recordRollback(out.Context(), src.Volume, *since)
	}
	src.Settings = &archive.Settings{Copies: uint32(set.Copies), Quota: set.Quota, Compressed: set.Compressed, Offline: set.Offline, Session: set.Session,
		FileQuota: set.FileQuota, UserQuota: set.UserQuota, UserFileQuota: set.UserFileQuota, Users: set.Users, Require: set.Require}
	if set.EC.Valid() {
		src.Settings.EC = set.EC.String()
	}
	if src.Shallow = req.Shallow; req.Omit {
		src.Omit = func(path string) { _ = out.Send(&api.SendResponse{Omitted: []byte(path)}) } // a failure ends the stream
	}
	w := bufio.NewWriterSize(pieces{out}, sendSize)
	if err := archive.Send(out.Context(), w, src, ss[0], since); err != nil {
		return fail(err)
	}
	return w.Flush()
}

// Compare looks for a difference between two snapshots.
func (sv *Service) Compare(ctx context.Context, req *api.CompareRequest) (*api.CompareResponse, error) {
	src, ss, err := sv.source(ctx, "compare volume", req.Volume, req.Snapshot, req.Since)
	if err != nil {
		return nil, errs.Wrap(err, "compare volume", req.Volume)
	}
	path, differs, err := archive.Differ(ctx, src, ss[1], ss[0])
	if err != nil {
		return nil, errs.Wrap(err, "compare volume", req.Volume)
	}
	return &api.CompareResponse{Path: []byte(path), Differs: differs}, nil
}

// Unexplained looks for a change in a received snapshot that the backup's outline does not have.
func (sv *Service) Unexplained(ctx context.Context, req *api.CompareRequest, owners idmap.Way, outline io.Reader) (*api.CompareResponse, error) {
	src, ss, err := sv.source(ctx, "compare volume", req.GetVolume(), req.GetSnapshot(), cmp.Or(req.GetSince(), req.GetSnapshot()))
	if err != nil {
		return nil, err
	}
	var since *meta.Snapshot
	if req.Since != "" {
		since = &ss[1]
	}
	path, found, err := archive.Unexplained(ctx, src, since, ss[0], owners, outline)
	return &api.CompareResponse{Path: []byte(path), Differs: found}, err
}
