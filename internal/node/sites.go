package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/snapshot"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/node/mirrors"
	"github.com/unum-os/unum/internal/node/sites"
)

// openSites builds the links to other clusters, and the mirrors.
func (n *Node) openSites(*cleanup) error {
	f := &n.fs
	n.sites = sites.New(sites.Config{
		Self: n.id, Key: f.key, Log: n.part("sites"), Clock: n.cfg.Clock, RPC: n.ep, State: n.state, Catalog: n.catalog, Callers: n.callers, Gate: n.gate,
	})
	n.mirrors = mirrors.New(mirrors.Config{
		Self: n.id, Log: n.part("mirrors"), Clock: n.cfg.Clock, RPC: n.ep, State: n.state, Catalog: n.catalog, Replicas: n.replicas, Callers: n.callers,
		Sites: n.sites, Volumes: f.volumes, Blocks: f.blocks, Tree: f.tree, Files: f.direct, People: f.people.Map,
	})
	api.RegisterSitesServer(n.calls, n.sites)
	api.RegisterMirrorsServer(n.calls, n.mirrors)
	return nil
}

// mirrorRoot returns procfs.Config.MirrorRoot.
func (n *Node) mirrorRoot(snapshots *snapshot.Tree) func(context.Context, ids.Volume) (vfs.Entry, error) {
	return func(ctx context.Context, v ids.Volume) (vfs.Entry, error) {
		if !n.catalog.IsMirror(v) {
			return vfs.Entry{}, errs.Stale.Err()
		}
		return snapshots.MirrorRoot(ctx, v)
	}
}
