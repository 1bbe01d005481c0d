package volumes

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/store/block"
)

// ForClients returns the storage that client nodes use through this node's leaders.
func (sp *Space) ForClients() server.Storage { return clientStorage{sp.cfg.Blocks, sp} }

type clientStorage struct {
	*block.Client
	sp *Space
}

func (s clientStorage) Room(v ids.Volume) (free uint64, limits quota.Limits) {
	return s.sp.of(v).free - client.Reserve, s.sp.cfg.Catalog.Settings(v).Limits()
}

func (s clientStorage) Reclaim(ctx context.Context, v ids.Volume, need uint64) uint64 {
	return s.sp.reclaim(ctx, v, need, false) - client.Reserve
}

func (s clientStorage) Above(ctx context.Context, v ids.Volume, fresh bool, f func(meta.View, ids.Inode) error) error {
	cfg := &s.sp.cfg
	if fresh && cfg.Catalog.MountEntry(v) == 0 {
		if err := cfg.Catalog.Sync(ctx); err != nil {
			return err
		}
	}
	entry := cfg.Catalog.MountEntry(v)
	if entry == 0 {
		return errs.E(errs.NotFound, "", "", "volume %d is not mounted", v)
	}
	if fresh {
		if err := cfg.Replicas.Sync(ctx, entry.Volume()); err != nil {
			return err
		}
	}
	return cfg.Replicas.View(entry.Volume(), func(view meta.View) error { return f(view, entry) })
}
