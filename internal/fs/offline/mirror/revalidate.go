package mirror

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// ErrUnmerged says that the volume has a newer state, which cannot be shown until pending changes are reintegrated.
var ErrUnmerged = errs.E(errs.Busy, "", "", "this machine has changed it too")

// Revalidator brings single names and nodes of a disconnected Mirror up to date, for a program that is about to use
// them. This machine's changes take precedence, and so does the version of a pinned file. After class Busy, the caller
// tries again.
type Revalidator struct{ m *Mirror }

// Name revalidates a name, and the node that it leads to.
func (r Revalidator) Name(ctx context.Context, l Link) error {
	m := r.m
	m.mu.Lock()
	since, before, pending := m.head.Tick, m.at(l), m.changes[l] != nil
	m.mu.Unlock()
	if dir := m.RemoteOf(l.Dir); !pending && dir != 0 {
		a, err := m.cfg.Remote.Lookup(ctx, dir, l.Name)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		return r.applyName(since, l, before, a)
	}
	return r.Node(ctx, idOf(before))
}

func (r Revalidator) applyName(since Tick, l Link, before *node, a meta.Attr) error {
	m := r.m
	switch d, now := m.nodes[l.Dir], m.at(l); {
	case d == nil || !d.alive() || m.changes[l] != nil || now == nil && a.Ino == 0:
		return nil
	case now != nil && now.Remote == a.Ino && now.is(&a):
		return r.applyAttr(since, now, a)
	case now != before || !m.namesSettled(since):
		return errChanging
	case a.Ino == 0 && r.movedHere(d): // if the volume has removed that directory, the rebase needs its files
		return ErrUnmerged
	}
	var n *node
	if a.Ino != 0 {
		n = m.intern(a)
	}
	if m.observeEntry(l, n); m.at(l) != n {
		return r.held(l)
	}
	m.nodes[l.Dir].Filled = 0
	if m.touch(m.nodes[l.Dir]); n == nil {
		return nil
	}
	return r.applyAttr(since, n, a)
}

// movedHere reports whether the name of a directory, or of one above it, is pending.
func (r Revalidator) movedHere(d *node) bool {
	for d != nil && len(r.m.additions(d)) == 0 {
		d = r.m.parent(d)
	}
	return d != nil
}

// Node revalidates a node's attributes, and drops outdated content. A file that the volume has removed stays as it is.
func (r Revalidator) Node(ctx context.Context, id ids.Inode) error {
	m := r.m
	m.mu.Lock()
	since, n := m.head.Tick, m.nodes[id]
	if n == nil || n.Remote == 0 || n.edited() || !n.alive() {
		m.mu.Unlock()
		return nil
	}
	remote := n.Remote
	m.mu.Unlock()
	a, err := m.cfg.Remote.Stat(ctx, remote)
	if err != nil && !errs.Has(err, errs.NotFound) {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if a.Nlink == 0 || n.Remote != remote || !n.is(&a) {
		return nil
	}
	return r.applyAttr(since, n, a)
}

func (r Revalidator) applyAttr(since Tick, n *node, a meta.Attr) error {
	m := r.m
	switch {
	case !n.isFile():
		if n.changing == 0 {
			m.observe(since, a)
		}
	case n.edited() || n.base().Attr.Ctime == a.Ctime || m.pinned(n):
	case !m.quiet(n, since) || a.Nlink == 0:
		return errChanging
	case n.Base != nil || m.frozenNode(n):
		return r.held(n.name())
	default:
		m.update(n, a)
	}
	return nil
}

// held returns the result for a name that must stay as it is cached.
func (r Revalidator) held(l Link) error {
	for _, member := range r.m.members(stemOf(l)) {
		if n := r.m.at(member); n != nil && r.m.pinned(n) {
			return nil
		}
	}
	return ErrUnmerged
}

// Listing revalidates the entries of a directory.
func (r Revalidator) Listing(ctx context.Context, id ids.Inode) error {
	if err := r.m.Fill(ctx, id); !errs.Has(err, errs.NotFound) {
		return err
	}
	list, _ := r.m.Entries(id) // the volume has removed the directory, and with it all that is not pending
	for _, e := range list {
		if err := r.Name(ctx, Link{id, e.Name}); err != nil {
			return err
		}
	}
	return nil
}

// pinned reports whether a program relies on a file's cached version; see Config.Pinned.
func (m *Mirror) pinned(n *node) bool {
	return n.opens > 0 && n.cached() && m.cfg.Pinned != nil && m.cfg.Pinned(n.ID)
}
