package server

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// checkLeases refuses a request for more leases when the session has too many.
func (r *request) checkLeases() error {
	r.l.mu.Lock()
	defer r.l.mu.Unlock()
	if r.l.leases.Size(r.ss.id) >= maxClientLeases {
		return errs.E(errs.Busy, "lease", "", "the session has %d leases and open files", maxClientLeases)
	}
	return nil
}

// acquire grants a write lease only to a user who may write, so that the log accepts what the client does under
// it. The check is repeated after the grant, because the recalled holder may have changed the mode.
func (r *request) acquire(ctx context.Context, q *AcquireRequest) (reply AcquireReply, err error) {
	if err := r.checkLeases(); err != nil {
		return reply, err
	}
	var readOnly error
	err = r.view(ctx, func(v *userView) error {
		a, err := v.access(q.Ino, 0)
		if err == nil && q.Mode == Write && !q.OrRead {
			readOnly = v.mayLeaseForWriting(&a)
		}
		return err
	})
	if err == nil && denied(readOnly) && q.OrNone {
		return r.acquireNone(ctx, q)
	}
	if err = cmp.Or(err, readOnly); err != nil {
		return reply, err
	}
	if reply, err = r.s.acquire(ctx, r.who.Node, q); err != nil {
		return reply, err
	}
	err = r.view(ctx, func(v *userView) error {
		reply.Content = v.content(&reply.Attr, reply.Content)
		if g := &reply.Grant; q.Mode == Write && g.Mode == Write && v.mayLeaseForWriting(&reply.Attr) != nil {
			r.l.leases.downgrade(q.Session, q.Ino, g.Seq)
			g.Mode = Read // a client that needs more asks again
		}
		return nil
	})
	return reply, err
}

// keepOpen only confirms that a file has a path or is already kept for the session. Nothing proves that the user
// may open an orphan of other sessions.
func (r *request) keepOpen(ctx context.Context, q *InodeRequest) (Empty, error) {
	return Empty{}, r.view(ctx, func(v *userView) error {
		v.strict = true
		_, err := v.access(q.Ino, 0)
		return err
	})
}

// acquireNone returns current attributes, and leaves the session's leases as they are.
func (r *request) acquireNone(ctx context.Context, q *AcquireRequest) (AcquireReply, error) {
	r.l.mu.Lock()
	_, q.Held = r.l.leases.Find(q.Session, q.Ino)
	r.l.mu.Unlock()
	q.Mode = Read
	reply, err := r.s.acquire(ctx, r.who.Node, q)
	if err == nil && !q.Held {
		r.l.leases.giveBack(q.Session, reply.Grant)
	}
	reply.Grant.Mode, reply.Grant.Seq, reply.Content = None, 0, nil
	return reply, err
}

// content returns what the user gets of the content that accompanies a grant.
func (v *userView) content(a *meta.Attr, c *Content) *Content {
	if c == nil || len(c.Extents) > 0 && v.Authorize(v.r.user, a, meta.MayRead) != nil {
		return nil
	}
	v.r.hideBlocks(c.Extents)
	return c
}

func (r *request) lookup(ctx context.Context, q *LookupRequest) (reply LookupReply, err error) {
	if err := cmp.Or(meta.CheckName(q.Name), r.checkLeases(), r.check(ctx, q.Parent, meta.MayExec)); err != nil {
		return reply, err
	}
	if reply, err = r.s.lookup(ctx, r.who.Node, q); err != nil {
		return reply, err
	}
	err = r.view(ctx, func(v *userView) error {
		reply.Content = v.content(&reply.Attr, reply.Content)
		return v.Authorize(r.user, &reply.DirAttr, meta.MayExec)
	})
	if err != nil {
		r.l.leases.giveBack(q.Session, reply.Child)
		r.l.leases.giveBack(q.Session, reply.Dir)
	} else if reply.Ino != 0 {
		r.s.hints.put(reply.Ino, q.Parent, q.Name)
		r.saw(reply.Ino)
	}
	return reply, err
}

func (r *request) readdir(ctx context.Context, q *ReadDirRequest) (reply ReadDirReply, err error) {
	if err := cmp.Or(r.checkLeases(), r.check(ctx, q.Dir, meta.MayRead)); err != nil {
		return reply, err
	}
	if reply, err = r.s.readdir(ctx, r.who.Node, q); err != nil {
		return reply, err
	}
	if err = r.view(ctx, func(v *userView) error { return v.Authorize(r.user, &reply.Attr, meta.MayRead) }); err != nil {
		r.l.leases.giveBack(q.Session, reply.Dir)
	}
	r.listed(q.Dir, reply.Entries)
	return reply, err
}

func (r *request) listed(dir ids.Inode, entries []meta.Dirent) {
	for _, e := range entries {
		r.s.hints.put(e.Ino, dir, e.Name)
	}
}

// since tells nothing about a directory that the user may not list. Clients ask without knowing that.
func (r *request) since(ctx context.Context, q *SinceRequest) (SinceReply, error) {
	reply, err := r.s.since(ctx, r.who.Node, q)
	if r.check(ctx, q.Dir, meta.MayRead) != nil {
		return SinceReply{}, nil
	}
	r.listed(q.Dir, reply.Entries)
	return reply, err
}

// attrs omits what the user cannot reach. The request is a prefetch, so that is not a refusal.
func (r *request) attrs(ctx context.Context, q *AttrsRequest) (reply AttrsReply, err error) {
	q.Write = false // only acquire checks the permission to write

	q.Inos = distinct(q.Inos[:min(len(q.Inos), MaxAttrs)]) // a long queue for one lease takes quadratic time
	err = r.view(ctx, func(v *userView) error {
		v.quick = true
		q.Inos = slices.DeleteFunc(q.Inos, func(ino ids.Inode) bool { _, err := v.access(ino, 0); return err != nil })
		return r.checkLeases()
	})
	if err == nil {
		reply, err = r.s.attrs(ctx, r.who.Node, q)
	}
	if err != nil {
		return reply, err
	}
	return reply, r.view(ctx, func(v *userView) error {
		for i := range reply.Found {
			f := &reply.Found[i]
			f.Content = v.content(&f.Attr, f.Content)
		}
		return nil
	})
}

func (r *request) extents(ctx context.Context, q *ExtentsRequest) (reply ExtentsReply, err error) {
	moves := r.l.proposer.moves.since(q.Since)
	err = r.view(ctx, func(v *userView) error {
		a, err := v.access(q.Ino, meta.MayRead)
		switch {
		case err != nil:
		case a.Mode&syscall.S_IFMT == syscall.S_IFLNK:
			reply.Target, err = v.Readlink(q.Ino)
		default:
			reply, err = moves.answer(q, v.View, clientExtentPage)
		}
		return err
	})
	r.chargeItems(max(len(reply.Extents), min(len(moves.ranges), maxExtents))) // a hole costs a search too
	r.hideBlocks(reply.Extents)
	return reply, err
}

// clientExtentPage replaces extentPage for client nodes: on a slow link, renewals wait behind the reply.
const clientExtentPage = 64 << 10

// xattrs returns the attributes that a kernel would show to the user.
func (r *request) xattrs(ctx context.Context, q *XattrsRequest) (reply XattrsReply, err error) {
	err = r.view(ctx, func(v *userView) error {
		a, err := v.access(q.Ino, 0)
		if err != nil {
			return err
		}
		readable := v.Authorize(r.user, &a, meta.MayRead) == nil
		names, err := v.ListXattr(q.Ino)
		for _, name := range names {
			if meta.IsList(name) || strings.HasPrefix(name, "security.") || readable && strings.HasPrefix(name, meta.UserXattrs) {
				value, err := v.GetXattr(q.Ino, name)
				if err != nil {
					return err
				}
				reply.Names, reply.Values = append(reply.Names, name), append(reply.Values, value)
			}
		}
		return err
	})
	return reply, err
}

// lock checks the path, and the log checks the permissions. A session can always release its locks.
func (r *request) lock(ctx context.Context, q *LockRequest) (LockReply, error) {
	if q.Lock.Domain != 0 || q.Reclaim || len(q.Passes) > 0 {
		return LockReply{}, meta.NotPermitted("a client node can lock only for its own session")
	}
	if err := r.mayWrite(); err != nil && q.Lock.Type == syscall.F_WRLCK && !q.Test {
		return LockReply{}, err
	}
	err := r.view(ctx, func(v *userView) error {
		locks, err := v.Locks(q.Ino)
		if err != nil || slices.ContainsFunc(locks, func(l meta.Lock) bool { return l.Session == q.Session }) {
			return err
		}
		_, err = v.access(q.Ino, 0)
		return err
	})
	if err != nil {
		return LockReply{}, err
	}
	return r.s.lock(ctx, r.who.Node, q)
}
