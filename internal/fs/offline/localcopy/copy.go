package localcopy

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Remote is the volume in the cluster. Its inode numbers are the volume's.
type Remote interface {
	// Stat returns class NotFound, or no links, for a removed inode.
	Stat(ctx context.Context, ino ids.Inode) (meta.Attr, error)
	Lookup(ctx context.Context, dir ids.Inode, name string) (meta.Attr, error)
	Entries(ctx context.Context, dir ids.Inode) ([]meta.Dirent, error)
	ListXattr(ctx context.Context, ino ids.Inode) ([]string, error)
	GetXattr(ctx context.Context, ino ids.Inode, name string) ([]byte, error)
	Readlink(ctx context.Context, ino ids.Inode) (string, error)
	ReadAt(ctx context.Context, ino ids.Inode, p []byte, off int64) (int, error)

	// Lease obtains a file's write lease. No other node changes the file while the tenure stays the same. writeBack
	// marks a page of a mapping, which must not wait for a recall.
	Lease(ctx context.Context, ino ids.Inode, writeBack bool) (a meta.Attr, tenure uint64, err error)
	// Leased is Lease without waiting. The tenure is 0 if there is no lease.
	Leased(ino ids.Inode) (a meta.Attr, tenure uint64)
	// Flush makes the followed changes durable, and Lost reports whether some of them were lost instead.
	Flush(ctx context.Context) error
	Lost() bool

	Begin(ctx context.Context) (Batch, error)
	// LastCommit returns the number of this node's last commit. No earlier commit takes effect afterwards.
	LastCommit(ctx context.Context) (uint64, error)
}

// Batch is one atomic commit; see client.Batch.
type Batch interface {
	Reserve(ctx context.Context, n int) (ids.Inode, error)
	Store(ctx context.Context, data []byte) (ids.BlockName, error)
	Commit(ctx context.Context, number uint64, guards []meta.Guard, ops []meta.Op) ([]meta.Result, error)
}

// Config configures a Copy.
type Config struct {
	Volume ids.Volume
	Remote Remote
	FS     disk.FS
	Dir    string
	// User and Machine appear in the names of conflict copies.
	User, Machine string
	// Rights returns the user's IDs, by which the cluster will judge the changes.
	Rights func() meta.User
	// Pinned reports whether a program has a lock on a file that the cluster has not granted. The file then keeps its
	// cached version. It must not call the Copy.
	Pinned func(ids.Inode) bool
	// Limit returns the size of the cache in bytes. Pending changes may exceed it.
	Limit func() int64
	// Redo, which may be nil, keeps the unsaved changes for the next daemon.
	Redo *fusefs.Log
	Now  func() time.Time
	Log  *slog.Logger
}

// Link is a name in a directory.
type Link struct {
	Dir  ids.Inode `cbor:"1,keyasint"`
	Name string    `cbor:"2,keyasint"`
}

// MissError says that an operation needs Fetcher.Fill for a node first. Programs see ENETDOWN.
type MissError struct{ ID ids.Inode }

func (MissError) Error() string { return "not cached on this machine, and the cluster is unreachable" }

// Unwrap returns the errno.
func (MissError) Unwrap() error { return syscall.ENETDOWN }

// Copy is the local copy of one volume. It assembles the parts that the package comment describes, loads and saves them
// together, and switches between connected and disconnected.
type Copy struct {
	View         *View
	Cache        *Cache
	Fetcher      *Fetcher
	Revalidator  *Revalidator
	Editor       *Editor
	Follower     *Follower
	Hoard        *Hoard
	Undo         *UndoLog
	Evictor      *Evictor
	Conflicts    *ConflictList
	Reintegrator *Reintegrator

	// merging is held for a whole pass of the reintegration, and keeps a discard or a rollback out of that pass.
	merging sync.Mutex
	// mu guards the state of all parts. It is one mutex, because a save must find them all at the same instant.
	mu sync.Mutex

	store   *store
	chunks  *chunkStore
	tree    *tree
	pending *pendingSet
	repos   *repositories
	route   []Hop
	name    string

	redoFailure error
}

// Open loads the Copy in cfg.Dir, or creates an empty, connected one.
func Open(cfg Config) (*Copy, error) {
	s, err := openStore(cfg)
	if err != nil {
		return nil, err
	}
	c := newCopy(cfg, s)
	storedFormat, err := c.load()
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	c.redoFailure = c.redo(redoLog{cfg.Redo})
	c.recoverFromCrash(storedFormat)
	if c.Editor.redo.log = cfg.Redo; cfg.Redo != nil && cfg.Redo.Size() > 0 {
		if err := c.Sync(); err != nil { // an entry that has failed must not precede new ones
			return nil, errors.Join(err, s.close())
		}
	}
	return c, nil
}

// newCopy assembles an empty Copy. Each part uses only parts that are created before it.
func newCopy(cfg Config, s *store) *Copy {
	c := &Copy{store: s}
	mu := &c.mu
	chunks := newChunkStore(mu, s)
	tree := newTree(s, chunks, cfg.Volume, cfg.Now)
	pending := newPendingSet(s, tree, func() bool { return cfg.Remote.Lost() })
	repos := &repositories{tree: tree, pending: pending}
	c.chunks, c.tree, c.pending, c.repos = chunks, tree, pending, repos

	c.View = &View{mu: mu, chunks: chunks, tree: tree, pending: pending}
	c.Undo = newUndoLog(mu, s, tree, pending, repos)
	c.Cache = &Cache{mu: mu, tree: tree, pending: pending, repos: repos, undo: c.Undo, isPinned: cfg.Pinned}
	c.Fetcher = &Fetcher{mu: mu, remote: cfg.Remote, limit: cfg.Limit, chunks: chunks, tree: tree, pending: pending,
		view: c.View, undo: c.Undo, cache: c.Cache}
	c.Revalidator = &Revalidator{mu: mu, remote: cfg.Remote, tree: tree, pending: pending,
		view: c.View, cache: c.Cache, fetcher: c.Fetcher}
	c.Editor = &Editor{mu: mu, now: cfg.Now, rights: cfg.Rights, store: s, chunks: chunks, tree: tree, pending: pending,
		repos: repos, undo: c.Undo, cache: c.Cache, syncHeld: c.syncHeld}
	c.Follower = &Follower{mu: mu, remote: cfg.Remote, limit: cfg.Limit, tree: tree, pending: pending,
		view: c.View, cache: c.Cache, fetcher: c.Fetcher, editor: c.Editor}
	c.Hoard = &Hoard{mu: mu, remote: cfg.Remote, limit: cfg.Limit, store: s, tree: tree, repos: repos,
		view: c.View, undo: c.Undo, fetcher: c.Fetcher, kept: map[string]bool{}}
	c.Conflicts = &ConflictList{mu: mu, user: cfg.User, machine: cfg.Machine, now: cfg.Now, sync: c.Sync,
		store: s, chunks: chunks, tree: tree, byID: map[uint64]*conflict{}}
	c.Evictor = &Evictor{mu: mu, limit: cfg.Limit, save: c.save, chunks: chunks, tree: tree, pending: pending,
		undo: c.Undo, cache: c.Cache, conflicts: c.Conflicts}

	rebaser := &rebaser{now: cfg.Now, rights: cfg.Rights, limit: cfg.Limit, pending: pending, repos: repos,
		undo: c.Undo, cache: c.Cache, editor: c.Editor, conflicts: c.Conflicts}
	committer := &committer{mu: mu, remote: cfg.Remote, now: cfg.Now, sync: c.Sync, chunks: chunks, tree: tree, pending: pending}
	c.Reintegrator = &Reintegrator{merging: &c.merging, mu: mu, now: cfg.Now, rights: cfg.Rights, sync: c.Sync,
		chunks: chunks, tree: tree, pending: pending, repos: repos, cache: c.Cache, fetcher: c.Fetcher,
		rebaser: rebaser, committer: committer}
	return c
}

// Close saves the Copy. Later changes fail.
func (c *Copy) Close() error { return errors.Join(c.Sync(), c.store.close()) }

// Disconnected reports whether changes go through Editor.Apply.
func (c *Copy) Disconnected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending.isDisconnected()
}

// Disconnect makes the tentative changes pending ones. The caller then ends its session with the volume.
func (c *Copy) Disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.repos.forgetUnsent()
	c.pending.disconnect()
}

// Connect returns to following the volume. It returns false if changes are pending.
func (c *Copy) Connect() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.Cache.dropIdleBases(); !c.pending.clean() {
		return false
	}
	c.pending.connect()
	return true
}

// Clean reports whether no changes are pending or tentative.
func (c *Copy) Clean() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending.clean()
}

// Hop is a directory of another volume on the path to this one.
type Hop struct {
	Dir  meta.Attr `cbor:"1,keyasint"`
	ACL  []byte    `cbor:"2,keyasint,omitempty"`
	Name string    `cbor:"3,keyasint"` // leads to the next Hop, or to this volume's root
}

// Route returns the path from the root of the file system to the volume, as SetRoute has stored it.
func (c *Copy) Route() []Hop {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.route
}

// SetRoute stores that path.
func (c *Copy) SetRoute(route []Hop) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.route = route
	c.store.markHeader()
}

// Name returns the volume's last known name, which is current unless that is empty.
func (c *Copy) Name(current string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if current != "" && current != c.name {
		c.name = current
		c.store.markHeader()
	}
	return c.name
}
