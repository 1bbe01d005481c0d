package usermount

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/catalog"
)

// OfflineVolumes returns an offline.Config.Volumes that builds its map only after a change.
func OfflineVolumes(cat *catalog.Catalog) func() map[ids.Volume]offline.Volume {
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

// probedNodes is how many storage nodes a probe asks, so that a stalled one does not look like a weak link.
const probedNodes = 3

// ProbeServers returns when the first server node has answered.
func ProbeServers(ctx context.Context, ep *rpc.Endpoint, cat *catalog.Catalog) error {
	answers, asked := make(chan error, probedNodes), 0
	for _, peer := range cat.StorageNodes() {
		if asked < probedNodes && ep.Connected(peer) {
			asked++
			go func() {
				_, err := ep.Call(ctx, peer, server.MethodWhere, server.Caller{Group: ids.RootGroup}, nil, &server.WhereReply{})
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

// lastFlushLimit bounds the flush after a client node has unmounted.
const lastFlushLimit = 3 * time.Second

// FollowVolumes drops deleted volumes until ctx ends. It then flushes the pending changes, or saves them for
// unum lost.
func FollowVolumes(ctx context.Context, cat *catalog.Catalog, files *client.Tree) error {
	for ctx.Err() == nil {
		changed := cat.Changed()
		for _, v := range files.Volumes() {
			if cat.Deleted(v) {
				files.Drop(v)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	files.FlushOrSave(lastFlushLimit)
	return nil
}
