package node

import (
	"context"
	"fmt"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/volume/usermount"
)

// openOffline builds the layer with which a user works without a network.
func (n *Node) openOffline(u *usermount.User, files *client.Tree) (*offline.Tree, error) {
	return offline.New(offline.Config{
		Client: files, Probe: n.probeStorage, WeakDelay: n.cfg.WeakLink, User: u.Name, Machine: n.cfg.Hostname, Log: n.part("offline"),
		FS: n.cfg.FS, Dir: n.cfg.dir().Join(datadir.DirOffline, fmt.Sprint(u.UID)),
		Limit: n.fs.cache.Limit, Reserve: func(bytes int64) { n.fs.cache.Reserve("offline", bytes) },
		Deleted: n.catalog.Deleted,
		Conflicted: func(volume string, added int) {
			n.terminals.Tell(u.Account.UID, fmt.Sprintf("New conflicts between your offline changes and the cluster's, in volume %s: %d\nRun unum conflicts on %s.", volume, added, n.cfg.Hostname))
		},
		Rights: func() meta.User {
			id := u.IDs()
			return meta.User{UID: id.UID, GID: id.GID, Groups: id.Groups}
		},
		Volumes: offlineVolumes(n.catalog),
	})
}

// offlineVolumes returns an offline.Config.Volumes that builds its map only after a change.
func offlineVolumes(cat *catalog.Catalog) func() map[ids.Volume]offline.Volume {
	var mu sync.Mutex
	var listed *state.Volumes
	var all map[ids.Volume]offline.Volume
	return func() map[ids.Volume]offline.Volume {
		mu.Lock()
		defer mu.Unlock()
		if now := cat.Volumes(); now != listed {
			listed, all = now, map[ids.Volume]offline.Volume{}
			for _, v := range catalog.WithRoot(*now) {
				all[v.ID] = offline.Volume{Name: v.Name, Allowed: cat.Settings(v.ID).Offline}
			}
		}
		return all
	}
}

// offlineTree returns that layer, or nil if no user has the mount.
func (n *Node) offlineTree() *offline.Tree {
	if n.fs.user != nil {
		if s := n.fs.user.Stack(); s != nil {
			return s.Offline
		}
	}
	return nil
}

// probedNodes is how many storage nodes a probe asks, so that a stalled one does not look like a weak link.
const probedNodes = 3

// probeStorage returns when the first storage node has answered.
func (n *Node) probeStorage(ctx context.Context) error {
	answers, asked := make(chan error, probedNodes), 0
	for _, peer := range n.catalog.StorageNodes() {
		if asked < probedNodes && n.ep.Connected(peer) {
			asked++
			go func() {
				_, err := n.ep.Call(ctx, peer, server.MethodWhere, server.Caller{Group: ids.RootGroup}, nil, &server.WhereReply{})
				if errs.Has(err, errs.NotLeader) { // it has answered that it has no replica
					err = nil
				}
				answers <- err
			}()
		}
	}
	err := errs.Unavailable.Err()
	for ; asked > 0 && err != nil; asked-- {
		err = <-answers
	}
	return err
}
