package volumes

import (
	"context"
	"log/slog"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/tx"
)

// Transactions returns the node's transaction coordinator.
func (sp *Space) Transactions(cluster string, patience func() time.Duration, needs func(id string) bool, log *slog.Logger) *tx.Manager {
	cat := sp.cfg.Catalog
	return tx.New(tx.Config{Cluster: cluster, Self: sp.cfg.Self, Peers: sp.cfg.RPC, Host: sp.cfg.Replicas.Host(), Replicas: sp.cfg.Replicas,
		Blocks: sp.cfg.Blocks, RequireSpace: sp.require, Log: log,
		Patience: patience,
		Needs:    needs,
		Quota:    func(v ids.Volume) quota.Limits { return cat.Settings(v).Limits() },
		Deleted:  cat.Deleted,
		Removed:  func(p ids.Node) bool { m, known := cat.Known()[p]; return known && !m.State.Belongs() },
		Volumes: func(ctx context.Context) (all []ids.Volume, err error) {
			err = cat.Sync(ctx)
			for _, v := range cat.AllVolumes() {
				all = append(all, v.ID)
			}
			return all, err
		}})
}

// requireLimit bounds the wait for a collection when a transaction lacks space.
const requireLimit = 17 * time.Second

// require fails unless a volume has need bytes of free space, if necessary after a collection.
func (sp *Space) require(ctx context.Context, v ids.Volume, need uint64) error {
	if sp.of(v).free > client.Reserve+need {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requireLimit)
	defer cancel()
	if sp.reclaim(ctx, v, need, true) > client.Reserve+need {
		return nil
	}
	return errs.E(errs.NoSpace, "write", "", "the storage nodes' disks are full").WithRemedy("unum df")
}
