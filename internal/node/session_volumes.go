package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/node/datadir"
)

// openSessionVolumes adds what storage and client nodes have in common to cfg, and builds the layer.
func (n *Node) openSessionVolumes(cfg sessionfs.Config) (*sessionfs.Tree, error) {
	const owner = "session volumes"
	cfg.Entry, cfg.SetAside, cfg.Log = n.catalog.MountEntry, n.fs.lost.Put, n.part("sessionfs")
	cfg.Copies = copies.Config{Dir: n.cfg.dir().Join(datadir.DirVersions),
		Limit:   func() int64 { return n.fs.cache.Room(owner) },
		Reserve: func(bytes int64) { n.fs.cache.Reserve(owner, bytes) }}
	return sessionfs.New(cfg)
}

// jobFiles is the file system as jobs use it. They are built before the mount's layers.
type jobFiles struct {
	*client.Tree
	parts *fileParts
}

// Secure is sessionfs.Tree.Secure.
func (j jobFiles) Secure(ctx context.Context, since clock.Instant) error {
	return j.parts.sessions.Secure(ctx, since)
}

// Local implements migrate.Tree.
func (j jobFiles) Local(shown ids.Inode) bool { return j.parts.sessions.IsOpen(shown.Shown()) }
