package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/member/datadir"
)

// openSessionVolumes adds what storage and client nodes have in common to cfg, and builds the layer.
func (n *Node) openSessionVolumes(cfg sessionfs.Config) (*sessionfs.Tree, error) {
	const owner = "session volumes"
	cfg.Entry, cfg.Lost, cfg.Log = n.catalog.MountEntry, n.fs.lost, n.part("sessionfs")
	cfg.Copies = copies.Config{Dir: n.cfg.dir().Join(datadir.DirVersions),
		Limit:   func() int64 { return n.fs.cache.Room(owner) },
		Reserve: func(bytes int64) { n.fs.cache.Reserve(owner, bytes) }}
	return sessionfs.New(cfg)
}

// checkPublished fails while the node keeps files that unum lost does not list.
func (n *Node) checkPublished() error {
	if n.fs.lost == nil {
		return nil
	}
	files, err := n.fs.lost.PlainFiles()
	if len(files) == 0 {
		return err
	}
	return errs.E(errs.Busy, "", "", "%s holds changes that were never published", files[0]).WithRemedy("move it to where it belongs, or remove it")
}

// jobFiles is the file system as jobs use it. They are built before the mount's layers.
type jobFiles struct {
	*client.Tree
	parts *fileParts
}

// Secure also waits for the files of session volumes that are published after their close.
func (j jobFiles) Secure(ctx context.Context, since clock.Instant) error {
	if err := j.parts.sessions.AwaitReleased(ctx); err != nil {
		return err
	}
	return j.Tree.Secure(ctx, since)
}

// SecureJob implements agent.Attribution, and waits like Secure.
func (j jobFiles) SecureJob(ctx context.Context, began clock.Instant) error {
	if err := j.parts.sessions.AwaitReleased(ctx); err != nil {
		return err
	}
	return j.Tree.SecureJob(ctx, began)
}

// JobEnded implements agent.Attribution.
func (j jobFiles) JobEnded(job authors.Job, unlist func()) *authors.Author {
	return j.Tree.JobEnded(job, func() { j.parts.remote.JobEnded(job, unlist) })
}

// Published is sessionfs.Tree.Published.
func (j jobFiles) Published(ctx context.Context, sandbox int, since clock.Instant, ended bool) error {
	return j.parts.sessions.Published(ctx, sandbox, since, ended)
}

// Local implements migrate.Tree.
func (j jobFiles) Local(shown ids.Inode) bool { return j.parts.sessions.IsOpen(shown.Shown()) }

// WritingUndoLog implements agent.Attribution.
func (j jobFiles) WritingUndoLog() bool { return j.parts.rollback.Logging() }

// HasUndoLog implements agent.Attribution.
func (j jobFiles) HasUndoLog(id ids.Job) bool { return len(j.parts.rollback.Logs(id)) > 0 }
