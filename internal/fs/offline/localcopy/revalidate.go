package localcopy

import (
	"context"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// ErrUnmerged says that the volume has a newer state, which cannot be shown until pending changes are reintegrated.
var ErrUnmerged = errs.E(errs.Busy, "", "", "this machine has changed it too")

// Revalidator brings single names and nodes of a disconnected Copy up to date, for a program that is about to use
// them. This machine's changes take precedence, and so does the version of a pinned file. After class Busy, the caller
// tries again.
type Revalidator struct {
	mu      *sync.Mutex // Copy.mu
	remote  Remote
	tree    *tree
	pending *pendingSet
	view    *View
	cache   *Cache
	fetcher *Fetcher
}

// Name revalidates a name, and the node that it leads to.
func (r *Revalidator) Name(ctx context.Context, l Link) error {
	r.mu.Lock()
	since, before, pending := r.tree.currentTick(), r.tree.at(l), r.pending.changeAt(l) != nil
	r.mu.Unlock()
	if dir := r.view.RemoteOf(l.Dir); !pending && dir != 0 {
		a, err := r.remote.Lookup(ctx, dir, l.Name)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.applyName(since, l, before, a)
	}
	return r.Node(ctx, idOf(before))
}

func (r *Revalidator) applyName(since Tick, l Link, before *node, a meta.Attr) error {
	switch d, now := r.tree.node(l.Dir), r.tree.at(l); {
	case d == nil || !d.alive() || r.pending.changeAt(l) != nil || now == nil && a.Ino == 0:
		return nil
	case now != nil && now.Remote == a.Ino && now.is(&a):
		return r.applyAttr(since, now, a)
	case now != before || !r.pending.noCommitSince(since):
		return errChanging
	case a.Ino == 0 && r.movedHere(d): // if the volume has removed that directory, the rebase needs its files
		return ErrUnmerged
	}
	var n *node
	if a.Ino != 0 {
		n = r.cache.intern(a)
	}
	if r.cache.observeEntry(l, n); r.tree.at(l) != n {
		return r.held(l)
	}
	r.tree.node(l.Dir).Filled = 0
	if r.tree.touch(r.tree.node(l.Dir)); n == nil {
		return nil
	}
	return r.applyAttr(since, n, a)
}

// movedHere reports whether the name of a directory, or of one above it, is pending.
func (r *Revalidator) movedHere(d *node) bool {
	for d != nil && len(r.pending.additions(d)) == 0 {
		d = r.tree.parent(d)
	}
	return d != nil
}

// Node revalidates a node's attributes, and drops outdated content. A file that the volume has removed stays as it is.
func (r *Revalidator) Node(ctx context.Context, id ids.Inode) error {
	r.mu.Lock()
	since, n := r.tree.currentTick(), r.tree.node(id)
	if n == nil || n.Remote == 0 || n.edited() || !n.alive() {
		r.mu.Unlock()
		return nil
	}
	remote := n.Remote
	r.mu.Unlock()
	a, err := r.remote.Stat(ctx, remote)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if a.Nlink == 0 || n.Remote != remote || !n.is(&a) {
		return nil
	}
	return r.applyAttr(since, n, a)
}

func (r *Revalidator) applyAttr(since Tick, n *node, a meta.Attr) error {
	switch {
	case !n.isFile():
		if n.changing == 0 {
			r.cache.observe(since, a)
		}
	case n.edited() || n.base().Attr.Ctime == a.Ctime || r.cache.pinned(n):
	case !r.cache.unchangedSince(n, since) || a.Nlink == 0:
		return errChanging
	case n.Base != nil || r.cache.frozenNode(n):
		return r.held(n.name())
	default:
		r.cache.update(n, a)
	}
	return nil
}

// held returns the result for a name that must stay as it is cached.
func (r *Revalidator) held(l Link) error {
	for _, member := range r.pending.members(stemOf(l)) {
		if n := r.tree.at(member); n != nil && r.cache.pinned(n) {
			return nil
		}
	}
	return ErrUnmerged
}

// Listing revalidates the entries of a directory.
func (r *Revalidator) Listing(ctx context.Context, id ids.Inode) error {
	if err := r.fetcher.Fill(ctx, id); !errs.Has(err, errs.NotFound) {
		return err
	}
	list, _ := r.view.Entries(id) // the volume has removed the directory, and with it all that is not pending
	for _, e := range list {
		if err := r.Name(ctx, Link{id, e.Name}); err != nil {
			return err
		}
	}
	return nil
}
