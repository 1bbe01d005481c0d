package locks

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// waitTurn is how long one request waits at the leader for a lock before the client repeats it. That
	// bounds the delay if the leader has forgotten the request.
	waitTurn = 5 * time.Second
	// ReleasedWithin is how soon after the last close the kernel releases an open file.
	ReleasedWithin = 50 * time.Millisecond
)

// Inode is a cached inode. The methods from File on require its lock.
type Inode interface {
	sync.Locker
	Number() ids.Inode
	File() *File
	// Wait releases the lock until the next call of Wake.
	Wait(context.Context) error
	Wake()
	// Save records File().Used() for the next process.
	Save()
	// Grant returns the sequence number of the lease.
	Grant() uint64
	// Unflushed reports whether local changes of its names or locks are uncommitted.
	Unflushed() bool
}

// Cache is the file system client that the inodes belong to.
type Cache interface {
	// MayChange reports whether the inode, which the caller has locked, may be changed locally.
	MayChange(Inode) bool
	// Change makes a change locally and adds it to the journal. It returns false if the leader must make it.
	Change(context.Context, vfs.Request, Inode, *Change) (done bool, err error)
	// Flush commits all pending changes.
	Flush(context.Context, vfs.Request) error
	// Handle returns an open file, or nil.
	Handle(fh uint64) *Handle
	// FlockHandle returns the open file through which an owner has taken an flock on the inode, which the
	// caller has locked, or nil.
	FlockHandle(in Inode, owner uint64) *Handle
	// Check returns an error if the open file has lost changes or locks.
	Check(fh uint64) error
}

// Client takes and releases the locks of one volume.
type Client struct {
	Session  *session.Session
	Cache    Cache
	Memory   *fusefs.Memory
	SlotKind uint64 // of the owners' slots in Memory
	Log      *slog.Logger
	Limited  bool // on a client node: see meta.MaxClientCachedLocks

	ReleaseWait time.Duration // replaces ReleasedWithin in tests
}

// Get returns the first lock that conflicts with l, or l as an unlock.
func (c *Client) Get(ctx context.Context, req vfs.Request, in Inode, l meta.Lock) (meta.Lock, error) {
	ctx, cancel := c.Session.Bounded(ctx)
	defer cancel()
	in.Lock()
	if f := in.File(); f.local && c.Cache.MayChange(in) {
		l.Session = c.Session.ID()
		if _, held, _ := meta.WithLock(f.list, l); f.certain(held, l.Session) {
			in.Unlock()
			return conflict(l, held, l.Session), nil
		}
	}
	in.Unlock()
	r, s, err := c.ask(ctx, req, in, server.MethodLock, server.LockRequest{Lock: l, Test: true})
	if err != nil {
		return l, err
	}
	return conflict(l, r.Conflict, s.ID), nil
}

// conflict returns the answer of Get for a conflicting lock, which may be nil.
func conflict(l meta.Lock, held *meta.Lock, s ids.Session) meta.Lock {
	if held == nil {
		l.Type = syscall.F_UNLCK
		return l
	}
	l = *held
	if l.Session != s { // the PID belongs to another node
		l.Pid = 0
	}
	return l
}

// Set takes, changes or releases a lock through the handle fh.
func (c *Client) Set(ctx context.Context, req vfs.Request, in Inode, fh uint64, l meta.Lock, wait bool) error {
	return c.set(ctx, req, in, fh, l, wait, nil)
}

// set is Set. If from is not nil, the lock is inherited from that one.
func (c *Client) set(ctx context.Context, req vfs.Request, in Inode, fh uint64, l meta.Lock, wait bool, from *meta.Lock) (err error) {
	if wait { // nothing has been sent yet, so any signal may end this wait
		if _, err := c.Session.Await(ctx); err != nil {
			return err
		}
	} else {
		var cancel context.CancelFunc
		ctx, cancel = c.Session.Bounded(ctx)
		defer cancel()
	}
	in.Lock()
	// The kernel may give a new open file the owner of a closed one and report the close later, which would
	// end the new lock.
	for h := c.Cache.FlockHandle(in, l.Owner); in.File().Releasing() || l.Kind == meta.LockFlock && h != nil && h != c.Cache.Handle(fh); h = c.Cache.FlockHandle(in, l.Owner) {
		if err := in.Wait(ctx); err != nil {
			in.Unlock()
			return err
		}
	}
	c.addOwner(in, fh, &l)
	in.Unlock()
	defer func() {
		if err == nil { // a concurrent close may have removed the owner
			in.Lock()
			c.addOwner(in, fh, &l)
			in.Unlock()
		}
	}()
	if from != nil {
		return c.pass(ctx, req, in, server.LockRequest{Passes: []meta.Pass{{From: *from, Owner: l.Owner, Pid: l.Pid}}})
	}
	if done, err := c.setLocal(ctx, req, in, l, wait); done || err != nil {
		return err
	}
	method, began := server.MethodLock, clock.Now()
	for closed := 0; ; {
		turn, cancel := context.WithTimeout(ctx, waitTurn)
		if !wait {
			cancel()
			turn, cancel = c.Session.Uninterruptible(ctx, req) // an abandoned request may be granted
		}
		r, s, err := c.ask(turn, req, in, method, server.LockRequest{Lock: l, Wait: method == server.MethodAwait})
		cancel()
		switch {
		case err == nil && r.Conflict == nil:
			return nil
		case wait && ctx.Err() != nil:
			// The lock may have been granted at the last moment, replacing one that the owner held. A
			// request that does not wait settles the outcome.
			bg, cancel := c.Session.Uninterruptible(context.Background(), req)
			defer cancel()
			r, _, err := c.ask(bg, vfs.Request{}, in, server.MethodLock, server.LockRequest{Lock: l})
			if err == nil && r.Conflict != nil {
				err = errs.Interrupted.Err()
			}
			return err
		case wait && (err == nil || errs.Has(err, errs.Timeout)):
			method = server.MethodAwait // only now, so that a free lock does not queue behind other waiters
		case err != nil:
			return err
		case l.Kind == meta.LockFlock && r.Conflict.Session == s.ID && closed < 3 && c.awaitRelease(ctx, in, began, r.Conflict.Owner):
			closed++
		default:
			return errs.LockHeld.Err()
		}
	}
}

// awaitRelease reports whether the open file that holds an flock was being closed and is now released.
// close returns before the kernel releases the file, and the program may want the lock again at once.
func (c *Client) awaitRelease(ctx context.Context, in Inode, began clock.Instant, owner uint64) bool {
	in.Lock()
	defer in.Unlock()
	within := cmp.Or(c.ReleaseWait, ReleasedWithin)
	brief, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for h := c.Cache.FlockHandle(in, owner); h != nil || in.File().Releasing(); h = c.Cache.FlockHandle(in, owner) {
		if in.File().Releasing() { // that takes a commit, however slow
			if in.Wait(ctx) != nil {
				return false
			}
		} else if began.Sub(h.closed) > within || in.Wait(brief) != nil {
			return false // another descriptor refers to the same open file
		}
	}
	return true
}

// addOwner records that l's owner may hold locks. The caller holds the inode's lock.
func (c *Client) addOwner(in Inode, fh uint64, l *meta.Lock) {
	if l.Type == syscall.F_UNLCK {
		return
	}
	f := in.File()
	f.used = true
	in.Save()
	if h := c.Cache.Handle(fh); h != nil {
		h.Locker, h.Locked = l.Pid, true
		if l.Kind == meta.LockFlock {
			h.flock = l.Owner
		}
	}
	if l.Kind == meta.LockPosix {
		o, ok := f.owners[l.Owner]
		if !ok {
			o.slot = c.Memory.Take(c.SlotKind, uint64(in.Number()), uint64(l.Kind), l.Owner)
		}
		o.fh = fh
		o.slot[slotHandle].Store(fh)
		f.setOwner(l.Owner, o)
	}
}

// setLocal changes a lock locally, if this node manages the file's locks and need not wait.
func (c *Client) setLocal(ctx context.Context, req vfs.Request, in Inode, l meta.Lock, wait bool) (done bool, err error) {
	in.Lock()
	f := in.File()
	local := f.local && c.Cache.MayChange(in)
	in.Unlock()
	if !local {
		return false, nil
	}
	ctx, cancel := c.Session.Uninterruptible(ctx, req)
	defer cancel()
	l.Session = c.Session.ID()
	ch := &Change{file: f, lock: l, wait: wait, limited: c.Limited}
	ch.Op = meta.Op{Kind: meta.OpSetLock, Ino: in.Number(), Lock: &ch.lock}
	if done, err = c.Cache.Change(ctx, req, in, ch); err == errNoChange {
		return true, nil
	}
	return done, err
}

// ask sends a lock request to the leader. Local lock changes are flushed first, and stop until the leader
// has reported all locks again.
func (c *Client) ask(ctx context.Context, req vfs.Request, in Inode, method string, q server.LockRequest) (r server.LockReply, s session.State, err error) {
	in.Lock()
	f := in.File()
	f.Uncache()
	f.asked++
	f.asking++
	number, grant, unflushed := f.asked, in.Grant(), in.Unflushed()
	in.Unlock()
	if unflushed { // the leader may not even know the inode
		err = c.Cache.Flush(ctx, req)
	}
	if err == nil {
		r, s, err = session.Ask[server.LockReply](ctx, c.Session, method, func(k server.Caller) any {
			q.Caller, q.Ino = k, in.Number()
			return q
		})
	}
	in.Lock()
	defer in.Unlock()
	if now, _ := c.Session.Current(); err == nil && r.Known && number == f.asked && f.asking == 1 && grant == in.Grant() && s == now && c.Cache.MayChange(in) {
		f.local, f.list, f.listedAt = true, r.Locks, clock.Now()
	}
	f.asking--
	return r, s, err
}

// Close releases a process's locks when it closes a descriptor of the open file h.
func (c *Client) Close(req vfs.Request, in Inode, h *Handle, owner uint64) {
	in.Lock()
	h.closed = clock.Now()
	f := in.File()
	o, locked := f.owners[owner]
	delete(f.owners, owner)
	in.Unlock()
	if !locked {
		return
	}
	if c.unlockAll(req, in, o.slot) == nil {
		c.Memory.Free(o.slot)
		return
	}
	in.Lock()
	defer in.Unlock()
	if _, again := f.owners[owner]; again { // another thread has locked meanwhile, and its close releases all
		c.Memory.Free(o.slot)
		return
	}
	f.releasing++
	go c.release(in, o.slot)
}

// BeginRelease makes lock requests wait until end is called. It must span the removal of a handle and Release, between
// which its flock would seem to be gone.
func (c *Client) BeginRelease(in Inode) (end func()) {
	in.Lock()
	defer in.Unlock()
	in.File().releasing++
	return func() { endRelease(in) }
}

func endRelease(in Inode) {
	in.Lock()
	defer in.Unlock()
	in.File().releasing--
	in.Wake()
}

// Release starts to release the locks of an open file: its OFD locks and, if flocked, owner's flock. It
// calls recorded once the next process would know to do the same.
func (c *Client) Release(in Inode, fh, owner uint64, flocked bool, recorded func()) {
	var slots []*fusefs.Slot
	if flocked {
		slots = append(slots, c.Memory.Take(c.SlotKind, uint64(in.Number()), uint64(meta.LockFlock), owner))
	}
	recorded()
	in.Lock()
	defer in.Unlock()
	f := in.File()
	for id, o := range f.owners {
		if o.fh == fh {
			slots = append(slots, o.slot)
			delete(f.owners, id)
		}
	}
	if len(slots) > 0 {
		f.releasing++
		go c.release(in, slots...)
	}
	in.Wake()
}

// Restore adopts an owner that the previous process has recorded. If its file is no longer open, Restore
// returns a function that releases its locks. Nothing else uses the inode yet.
func (c *Client) Restore(in Inode, s *fusefs.Slot) (release func()) {
	if fh := s[slotHandle].Load(); meta.LockKind(s[slotKind].Load()) == meta.LockPosix && c.Cache.Handle(fh) != nil {
		in.File().setOwner(s[slotOwner].Load(), owner{fh, s})
		return nil
	}
	in.File().releasing++
	return func() { c.release(in, s) }
}

// release releases the locks of the recorded owners, and decrements File.releasing. It keeps trying,
// because a session can resume with its locks after an outage of any length.
func (c *Client) release(in Inode, slots ...*fusefs.Slot) {
	epoch := c.Session.Epoch()
	for _, s := range slots {
		err := c.unlockAll(vfs.Request{}, in, s)
		for errs.Has(err, errs.Timeout) && c.Session.Epoch() == epoch && !c.Session.Stopped() {
			err = c.unlockAll(vfs.Request{}, in, s)
		}
		if err != nil {
			c.Log.Warn("locks not released", "inode", uint64(in.Number()), "err", err)
		}
		c.Memory.Free(s)
	}
	endRelease(in)
}

// unlockAll releases an owner's locks on a file.
func (c *Client) unlockAll(req vfs.Request, in Inode, owner *fusefs.Slot) error {
	ctx, cancel := c.Session.Uninterruptible(context.Background(), req)
	defer cancel()
	l := meta.Lock{Kind: meta.LockKind(owner[slotKind].Load()), Owner: owner[slotOwner].Load(), Start: 0, End: 1<<63 - 1, Type: syscall.F_UNLCK}
	s, _ := c.Session.Current()
	done, err := c.setLocal(ctx, vfs.Request{}, in, l, false)
	if !done && s.ID != 0 { // locks end with their session, so the next one is not awaited
		ctx, cancel := c.Session.WithEpoch(ctx, s.Epoch)
		defer cancel()
		_, _, err = c.ask(ctx, vfs.Request{}, in, server.MethodLock, server.LockRequest{Lock: l})
	}
	return err
}
