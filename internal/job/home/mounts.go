package home

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// chooseMounts follows chooseRoot. Paths outside the shared file system are this node's, or those of the named one.
func (r *run) chooseMounts(ctx context.Context) (err error) {
	var host ids.Node
	if len(r.ask.Mounts) == 0 {
		return nil
	} else if r.ask.Transaction != "" || r.ask.Root == "" {
		return errs.E(errs.Invalid, "", "", "mounts need an image, and cannot be part of a transaction")
	} else if r.ask.On != "" {
		if host, err = r.h.cfg.Resolve(r.ask.On); err != nil {
			return err
		}
	}
	return r.h.SetMounts(ctx, &r.l, r.ask.Mounts, host)
}

// SetMounts gives a prepared launch its mounts. host has those outside the shared file system; 0 means this node.
func (h *Home) SetMounts(ctx context.Context, l *proto.Launch, list []jobstate.Mount, host ids.Node) error {
	if !l.Root.Layered() {
		return errs.E(errs.Invalid, "", "", "mounts need an image from a registry")
	}
	if err := mounts.Check(list); err != nil {
		return err
	}
	if err := mounts.CheckMovable(list); err != nil && l.Every > 0 {
		return errs.Wrap(err, "checkpoint the job", "")
	}
	switch paths := mounts.HostPaths(list); {
	case len(paths) == 0:
		host = 0
	case host == 0 && l.Client != 0:
		return errs.E(errs.NotSupported, "", "", "%s is on this client node, whose files jobs cannot see", paths[0]).WithRemedy("a path in /unum, or a named volume")
	case host == 0:
		host = h.cfg.Self
	}
	root := *l.Root // it may be a parent's
	root.Mounts, root.Host, l.Root = list, host, &root
	if len(mounts.Volumes(list)) == 0 {
		return nil
	}
	_, err := h.VolumeStore(ctx, proto.VolumeOwner(l), l.GID)
	return err
}

// Files returns the shared file system, once VolumeStore has succeeded.
func (h *Home) Files() *inproc.Tree { return h.cfg.Shelf.Files }

// VolumeStore creates the directory for the volumes of a user with these cluster IDs, and returns its path.
func (h *Home) VolumeStore(ctx context.Context, uid, gid uint32) (string, error) {
	if h.cfg.Shelf == nil {
		return "", checkpoint.ErrNoStore
	}
	return h.cfg.Shelf.UserDir(ctx, mounts.StoresName, uid, gid)
}
