package client

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/fs/waits"
)

// Reserve is the space in bytes that writes leave free on every storage node, for logs and repair.
const Reserve = 96 << 20

// Peers calls other nodes.
type Peers interface {
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error)
	Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error))
}

// Blocks stores and fetches content.
type Blocks interface {
	Put(ctx context.Context, data []byte) (ids.BlockName, error)
	// PutAgain is Put for a block that was stored before. It skips the nodes that still have the block.
	PutAgain(ctx context.Context, data []byte) (ids.BlockName, error)
	Get(ctx context.Context, name ids.BlockName) ([]byte, error)
}

// Kernel is the kernel's cache of the mount.
type Kernel interface {
	// InvalidateInode drops an inode's attributes and, unless off is -1, length bytes of its pages from off
	// (0 means all). It reports whether the kernel knew the inode.
	InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error)
	// Prune asks the kernel to forget the inodes, unless programs use them.
	Prune(inos []ids.Inode) error
	// StorePages copies whole pages into a file's page cache. It waits for pages that are locked.
	StorePages(ino ids.Inode, off uint64, parts [][]byte) error
	// Visit makes the kernel look a name up.
	Visit(dir ids.Inode, name string) error
	// Warm makes the kernel list directories of up to so many entries, with attributes.
	Warm(dirs []ids.Inode, entries uint64) error
	// ExpireName makes the kernel revalidate a name before its next use. It waits for the directory's lock.
	// ExpiresNames reports whether the kernel supports that; otherwise ExpireName only waits.
	ExpireName(dir ids.Inode, name string) error
	ExpiresNames() bool
	// TimesOutNames reports whether cached names must be waited out instead. If both are false, none are cached.
	TimesOutNames() bool
	// ExpiresAbsences reports whether ExpireName also works on negative entries.
	ExpiresAbsences() bool
	// Refresh makes the kernel fetch a regular file's attributes, and returns the size, mode and owners that the
	// kernel then has.
	Refresh(ctx context.Context, ino ids.Inode) (meta.Attr, error)
	// CorrectSize is Refresh for a read that has locked pages. It returns the kernel's size once that is want, or has changed.
	CorrectSize(ctx context.Context, ino ids.Inode, want uint64) (uint64, error)
	// KnownSize returns the size that the kernel has of a file. A write may call it.
	KnownSize(ino ids.Inode) (uint64, error)
	// OverstateSize makes the kernel's size of a file without cached pages slightly larger than size, once the given threads
	// have run. The channel is nil, or is closed when a read that has locked the added page has been answered.
	OverstateSize(ino ids.Inode, size uint64, threads []uint32) (stored <-chan struct{})
	// WakeFutexes soon makes the threads that wait for a futex in a mapping of the file read it again. It does not block.
	WakeFutexes(ino ids.Inode)
	// StalePages reports whether the kernel may leave pages as they were when a
	// handle that bypasses them writes (before Linux 6.18).
	StalePages() bool
	// MapsDirect reports whether programs can map a file whose handle bypasses the pages
	// (since Linux 6.6).
	MapsDirect() bool
	// AwaitWriteBacks waits for the pages of a file's mappings that the kernel has begun to write back. On some
	// kernels, InvalidateInode does not.
	AwaitWriteBacks(ctx context.Context, ino ids.Inode) error
	// Ending reports whether the mount is being removed. Pages that are not written back by then are lost.
	Ending() bool
}

// Config is what a Client needs.
type Config struct {
	Self    ids.Node
	Group   ids.Group
	Peers   Peers
	Blocks  Blocks
	Members func() []ids.Node // nodes that may know the group's leader, nearest first
	Space   func() uint64     // the smallest free space of any storage node, in bytes
	Used    func() uint64     // bytes of stored content; if nil, the volume's own total is used
	// Reclaim has the storage nodes that lack need bytes collect their garbage now, and returns Space afterwards.
	// With flush, other nodes first flush their pending removals. Nil: writes do not wait for a collection.
	Reclaim func(ctx context.Context, need uint64, flush bool) (free uint64)
	// Quota returns the volume's limits. It must not block, and may be nil.
	Quota func() quota.Limits
	// Time returns the time of day of the volume's cluster. Nil means clock.Cluster.
	Time func() time.Time
	// IsMirror reports whether a volume is a mirror. It must not block, and may be nil.
	IsMirror func(ids.Volume) bool
	// Remote makes a Tree serve the volumes of other sites. It then has no root volume, and can share Memory with a Tree that has.
	Remote bool
	// Changing precedes each change or lock that a program asks for, and may refuse it. It may be nil.
	Changing func(ctx context.Context, v ids.Volume, onlyLock bool) error
	// Fenced is called when the node learns that jobs were replaced, before its session continues. It may be nil.
	Fenced func()
	// User returns the user against whom the leader checks this node's requests. It is nil on a trusted node.
	User func() meta.User
	// Own adjusts this Config for one volume before its client is created. It may be nil.
	Own func(ids.Volume, *Config)
	// Storing reports whether enough storage nodes are reachable to accept content. Programs that the previous
	// process served resume only when it returns true. It may be nil.
	Storing func() bool
	Log     *slog.Logger
	// Patience returns how long operations wait for an outage to pass. It must not block, and may be nil.
	Patience func() time.Duration
	// SetAside quarantines the unflushed changes of a lost session, and takes ownership of the files. If it is
	// nil, the changes are dropped.
	SetAside func(lostfound.Rest, []lostfound.File)
	// Evict ends the jobs that run here for other nodes and may be harmed, and returns when they have ended. It may be nil.
	Evict func(why string)
	// Tell shows a local user a notice. It must not block, and may be nil.
	Tell func(uid uint32, text string)
	// Contention counts how long programs wait for leases that other nodes hold. It may be nil.
	Contention *waits.Counter

	// Memory holds the state that the next process needs if this one is killed. It is nil if there is no
	// successor.
	Memory  *fusefs.Memory
	slot    *fusefs.Slot      // the previous process's session state, or nil
	count   *counts           // shared by all volumes; nil for a client of its own
	authors *authors.Registry // likewise
	renewer *session.Renewer  // likewise
	totals  *cacheTotals      // likewise
	woke    func()            // see session.Config
	rooted  func() bool       // reports whether the root volume's session is valid; nil for that volume
	// Lost is when changes of an earlier process were lost, if they were; see Secure.
	Lost clock.Instant

	// Rests makes the client release its session while the volume is unused on this node (see
	// session.Session.Rest).
	Rests bool
}

// Client is the cache of one volume on this node. It implements the file system operations on top of its
// parts, each of which uses only those listed before it.
type Client struct {
	cfg   Config
	count *counts

	sess      *session.Session
	inodes    *inodeTable
	handles   *handleTable
	backlog   *backlog
	kernel    *kernelCache
	content   *contentCache
	flusher   *flusher
	leases    *leaseHolder
	names     *nameCache
	recovery  *lossRecovery
	writer    *fileWriter
	namespace *namespace
	sweeper   *sweeper
	locks     *locks.Client

	begin func(context.Context) // finishes restore when Run starts
	peeks peekRate

	namedAt atomic.Pointer[vfs.Binding] // the volume's mount entry, if the kernel may have cached it
}

var _ vfs.Tree = (*Client)(nil)

// New returns a client. It works once Serve has registered it and Run has started.
func New(config Config) *Client {
	c := &Client{cfg: config, count: config.count}
	cfg := &c.cfg
	if c.count == nil {
		c.count = newCounts()
	}
	if cfg.authors == nil {
		cfg.authors = authors.NewRegistry(cfg.Memory, slotAuthors)
	}
	if cfg.renewer == nil {
		cfg.renewer = session.NewRenewer(cfg.Peers)
	}
	if cfg.totals == nil {
		cfg.totals = &cacheTotals{}
	}
	if cfg.slot == nil {
		cfg.slot = cfg.Memory.Take(slotSession, uint64(cfg.Group))
	}
	sess := session.New(session.Config{Group: cfg.Group, Peers: cfg.Peers, Members: cfg.Members, Storing: cfg.Storing, Rests: cfg.Rests,
		Woke: cfg.woke, Renewer: cfg.renewer, Slot: cfg.slot, Log: cfg.Log, Patience: c.patience})
	c.sess = sess
	c.inodes = newInodeTable(cfg)
	c.handles = &handleTable{cfg: cfg, byNumber: map[uint64]*handle{}}
	c.backlog = newBacklog(cfg, sess, c.inodes)
	c.kernel = &kernelCache{cfg: cfg, sess: sess, inodes: c.inodes}
	c.content = &contentCache{cfg: cfg, sess: sess, inodes: c.inodes}
	c.flusher = &flusher{cfg: cfg, count: c.count, sess: sess, inodes: c.inodes, backlog: c.backlog, kernel: c.kernel, content: c.content, foldAt: foldAt}
	c.flusher.slots.init(cfg)
	c.leases = &leaseHolder{cfg: cfg, count: c.count, sess: sess, inodes: c.inodes, handles: c.handles, kernel: c.kernel, flusher: c.flusher}
	c.names = &nameCache{count: c.count, sess: sess, inodes: c.inodes, kernel: c.kernel, leases: c.leases}
	c.recovery = &lossRecovery{cfg: cfg, count: c.count, sess: sess, inodes: c.inodes, handles: c.handles, backlog: c.backlog, kernel: c.kernel,
		last: lossTime{at: cfg.Lost, saved: &cfg.slot[session.SlotLostAt]}}
	c.flusher.lostSince = c.recovery.last.since
	c.backlog.events.log.Lost = config.slot != nil // the previous process's events
	c.writer = &fileWriter{cfg: cfg, sess: sess, backlog: c.backlog, kernel: c.kernel, content: c.content, flusher: c.flusher, leases: c.leases, recovery: c.recovery}
	c.writer.usage = &quotaUsage{cfg: cfg, sess: sess, backlog: c.backlog}
	c.namespace = &namespace{sess: sess, inodes: c.inodes, backlog: c.backlog, kernel: c.kernel, flusher: c.flusher, leases: c.leases,
		names: c.names, recovery: c.recovery, writer: c.writer}
	c.sweeper = newSweeper(c)
	c.locks = &locks.Client{Session: sess, Cache: lockCache{c}, Memory: cfg.Memory, Limited: cfg.User != nil, SlotKind: slotLock, Log: cfg.Log}
	sess.SetHooks(session.Hooks{
		Opened: c.leases.reportOpen, Expired: c.recovery.dropAllPages, Lost: c.recovery.recover,
		Changed: c.backlog.dropNumbers, Resumed: c.flusher.resumed, StoreAgain: c.flusher.storeAgain,
		Fenced: c.recovery.enforce, MayOpen: c.recovery.mayOpen, Returned: c.recovery.reconcile, Vet: c.backlog.vet, VetCommit: c.recovery.vetCommit,
		Replaces: cfg.authors.Replaces, Reserved: (&reservedWaits{cfg: cfg}).note,
	})
	return c
}

// Serve registers the callbacks for all groups. of returns a group's client, or nil if this node has none.
func Serve(p Peers, of func(ids.Group) *Client) {
	type handler = func(ctx context.Context, from ids.Node, req []byte) (any, error)
	callback := func(method string, f func(*Client) handler, none any) {
		p.Handle(method, func(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
			q, err := decode[server.Caller](req)
			if err != nil {
				return nil, nil, err
			}
			c := of(q.Group)
			if c == nil {
				return none, nil, nil
			}
			r, err := f(c)(ctx, from, req)
			return r, nil, err
		})
	}
	callback(server.MethodRecall, func(c *Client) handler { return c.leases.onRecall }, server.RecallReply{})
	callback(server.MethodRecallMany, func(c *Client) handler { return c.leases.onRecallMany }, server.RecallManyReply{})
	callback(server.MethodTakeover, func(c *Client) handler { return c.leases.onTakeover }, server.TakeoverReply{Unknown: true})
	callback(server.MethodMoved, func(c *Client) handler { return c.kernel.onMoved }, server.Empty{})
	callback(server.MethodWatched, func(c *Client) handler { return c.backlog.events.onWatched }, server.Empty{})
	callback(server.MethodRuns, func(c *Client) handler { return c.onRuns }, server.RunningReply{})
	callback(server.MethodSettle, func(c *Client) handler { return c.flusher.onSettle }, server.Empty{})
}

// SetKernel sets the kernel cache that the client invalidates.
func (c *Client) SetKernel(k Kernel) {
	if c.cfg.Group == ids.RootGroup { // the kernel has it without looking it up
		root := c.inodes.get(ids.RootInode)
		root.mu.Lock()
		if root.kernel.lookups == 0 {
			c.kernel.countLookup(vfs.Request{}, root)
		}
		root.mu.Unlock()
	}
	c.kernel.mount.Store(&k)
}

// Run keeps the session and flushes what is pending, until ctx ends; then it flushes
// once more. It also returns when the client has come to rest, and must then be called again for the next operation.
func (c *Client) Run(ctx context.Context) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var wg sync.WaitGroup
	if begin := c.begin; begin != nil {
		c.begin = nil
		wg.Go(func() { begin(ctx) })
	}
	wg.Go(func() { c.sess.Run(ctx) })
	wg.Go(func() { c.flusher.run(ctx) })
	wg.Go(func() { c.sweeper.run(ctx, stop) })
	wg.Go(func() { c.leases.downgradeIdle(ctx) })
	wg.Go(func() { c.content.followRelocations(ctx) })
	wg.Wait()
	c.sess.AwaitRecovery()
	return nil
}

// decode decodes a callback's request.
func decode[Q any](req []byte) (Q, error) {
	var q Q
	err := wire.Unmarshal(req, &q)
	return q, err
}
