package locks

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/handoff"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Arrivals lists the jobs that are inheriting locks on this node. The zero value is empty.
type Arrivals struct {
	mu   sync.Mutex                     // serializes changes
	list atomic.Pointer[[]*Inheritance] // copied on write
}

// Inheritance is the locks of one arriving job.
type Inheritance struct {
	inJob func(thread uint32) bool
	locks map[ids.Inode][]*inherited // not modified

	mu sync.Mutex // guards the mutable fields of the locks
}

// inherited is one lock of an arriving job.
type inherited struct {
	from meta.Lock // without a session if it comes from a checkpoint
	of   handoff.Descriptor

	asked, held bool   // by the restored process
	owner, fh   uint64 // of its request
}

// matches reports whether l asks for this lock.
func (g *inherited) matches(l *meta.Lock) bool {
	return l.Kind == g.from.Kind && l.Type == g.from.Type && (l.Kind == meta.LockFlock || l.Start == g.from.Start && l.End == g.from.End)
}

// Add registers the locks of a job, whose threads inJob recognizes.
func (a *Arrivals) Add(locks []handoff.Lock, inJob func(thread uint32) bool) *Inheritance {
	h := &Inheritance{inJob: inJob, locks: map[ids.Inode][]*inherited{}}
	for _, l := range locks {
		from := meta.Lock{Kind: meta.LockPosix, Session: l.Session, Owner: l.Owner, Start: l.Start, End: l.End, Type: syscall.F_RDLCK}
		if l.Kind == handoff.Flock {
			from.Kind = meta.LockFlock
		}
		if l.Write {
			from.Type = syscall.F_WRLCK
		}
		ino := l.Ino.Shown() // its own inverse
		h.locks[ino] = append(h.locks[ino], &inherited{from: from, of: l.Descriptor})
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	list := append(slices.Clone(a.all()), h)
	a.list.Store(&list)
	return h
}

// Remove makes the job's processes ordinary ones.
func (a *Arrivals) Remove(h *Inheritance) {
	a.mu.Lock()
	defer a.mu.Unlock()
	list := slices.DeleteFunc(slices.Clone(a.all()), func(x *Inheritance) bool { return x == h })
	a.list.Store(&list)
}

func (a *Arrivals) all() []*Inheritance {
	if list := a.list.Load(); list != nil {
		return *list
	}
	return nil
}

// Find returns the inheritance from which a request asks for a lock, or nil for an ordinary request.
func (a *Arrivals) Find(req vfs.Request, ino ids.Inode, l *meta.Lock) *Inheritance {
	for _, h := range a.all() {
		if slices.ContainsFunc(h.locks[ino], func(g *inherited) bool { return g.matches(l) }) && h.sent(req) {
			return h
		}
	}
	return nil
}

// Spares reports whether a close must leave a process's locks alone. A restore opens the files that the
// process had mapped, and closes them after it has taken the locks. A process that is killed also closes
// the lock's own descriptor, which does release it.
func (a *Arrivals) Spares(req vfs.Request, ino ids.Inode, fh, owner uint64) bool {
	for _, h := range a.all() {
		holds, through := false, false
		h.mu.Lock()
		for _, g := range h.locks[ino] {
			if g.held && g.owner == owner {
				holds, through = true, through || g.fh == fh
			}
		}
		h.mu.Unlock()
		if holds && !through && h.sent(req) {
			return true
		}
	}
	return false
}

// sent reports whether a request comes from the job.
func (h *Inheritance) sent(req vfs.Request) bool { return req.Pid != 0 && h.inJob(req.Pid) }

// Passes returns the new owner of each lock that has a predecessor. It fails unless the job holds all locks.
func (h *Inheritance) Passes() (map[ids.Inode][]meta.Pass, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	passes := map[ids.Inode][]meta.Pass{}
	for ino, gs := range h.locks {
		for _, g := range gs {
			if !g.held {
				return nil, errs.E(errs.NotFound, "take over locks", "", "the restored copy of process %d did not acquire the lock on its descriptor %d", g.of.PID, g.of.FD)
			}
			if g.from.Session != 0 {
				passes[ino] = append(passes[ino], meta.Pass{From: g.from, Owner: g.owner})
			}
		}
	}
	return passes, nil
}

// Inherit is Set for a lock of h. The lock is granted beside its predecessor or refused, without waiting.
func (c *Client) Inherit(ctx context.Context, req vfs.Request, h *Inheritance, in Inode, fh uint64, l meta.Lock) error {
	// Shared locks may be identical. Each has one successor, and it does not matter which.
	gs := h.locks[in.Number()]
	h.mu.Lock()
	i := slices.IndexFunc(gs, func(g *inherited) bool { return g.matches(&l) && g.asked && g.owner == l.Owner })
	if i < 0 {
		i = slices.IndexFunc(gs, func(g *inherited) bool { return g.matches(&l) && !g.asked })
	}
	if i < 0 {
		h.mu.Unlock()
		return errs.LockHeld.Err()
	}
	g := gs[i]
	g.asked, g.owner, g.fh = true, l.Owner, fh
	h.mu.Unlock()
	ctx, cancel := c.Session.Uninterruptible(ctx, req)
	defer cancel()
	from := &g.from
	if from.Session == 0 {
		from = nil
	}
	err := c.set(ctx, req, in, fh, l, false, from)
	if err == nil {
		err = c.Cache.Check(fh)
	}
	h.mu.Lock()
	g.held = err == nil
	h.mu.Unlock()
	if err != nil { // the program sees only the errno
		c.Log.Warn("cannot transfer a lock to a migrating job", "inode", uint64(in.Number()), "err", err)
	}
	if errs.Has(err, errs.NotFound) {
		return syscall.ENOLCK
	}
	return err
}

// Succeed removes the predecessors of a file's inherited locks.
func (c *Client) Succeed(ctx context.Context, in Inode, passes []meta.Pass) error {
	return c.pass(ctx, vfs.Request{}, in, server.LockRequest{Passes: passes, Succeed: true})
}

// pass sends a request about inherited locks.
func (c *Client) pass(ctx context.Context, req vfs.Request, in Inode, q server.LockRequest) error {
	r, _, err := c.ask(ctx, req, in, server.MethodLock, q)
	if err == nil && r.Conflict != nil {
		return errs.E(errs.LockHeld, "inherit a lock", "", "session %d holds it too", r.Conflict.Session)
	}
	return err
}
