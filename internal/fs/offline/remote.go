package offline

import (
	"context"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

// cluster implements localcopy.Remote with the file system client.
type cluster struct {
	*inproc.Tree
	client  *client.Tree
	volume  ids.Volume
	demands *atomic.Int64
	since   atomic.Int64 // the clock.Instant at which the volume last connected
}

// ReadAt lets the programs that wait for the link go first.
func (c *cluster) ReadAt(ctx context.Context, ino ids.Inode, p []byte, off int64) (int, error) {
	for ctx.Value(backgroundKey{}) != nil && c.demands.Load() > 0 && ctx.Err() == nil {
		clock.Sleep(ctx, fetchAgain)
	}
	return c.Tree.ReadAt(ctx, ino, p, off)
}

func (c *cluster) Entries(ctx context.Context, dir ids.Inode) ([]meta.Dirent, error) {
	return c.client.Entries(ctx, dir)
}

func (c *cluster) Readlink(ctx context.Context, ino ids.Inode) (string, error) {
	return c.client.Target(ctx, ino)
}

func (c *cluster) Lease(ctx context.Context, ino ids.Inode, writeBack bool) (meta.Attr, uint64, error) {
	return c.client.Lease(ctx, ino, writeBack)
}

func (c *cluster) Leased(ino ids.Inode) (meta.Attr, uint64) { return c.client.Leased(ino) }

func (c *cluster) Flush(ctx context.Context) error {
	return c.client.SecureVolume(ctx, c.volume, clock.Instant(c.since.Load()))
}

func (c *cluster) Lost() bool {
	return c.client.Started(c.volume) && c.client.LostSince(c.volume, clock.Instant(c.since.Load()))
}

func (c *cluster) Begin(ctx context.Context) (localcopy.Batch, error) {
	return c.client.Begin(ctx, c.volume)
}

func (c *cluster) LastCommit(ctx context.Context) (uint64, error) {
	return c.client.LastCommit(ctx, c.volume)
}
