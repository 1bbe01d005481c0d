package imageserver

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// removedPrefix begins the name of a volume that is being deleted, so that no job finds a part of it.
const removedPrefix = ".removed-"

// maxDepth bounds the nesting of the directories that are deleted.
const maxDepth = 2048

// VolumeStore implements api.ImagesServer.
func (s *Server) VolumeStore(ctx context.Context, _ *api.VolumeStoreRequest) (*api.VolumeStoreResponse, error) {
	dir, err := s.Home.VolumeStore(ctx, api.Peer(ctx).UID, api.Peer(ctx).GID)
	return &api.VolumeStoreResponse{Directory: dir}, err
}

// RemoveVolumes implements api.ImagesServer. Users cannot delete the files of their containers' other accounts themselves.
func (s *Server) RemoveVolumes(ctx context.Context, req *api.RemoveVolumesRequest) (*api.RemoveVolumesResponse, error) {
	if _, err := s.VolumeStore(ctx, nil); err != nil {
		return nil, err
	}
	if err := s.checkUnused(ctx, req.Names); err != nil {
		return nil, err
	}
	r, resp := remover{s.Home.Files(), api.Peer(ctx).UID}, &api.RemoveVolumesResponse{}
	store, err := r.Resolve(ctx, meta.Attr{Ino: ids.RootInode}, []string{mounts.StoresName, fmt.Sprint(r.uid)}, nil)
	if err != nil {
		return nil, err
	}
	for _, name := range req.Names {
		if found, err := r.removeVolume(ctx, store.Ino, name); err != nil {
			return nil, errs.Wrap(err, "remove the volume", name)
		} else if found {
			resp.Removed = append(resp.Removed, name)
		}
	}
	return resp, r.Sync(ctx, store.Ino)
}

// checkUnused looks for records with one of the caller's images and the first two fields of a jobstate.Mount.
func (s *Server) checkUnused(ctx context.Context, names []string) (busy error) {
	images, err := s.Home.ImagesDir(ctx, api.LocalPeer(ctx))
	for _, name := range names {
		err = cmp.Or(err, mounts.CheckName(name))
	}
	if err != nil {
		return err
	}
	err = s.search(ctx, func(record []byte, kind, user any) {
		for _, name := range names {
			fields := slices.Concat(wire.MustMarshal(jobstate.VolumeMount), wire.MustMarshal(2), wire.MustMarshal(name))
			if busy == nil && bytes.Contains(record, fields) && bytes.Contains(record, []byte(images+"/")) {
				busy = errs.E(errs.Busy, "", "", "volume %s is used by %v %v", name, kind, user)
			}
		}
	})
	return cmp.Or(err, busy)
}

// remover deletes files with the rights of a user and that user's containers.
type remover struct {
	*inproc.Tree
	uid uint32
}

func (r remover) removeVolume(ctx context.Context, store ids.Inode, name string) (found bool, err error) {
	names, err := r.List(ctx, store)
	if err != nil {
		return false, err
	}
	names = slices.DeleteFunc(names, func(n string) bool {
		return !strings.HasPrefix(n, mounts.WorkPrefix(name)) && !strings.HasPrefix(n, mounts.WorkPrefix(mounts.LatePrefix+name))
	})
	removal := inproc.Removal{OtherVolume: errMountPoint, NameInErrors: true, Enter: func(dir meta.Attr, depth int) (bool, error) {
		return depth < maxDepth && r.owns(dir.Uid), nil
	}}
	for _, leftover := range append(names, removedPrefix+name, mounts.LatePrefix+name, mounts.OwnersPrefix+name) {
		if err := r.RemoveAll(ctx, store, leftover, removal); err != nil {
			return false, err
		}
	}
	_, err = r.LookupInVolume(ctx, store, name, errMountPoint)
	if errs.Has(err, errs.NotFound) {
		return false, nil
	} else if err == errMountPoint {
		return false, err
	}
	if err := r.Rename(ctx, store, name, store, removedPrefix+name); err != nil {
		return false, err
	}
	return true, r.RemoveAll(ctx, store, removedPrefix+name, removal)
}

var errMountPoint = errs.E(errs.Busy, "", "", "a volume of the shared file system is mounted there").WithRemedy("unum volume list")

func (r remover) owns(uid uint32) bool {
	first, count := container.Subordinate(r.uid)
	return r.uid == 0 || uid == r.uid || attrs.Range{First: first, Count: count}.Has(uid)
}
