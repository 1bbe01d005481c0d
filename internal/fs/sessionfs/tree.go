package sessionfs

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Config is what a Tree needs.
type Config struct {
	Below   vfs.Tree
	Client  *client.Tree // at the bottom of Below
	Session func(ids.Volume) bool
	Copies  copies.Config
	Memory  *fusefs.Memory             // nil if the mount ends with the process
	Entry   func(ids.Volume) ids.Inode // the mount entry of a volume
	// Rewrite runs f, which replaces a file's content without passing through Below. It may be nil.
	Rewrite func(ctx context.Context, req vfs.Request, ino ids.Inode, f func() error) error
	Lost    *lostfound.Store // takes the changes that could not be published
	Log     *slog.Logger
}

// Tree is Config.Below with session semantics in the volumes that ask for them. Only the mount may use it.
type Tree struct {
	vfs.Tree
	cfg   Config
	store *copies.Store
	mount *fusefs.Mount

	active        atomic.Bool   // there have been views; until then other volumes need no lock
	invalidations atomic.Uint64 // counts those that fs/client has asked for
	noPassthrough sync.Once

	mu        sync.Mutex // also guards the fields of files, views and handles
	files     map[ids.Inode]*file
	views     map[ids.Inode]*view
	drafts    map[*draft]bool
	redirects map[redirectKey]*redirect
	lastView  ids.Inode
	failures  []ids.Inode // files that were closed but not published; see takeFailure

	jobWriters map[*handle]*view
	losses     map[int]loss // by sandbox
}

// inProcess is the request for the layer's own work.
var inProcess = vfs.Request{InProcess: true}

// New returns a tree that continues where the previous process has ended. Attach must precede its use.
func New(cfg Config) (*Tree, error) {
	if cfg.Rewrite == nil {
		cfg.Rewrite = func(_ context.Context, _ vfs.Request, _ ids.Inode, f func() error) error { return f() }
	}
	cfg.Copies.Log = cfg.Log
	t := &Tree{Tree: cfg.Below, cfg: cfg, files: map[ids.Inode]*file{}, views: map[ids.Inode]*view{}, drafts: map[*draft]bool{},
		redirects: map[redirectKey]*redirect{}, jobWriters: map[*handle]*view{}, losses: map[int]loss{},
		lastView: firstView + ids.Inode(clock.Now()>>6)} // beyond those of earlier processes, which file handles may name
	return t, t.resume()
}

// Run keeps the cached copies within their limit until ctx ends.
func (t *Tree) Run(ctx context.Context) error { return t.store.Run(ctx) }

func (t *Tree) session(ino ids.Inode) bool { return ino < ids.Synthetic && t.cfg.Session(ino.Volume()) }

func regular(a *meta.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFREG }

func (t *Tree) stat(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	e, err := t.cfg.Client.GetAttr(ctx, inProcess, ino)
	return e.Attr, err
}

func (t *Tree) path(ino ids.Inode) string { return t.cfg.Client.LastPath(ino, t.cfg.Entry) }

// IsOpen reports whether a local program may have the file open or mapped with session semantics. A mapping with
// passthrough has no handle, so a view that was open counts until the kernel forgets it.
func (t *Tree) IsOpen(ino ids.Inode) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[ino]
	return f != nil && slices.ContainsFunc(f.views, func(v *view) bool { return v.users > 0 || v.pages != 0 })
}

// AwaitReleased waits for the publication of the files that have lost their last writer.
func (t *Tree) AwaitReleased(ctx context.Context) error { return t.awaitEnding(ctx, nil) }

// Kernel is the mount as the layers below must use it: they know files, and the kernel knows views.
type Kernel struct {
	*fusefs.Mount
	t *Tree
}

// Attach sets the mount that serves the tree.
func (t *Tree) Attach(m *fusefs.Mount) Kernel {
	t.mount = m
	return Kernel{m, t}
}

// InvalidateInode also invalidates the attributes of the file's views.
func (k Kernel) InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error) {
	k.t.invalidations.Add(1)
	known, err = k.Mount.InvalidateInode(ino, off, length)
	if err != nil || !k.t.tracks(ino) {
		return known, err
	}
	return k.t.invalidateViews(ino, 0)
}

// Refresh does nothing for a file that the kernel knows only through views.
func (k Kernel) Refresh(ctx context.Context, ino ids.Inode) (meta.Attr, error) {
	if k.t.tracks(ino) {
		if known, err := k.Mount.InvalidateInode(ino, -1, 0); !known {
			return meta.Attr{}, err
		}
	}
	return k.Mount.Refresh(ctx, ino)
}

// CorrectSize does nothing for a file with views, each of which has its own size.
func (k Kernel) CorrectSize(ctx context.Context, ino ids.Inode, want uint64) (uint64, error) {
	if k.t.tracks(ino) {
		return want, nil
	}
	return k.Mount.CorrectSize(ctx, ino, want)
}

// OverstateSize does nothing in a session volume, where an open file does not show other nodes' changes.
func (k Kernel) OverstateSize(ino ids.Inode, size uint64, threads []uint32) <-chan struct{} {
	if k.t.tracks(ino) || k.t.cfg.Session(ino.Volume()) {
		return nil
	}
	return k.Mount.OverstateSize(ino, size, threads)
}

// invalidateViews invalidates the attributes of all views but one, and reports whether the kernel knew them all.
func (t *Tree) invalidateViews(ino, except ids.Inode) (known bool, err error) {
	var told []ids.Inode
	t.mu.Lock()
	if f := t.files[ino]; f != nil {
		for _, v := range f.views {
			if v.lookups() > 0 && v.id != except {
				told = append(told, v.id)
			}
		}
	}
	t.mu.Unlock()
	known = true
	for _, id := range told {
		k, kerr := t.mount.InvalidateInode(id, -1, 0)
		known, err = known && k, errors.Join(err, kerr)
	}
	return known, err
}

// changed follows a local change to a file. The kernel updates only the inode through which it was made.
func (t *Tree) changed(ino, through ids.Inode) {
	if !t.tracks(ino) {
		return
	}
	t.invalidations.Add(1)
	_, err := t.invalidateViews(ino, through)
	if err == nil && through != ino {
		_, err = t.mount.InvalidateInode(ino, -1, 0)
	}
	if err != nil {
		t.cfg.Log.Warn("the kernel may report stale attributes", "inode", uint64(ino), "err", err)
	}
}
