package server

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

// granter decides whether a request gets a lease, or is answered from the applied state without one.
type granter struct {
	*tenure
	sessions *sessionTable
	holds    *holdQueue
	dirs     *dirHistory
	leases   *leaseManager
	reach    *ownReach
}

// grant acquires a lease for a session. A directory that others are changing is not leased: their changes go through
// the log, so the applied state answers the request at once.
func (gr *granter) grant(ctx context.Context, s ids.Session, ino ids.Inode, m Mode) (Grant, error) {
	if err := gr.holds.awaitInodes(ctx, ino); err != nil {
		return Grant{}, err
	}
	rival, began := gr.rival(s, ino, m), clock.Now()
	g, err := gr.grantOrNone(ctx, s, ino, m)
	if err == nil && g.Mode == None {
		err = gr.reach.confirmUnleased(ctx, s, ino)
	}
	if rival != 0 {
		g.Rival, g.Waited = rival, clock.Now().Sub(began)
	}
	return g, err
}

// rival returns the node whose lease conflicts with the one that s wants, or 0 unless there is exactly one. A client
// node is not told, because its user may have no right to the file.
func (gr *granter) rival(s ids.Session, ino ids.Inode, m Mode) (node ids.Node) {
	gr.mu.Lock()
	defer gr.mu.Unlock()
	if own := gr.sessions.get(s); own == nil || own.client != nil {
		return 0
	}
	for _, h := range gr.leases.Holders(ino) {
		if other := gr.sessions.get(h.Session); other != nil && h.Session != s && (m == Write || h.Mode == Write) {
			if node != 0 {
				return 0
			}
			node = other.node
		}
	}
	return node
}

// grantOrNone is the part of grant that decides whether the session gets a lease, and waits for it.
func (gr *granter) grantOrNone(ctx context.Context, s ids.Session, ino ids.Inode, m Mode) (Grant, error) {
	unleased := gr.readsUnleased(m, ino)
	shared := func() bool {
		gr.mu.Lock()
		defer gr.mu.Unlock()
		now := clock.Now()
		switch {
		case !gr.dirs.Shared(now, s, ino):
			return false
		case m == Write:
			return !gr.dirs.Busy(now, ino)
		}
		return !gr.dirs.Asks(s, ino)
	}
	gr.mu.Lock()
	otherWriter := slices.ContainsFunc(gr.leases.Holders(ino), func(h lease.Holder) bool { return h.Mode == Write && h.Session != s })
	if otherWriter && m == Write && gr.leases.isWrittenDir(ino) { // two sessions change it, although the log does not show that yet
		gr.dirs.Note(clock.Now(), s, ino)
	}
	gr.mu.Unlock()
	contested := []ids.Inode{ino}
	if unleased {
		contested = nil
	}
	if !otherWriter && (unleased || shared()) {
		return Grant{Ino: ino}, gr.leases.clearForReading(ctx, s, contested)
	}
	e, err := gr.leases.acquire(ctx, s, ino, m, contested)
	if err != nil {
		return Grant{}, err
	}
	switch e.Kind {
	case lease.Granted:
		g := Grant{Ino: ino, Mode: e.Mode, Seq: e.Seq}
		if otherWriter && (unleased || shared()) { // the recall has brought the other writer's changes into the state
			gr.leases.giveBack(s, g)
			return Grant{Ino: ino}, nil
		}
		return g, nil
	case lease.Gone:
		return Grant{}, gr.sessions.errLeasesDropped(s)
	}
	if err := gr.leases.awaitRecalledWriter(ctx, s, ino); err != nil {
		return Grant{}, err
	}
	return Grant{Ino: ino}, gr.leases.clearForReading(ctx, s, contested) // the writer may have expired instead
}

// readsUnleased reports whether a directory is to be read from the applied state, without a lease. That is so if a
// detached session may have a lease on it, but none under which it could have changed names without the log.
func (gr *granter) readsUnleased(m Mode, ino ids.Inode) bool {
	gr.mu.Lock()
	free := m != Read || gr.sessions.blocker(m, []ids.Inode{ino}) == nil || slices.ContainsFunc(gr.sessions.allDetached(), func(a *detachedSession) bool { return a.blocks(m, ino) && a.reach.Names(ino) })
	gr.mu.Unlock()
	if free {
		return false
	}
	a, err := gr.cfg.State.GetAttr(ino)
	return err == nil && a.Mode&syscall.S_IFMT == syscall.S_IFDIR
}

// offer grants a lease that accompanies a reply, if no session has or may have a conflicting one. The caller holds
// tenure.mu.
func (gr *granter) offer(s ids.Session, ino ids.Inode, m Mode) Grant {
	if ss := gr.sessions.get(s); gr.sessions.blocker(m, []ids.Inode{ino}) != nil || ss == nil || ss.away || gr.holds.covers(ino) {
		return Grant{Ino: ino}
	}
	return gr.leases.grantIfFree(s, ino, m)
}

// grantMany grants leases on those inodes that can be had soon. It recalls others' leases only on files, because the
// release of a directory may itself wait for the asking session.
func (gr *granter) grantMany(ctx context.Context, s ids.Session, inos []ids.Inode, m Mode) (grants []Grant) {
	return gr.leases.acquireMany(ctx, s, inos, m, func(now clock.Instant, ino ids.Inode) bool {
		return gr.holds.covers(ino) || gr.leases.othersChangeNames(s, ino) || gr.dirs.Shared(now, s, ino)
	})
}
