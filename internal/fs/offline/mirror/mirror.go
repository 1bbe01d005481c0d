package mirror

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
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

// Config configures a Mirror.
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
	// cached version. It must not call the Mirror.
	Pinned func(ids.Inode) bool
	// Limit returns the size of the cache in bytes. Pending changes may exceed it.
	Limit func() int64
	Now   func() time.Time
	Log   *slog.Logger
}

// Link is a name in a directory.
type Link struct {
	Dir  ids.Inode `cbor:"1,keyasint"`
	Name string    `cbor:"2,keyasint"`
}

// MissError says that an operation needs Fill for a node first. Programs see ENETDOWN.
type MissError struct{ ID ids.Inode }

func (MissError) Error() string { return "not cached on this machine, and the cluster is unreachable" }

// Unwrap returns the errno.
func (MissError) Unwrap() error { return syscall.ENETDOWN }

// ErrDisconnected says that Follow did not record a change. The caller disconnects, and repeats it with Apply.
var ErrDisconnected = errors.New("the volume was disconnected during the operation")

// Mirror is the local copy of one volume.
type Mirror struct {
	Undo       *UndoLog
	Revalidate Revalidator

	cfg     Config
	merging sync.Mutex

	mu       sync.Mutex
	store    *store
	head     header
	nodes    map[ids.Inode]*node
	byRemote map[ids.Inode]*node
	dirty    map[ids.Inode]*node // those with a base
	changes  map[Link]*change
	// committed is when the last commit's effects were applied. Names that were read earlier may lack them.
	committed Tick
	changed   Tick // of the latest change by a program
	planned   map[ids.Inode]bool
	refusals  map[Link]*refusal
	repos     repositories
	uploaded  int64 // bytes of the commit in progress
}

// Tick orders the events of a Mirror.
type Tick uint64

// Open loads the Mirror in cfg.Dir, or creates an empty, connected one.
func Open(cfg Config) (*Mirror, error) {
	s, err := openStore(cfg)
	if err != nil {
		return nil, err
	}
	m := &Mirror{cfg: cfg, store: s, head: header{Format: format}, nodes: map[ids.Inode]*node{}, byRemote: map[ids.Inode]*node{},
		dirty: map[ids.Inode]*node{}, changes: map[Link]*change{}, refusals: map[Link]*refusal{}}
	m.repos.m = m
	m.Undo, m.Revalidate = newUndoLog(m), Revalidator{m}
	if err := m.load(); err != nil {
		return nil, errors.Join(err, s.close())
	}
	recoverFromCrash(m)
	return m, nil
}

// Close saves the Mirror. Later changes fail.
func (m *Mirror) Close() error { return errors.Join(m.Sync(), m.store.close()) }

// Now returns the current Tick.
func (m *Mirror) Now() Tick {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.head.Tick
}

// Changed returns the Tick of the latest change by a program.
func (m *Mirror) Changed() Tick {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

func (m *Mirror) tick() Tick {
	m.head.Tick++
	return m.head.Tick
}

// Disconnected reports whether changes go through Apply.
func (m *Mirror) Disconnected() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.head.Disconnected
}

// Disconnect makes the tentative changes pending ones. The caller then ends its session with the volume.
func (m *Mirror) Disconnect() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.head.Disconnected, m.store.headChanged, m.repos.unsent = true, true, nil
	for _, n := range m.dirty {
		n.Lost, n.gap = n.Lost || n.gap != 0, 0
		n.Flushed, n.flushing = nil, nil
		m.modified(n)
	}
}

// Connect returns to following the volume. It returns false if changes are pending.
func (m *Mirror) Connect() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tidy(); !m.clean() {
		return false
	}
	m.head.Disconnected, m.store.headChanged = false, true
	for _, n := range m.nodes {
		if n.Lost { // the client reports the loss from now on
			n.Lost = false
			m.modified(n)
		}
	}
	return true
}

// Clean reports whether no changes are pending or tentative.
func (m *Mirror) Clean() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.clean()
}

func (m *Mirror) clean() bool { return len(m.dirty)+len(m.changes) == 0 && m.head.Intent == nil }

// RemoteOf returns a node's number in the volume, or 0 if it has none.
func (m *Mirror) RemoteOf(id ids.Inode) ids.Inode {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := m.nodes[id]; n != nil {
		return n.Remote
	}
	return id
}

// IDOf returns the ID that programs know for an inode of the volume.
func (m *Mirror) IDOf(remote ids.Inode) ids.Inode {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := m.byRemote[remote]; n != nil {
		return n.ID
	}
	return remote
}

// Hop is a directory of another volume on the path to this one.
type Hop struct {
	Dir  meta.Attr `cbor:"1,keyasint"`
	ACL  []byte    `cbor:"2,keyasint,omitempty"`
	Name string    `cbor:"3,keyasint"` // leads to the next Hop, or to this volume's root
}

// Route returns the path from the root of the file system to the volume, as SetRoute has stored it.
func (m *Mirror) Route() []Hop {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.head.Route
}

// SetRoute stores that path.
func (m *Mirror) SetRoute(route []Hop) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.head.Route, m.store.headChanged = route, true
}

// Name returns the volume's last known name, which is current unless that is empty.
func (m *Mirror) Name(current string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if current != "" && current != m.head.Name {
		m.head.Name, m.store.headChanged = current, true
	}
	return m.head.Name
}
