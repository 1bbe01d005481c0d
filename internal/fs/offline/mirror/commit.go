package mirror

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// commit sends units as one log entry.
func (m *Mirror) commit(ctx context.Context, units []*unit) error {
	defer func() {
		m.mu.Lock()
		m.uploaded = 0
		m.mu.Unlock()
	}()
	b, err := m.cfg.Remote.Begin(ctx)
	if err != nil {
		return connectionError(err)
	}
	c, err := m.assemble(ctx, b, units)
	if err != nil || len(c.ops) == 0 {
		return err
	}
	p := m.newPacker(ctx, b, c.bytes)
	for i := 0; i < len(c.ops) && err == nil; i++ {
		c.ops[i].Extents, err = p.add(c.uploads[i])
	}
	if err = cmp.Or(p.finish(), err); err != nil {
		return err
	}
	number := rand.Uint64() | 1
	m.mu.Lock()
	m.head.Intent, m.store.headChanged = &intent{number, c.effects}, true
	m.mu.Unlock()
	if err := m.Sync(); err != nil {
		return err
	}
	results, err := b.Commit(ctx, number, c.guards, c.ops)
	if err == nil {
		m.conclude(true, results)
		return nil
	}
	if applied, unknown := m.resolveIntent(ctx); applied || unknown != nil {
		return connectionError(unknown)
	}
	return err
}

// connectionError makes sure that an error ends the pass.
func connectionError(err error) error {
	if refused(err) {
		return errs.E(errs.Unavailable, "", "", "%w", err)
	}
	return err
}

// resolveIntent finds out whether the last commit was applied.
func (m *Mirror) resolveIntent(ctx context.Context) (applied bool, err error) {
	m.mu.Lock()
	in := m.head.Intent
	m.mu.Unlock()
	if in == nil {
		return false, nil
	}
	last, err := m.cfg.Remote.LastCommit(ctx)
	if err != nil {
		return false, err
	}
	m.conclude(last == in.Number, nil)
	return last == in.Number, nil
}

// conclude ends the intent. If it was applied, its effects become the new bases.
func (m *Mirror) conclude(applied bool, results []meta.Result) {
	m.mu.Lock()
	defer m.mu.Unlock()
	effects := m.head.Intent.Effects
	m.head.Intent, m.store.headChanged, m.committed = nil, true, m.tick()
	if !applied {
		return
	}
	attrs := map[ids.Inode]meta.Attr{}
	for _, r := range results {
		for _, a := range r.Attrs {
			attrs[a.Ino] = a
		}
	}
	for _, e := range effects {
		n := m.nodes[e.ID]
		if e.At != nil {
			m.setBase(*e.At, n, nil)
			continue
		}
		m.pinBase(n)
		m.touch(n)
		b, old := &n.Base.Attr, n.Base.Attr
		a, known := attrs[e.Remote]
		if n.Remote == 0 {
			m.bind(n, e.Remote)
			old.Btime = a.Btime
		}
		if e.Sent != nil {
			*n.Base = *e.Sent
		}
		b.Ctime, b.Btime = unknownCtime, old.Btime
		if known && (e.Guarded || a.Mtime == old.Mtime && a.Size == old.Size && n.Base.Data == nil) || known && n.isDir() {
			b.Ctime, b.Nlink = a.Ctime, a.Nlink
		}
	}
}

// assembly is the units of one commit, with the volume's inode numbers.
type assembly struct {
	unit
	bytes  int64
	placed map[*node]bool // directories whose place is guarded
}

// assemble leaves out the units that need an inode whose creation was refused.
func (m *Mirror) assemble(ctx context.Context, b Batch, units []*unit) (*assembly, error) {
	var next ids.Inode
	count := 0
	for _, u := range units {
		count += len(u.creates())
	}
	if count > 0 {
		var err error
		if next, err = b.Reserve(ctx, count); err != nil {
			return nil, connectionError(err)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &assembly{unit: unit{uploads: map[int]upload{}}, placed: map[*node]bool{}}
	created := map[ids.Inode]ids.Inode{}
	remote := func(id ids.Inode) ids.Inode {
		if n := m.nodes[id]; n != nil {
			return cmp.Or(n.Remote, created[id])
		}
		return 0
	}
	for _, u := range units {
		creates := u.creates()
		missing := func(id ids.Inode) bool { return id != 0 && remote(id) == 0 && !slices.Contains(creates, id) }
		if slices.ContainsFunc(u.ops, func(op meta.Op) bool { return missing(op.Ino) || missing(op.Parent) || missing(op.ToParent) }) ||
			slices.ContainsFunc(u.guards, func(g meta.Guard) bool { return missing(g.Ino) }) {
			continue
		}
		for _, id := range creates {
			created[id], next = next, next+1
		}
		c.guards = append(c.guards, u.surveyed...)
		for _, g := range u.guards {
			if subject := m.nodes[cmp.Or(g.Parent, g.Ino)]; subject != nil && subject.Remote != 0 {
				if g.Parent, g.Ino = remote(g.Parent), remote(g.Ino); g.Name == "" {
					g.Ctime = cmp.Or(subject.base().Attr.Ctime, unknownCtime)
				}
				c.guards = append(c.guards, g)
			}
		}
		for i, op := range u.ops {
			if op.Kind == meta.OpUnlink || op.Kind == meta.OpRmdir {
				c.guardRemoved(m, m.nodes[op.Parent])
			}
			c.uploads[len(c.ops)], c.bytes = u.uploads[i], c.bytes+u.uploads[i].bytes()
			op.Ino, op.Parent, op.ToParent, op.Time = remote(op.Ino), remote(op.Parent), remote(op.ToParent), m.cfg.Now().UnixNano()
			c.ops = append(c.ops, op)
		}
		for _, e := range u.effects {
			e.Remote = remote(e.ID)
			c.effects = append(c.effects, e)
		}
	}
	return c, nil
}

func (u *unit) creates() (created []ids.Inode) {
	for _, op := range u.ops {
		if op.Kind == meta.OpCreate {
			created = append(created, op.Ino)
		}
	}
	return created
}
