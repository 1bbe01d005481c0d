package txfs

import (
	"cmp"
	"context"
	"crypto/rand"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// attrTerm is how long the kernel caches attributes. A change of the ID mapping waits that long (package idmapfs).
	attrTerm = server.ClientTerm
	// nameTerm is how long it caches names, which only it changes.
	nameTerm = time.Hour
	// recordCost is the memory that is charged for an entry in one of the view's tables, in bytes.
	recordCost = 96
	// sourceLimit bounds one call of the Source. It outlasts an election and the recall of a dead node's leases.
	sourceLimit = 2 * time.Minute
)

// Source is the transaction below a view.
type Source interface {
	// Base returns a volume as it was when the transaction began, or class NotFound if it was deleted.
	Base(ctx context.Context, v ids.Volume) (meta.View, error)
	// Reserve returns the first of n unused inode numbers.
	Reserve(ctx context.Context, v ids.Volume, n int) (ids.Inode, error)
	// Store saves a block. The data does not change afterwards.
	Store(ctx context.Context, v ids.Volume, data []byte) (ids.BlockName, error)
	// Keep makes the stored blocks outlast an abort, while a journal names the ID. Class NoSpace is a harmless refusal.
	Keep(ctx context.Context) error
	ID() string
	// Read returns the bytes of a file's extent, whose block is the base's or comes from Store.
	Read(ctx context.Context, ino ids.Inode, e meta.Extent) ([]byte, error)
}

// Config is what New needs.
type Config struct {
	Source Source
	// Journal gets the changes, in case they are not committed.
	Journal *lostfound.Journal
	// AcceptLoss lets the view continue when Journal has failed. Otherwise that dooms the view.
	AcceptLoss bool
	// IsOwner reports whether a UID is one of the journal's owner.
	IsOwner func(uid uint32) bool
	// Memory is told how many bytes the view's metadata occupies. An error dooms the view.
	Memory func(bytes int) error
	// Used is called before a file of the base is first opened, and when it is first changed. xattr reads the base.
	Used   func(ctx context.Context, ino ids.Inode, changed bool, xattr func(ids.Inode, string) ([]byte, error)) error
	StatFS func(context.Context, vfs.Request, ids.Inode) (vfs.StatFS, error)
	// Patience returns how long the Source may wait for an outage to pass. Nil: 0.
	Patience func() time.Duration
}

// View is the vfs.Tree of one transaction.
type View struct {
	cfg    Config
	ctx    context.Context
	doom   context.CancelCauseFunc
	stores sync.WaitGroup
	nonce  ids.BlockName // of placeholders
	began  int64         // by clock.Cluster, in Unix nanoseconds

	timeline timeline // set by Parts

	mu      sync.Mutex
	changed chan struct{} // closed by wake; nil while nobody waits
	frozen  bool
	volumes map[ids.Volume]*volume
	memory  int   // bytes, apart from the drafts and file contents
	refused place // the latest reserved name that was looked up

	origins map[ids.Inode][]place // names of the base that the journal lacks
	notes   []lostfound.Record    // of the current request

	handles    map[uint64]*handle
	lastHandle uint64
	writers    int // handles that may write
	locks      map[ids.Inode][]meta.Lock

	runs    map[ids.Inode]*run
	blocks  []*block // by the number in a placeholder
	storing int      // blocks that are being stored
	packed  int      // bytes in the open packs
}

var _ vfs.Tree = (*View)(nil)

// New returns a view that the end of ctx dooms. The caller closes it.
func New(ctx context.Context, cfg Config) *View {
	v := &View{cfg: cfg, volumes: map[ids.Volume]*volume{}, handles: map[uint64]*handle{}, locks: map[ids.Inode][]meta.Lock{}, runs: map[ids.Inode]*run{},
		origins: map[ids.Inode][]place{}, began: clock.Cluster().UnixNano()}
	v.ctx, v.doom = context.WithCancelCause(ctx)
	rand.Read(v.nonce[:])
	return v
}

// Doomed is closed when the view can no longer commit.
func (v *View) Doomed() <-chan struct{} { return v.ctx.Done() }

// Err returns what has doomed the view, or nil.
func (v *View) Err() error { return context.Cause(v.ctx) }

// Close dooms the view, and waits for its background work.
func (v *View) Close() {
	v.doom(nil)
	v.mu.Lock()
	v.frozen = true
	v.mu.Unlock()
	v.stores.Wait()
}

// fatal dooms the view unless err is nil. It returns the error for the program, which must not take it for an answer.
func (v *View) fatal(err error) error {
	if err == nil {
		return nil
	}
	if v.doom(err); errs.Has(err, errs.NoSpace) {
		return err
	}
	return errs.E(errs.IO, "", "", "the transaction is aborted: %w", err)
}

// call runs a call of the Source, which must succeed. It does not end with the request, because a killed process
// need not abort its transaction.
func (v *View) call(f func(context.Context) error) error {
	ctx, cancel := v.within(sourceLimit)
	defer cancel()
	return v.fatal(f(ctx))
}

// callFor is call for a request that has changed nothing yet, so that a signal can end a long wait.
func (v *View) callFor(req vfs.Request, f func(context.Context) error) error {
	var interrupted error
	err := v.call(func(ctx context.Context) error {
		ctx, cancel := opctx.Until(ctx, req, req.Abandoned)
		defer cancel()
		err := f(ctx)
		if err != nil && ctx.Err() != nil && req.Abandoned() {
			err, interrupted = nil, errs.Interrupted.Err()
		}
		return err
	})
	return cmp.Or(err, interrupted)
}

// within returns a context that ends with the view, or after the patience and limit together.
func (v *View) within(limit time.Duration) (context.Context, context.CancelFunc) {
	if v.cfg.Patience != nil {
		limit += v.cfg.Patience()
	}
	return context.WithTimeout(v.ctx, limit)
}

// do runs a request on the volume of an inode, under v.mu.
func (v *View) do(ino ids.Inode, f func(*volume) error) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.usable(); err != nil {
		return err
	}
	vol, err := v.volume(ino.Volume())
	if err != nil {
		return v.fatal(err)
	}
	err = f(vol)
	if err = cmp.Or(v.appendNotes(), err); errs.Has(err, errs.IO) || errs.Has(err, errs.Corrupt) {
		v.doom(err)
	}
	if v.frozen { // while f waited; the drafts may be gone
		return err
	}
	memory := v.memory
	for _, vol := range v.volumes {
		memory += vol.draft.Memory()
	}
	return cmp.Or(v.fatal(v.cfg.Memory(memory)), err)
}

func (v *View) usable() error {
	if v.frozen {
		return syscall.EROFS
	}
	return v.fatal(v.Err())
}

// wait releases v.mu until the next wake.
func (v *View) wait(ctx context.Context) error {
	if v.changed == nil {
		v.changed = make(chan struct{})
	}
	changed := v.changed
	v.mu.Unlock()
	select {
	case <-changed:
	case <-v.ctx.Done():
	case <-ctx.Done():
	}
	if v.mu.Lock(); v.Err() == nil && ctx.Err() != nil {
		return errs.Interrupted.Err()
	}
	return v.usable()
}

func (v *View) wake() {
	if v.changed != nil {
		close(v.changed)
		v.changed = nil
	}
}

// entry returns attributes for the kernel.
func (v *View) entry(a meta.Attr) vfs.Entry {
	if r := v.runs[a.Ino]; r != nil { // tar takes a file without blocks for a hole
		a.Alloc = min(a.Size, a.Alloc+uint64(len(r.data)))
	}
	now := clock.Now()
	e := vfs.Entry{Attr: a, Until: now.Add(attrTerm), Named: now.Add(nameTerm), Told: true}
	if !isDir(&a) && a.Mode&setID != 0 { // a write may clear these bits
		e.Until = 0
	}
	return e
}

func isDir(a *meta.Attr) bool { return a.Mode&syscall.S_IFMT == syscall.S_IFDIR }

// StatFS reports the real file system.
func (v *View) StatFS(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.StatFS, error) {
	return v.cfg.StatFS(ctx, req, ino)
}

// Forget does nothing: inodes live as long as the view.
func (*View) Forget(ids.Inode, uint64) {}

// Replied does nothing: the view never invalidates the kernel's caches.
func (*View) Replied(vfs.Op, ids.Inode) {}
