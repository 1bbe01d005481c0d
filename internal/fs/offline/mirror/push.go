package mirror

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// commitCost bounds the estimated bytes of a commit's log entry, well below meta.MaxBatch.
	commitCost = 256 << 10
	// opCost is the estimated size in bytes of an operation, a guard or an extent, without names and values.
	opCost = 64
	// commitBytes bounds the content of a commit of several files, so that a slow link shows progress.
	commitBytes = 2 << 20
	// maxRefusals is how many refused changes end a pass. Finding each costs several commits.
	maxRefusals = 8
	// retryFirst is how long a refused change rests at first.
	retryFirst = 2 * time.Second
	// retryMost is the limit up to which that time doubles.
	retryMost = 2 * time.Minute
	// unknownCtime is the ctime of a base whose commit was not answered. No inode has it, and 0 would disable a guard.
	unknownCtime = -1
)

// intent is a commit whose outcome is not known yet.
type intent struct {
	Number  uint64   `cbor:"1,keyasint"`
	Effects []effect `cbor:"2,keyasint"`
}

func (in *intent) nodes() map[ids.Inode]bool {
	set := map[ids.Inode]bool{}
	if in != nil {
		addNodes(set, in.Effects)
	}
	return set
}

func addNodes(set map[ids.Inode]bool, effects []effect) {
	for _, e := range effects {
		if set[e.ID] = true; e.At != nil {
			set[e.At.Dir] = true
		}
	}
}

// refusal is why the volume did not accept a change.
type refusal struct {
	err   error
	at    time.Time
	pause time.Duration
}

// RefusedError says that the volume does not accept a change. It stays pending.
type RefusedError struct {
	Path string
	Err  error
}

func (e *RefusedError) Error() string { return e.Path + ": " + e.Err.Error() }

// Unwrap returns the reason.
func (e *RefusedError) Unwrap() error { return e.Err }

// Outdated reports whether a commit failed because another node changed something after the rebase.
func Outdated(err error) bool {
	return slices.Contains([]errs.Class{errs.NameTooOld, errs.Exists, errs.NotFound, errs.NotEmpty, errs.NotDir, errs.IsDir,
		errs.Loop, errs.NoData}, errs.ClassOf(err))
}

// refused reports whether an error concerns some of a commit's changes, rather than the connection.
func refused(err error) bool {
	return Outdated(err) || slices.Contains([]errs.Class{errs.Permission, errs.Unauthorized, errs.NoSpace, errs.LockHeld, errs.Invalid,
		errs.TooLarge, errs.TooLong, errs.TooManyLinks, errs.Range, errs.NotSupported, errs.Corrupt}, errs.ClassOf(err))
}

// Reintegrate makes one pass over the pending changes of a disconnected Mirror, while programs go on working. If it
// returns nil, the volume has all changes that were made before the call. force retries refused changes without delay.
func (m *Mirror) Reintegrate(ctx context.Context, force bool) error {
	m.merging.Lock()
	defer m.merging.Unlock()
	if !m.Disconnected() {
		return nil
	}
	if _, err := m.Restat(ctx, m.cfg.Volume.Root()); err != nil { // in a deleted volume, every file would look removed
		return err
	}
	if _, err := m.resolveIntent(ctx); err != nil {
		return err
	}
	denied, err := m.rebase(ctx)
	if err != nil {
		return err
	}
	m.mu.Lock()
	units, held := m.plan()
	p := &push{m: m, earlier: m.refusals, refusals: map[Link]*refusal{}, force: force}
	for _, u := range units {
		addNodes(m.planned, u.effects)
	}
	m.mu.Unlock()
	defer m.release(held...)

	err = p.run(ctx, units)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.planned, m.refusals = m.head.Intent.nodes(), p.refusals
	if m.tidy(); m.clean() {
		return nil
	}
	return cmp.Or(err, p.first, denied)
}

// push commits the units of one plan.
type push struct {
	m                 *Mirror
	earlier, refusals map[Link]*refusal
	force             bool
	failed            int
	first             error
}

func (u *unit) size() (cost int, bytes int64) {
	for _, op := range u.ops {
		cost += opCost + len(op.Name) + len(op.ToName) + len(op.Target) + len(op.Value)
	}
	for _, g := range u.guards {
		cost += opCost/2 + len(g.Name)
	}
	for _, up := range u.uploads {
		bytes += up.bytes()
		cost += opCost * (len(up.runs) + int(up.bytes()/ids.MaxBlock))
	}
	return cost, bytes
}

func (p *push) run(ctx context.Context, units []*unit) error {
	units = slices.DeleteFunc(units, func(u *unit) bool {
		r := p.earlier[u.key]
		resting := r != nil && !p.force && p.m.cfg.Now().Sub(r.at).Abs() < r.pause
		if resting {
			p.refuse(u, r)
		}
		return resting
	})
	for len(units) > 0 {
		n, cost, bytes := 0, 0, int64(0)
		for ; n < len(units); n++ {
			c, b := units[n].size()
			if cost, bytes = cost+c, bytes+b; n > 0 && (cost > commitCost || bytes > commitBytes) {
				break
			}
		}
		if err := p.bisect(ctx, units[:n]); err != nil {
			return err
		}
		units = units[n:]
	}
	return nil
}

// bisect commits as many units as the volume accepts. One that depends on a refused one fails by its own preconditions.
func (p *push) bisect(ctx context.Context, units []*unit) error {
	if p.failed >= maxRefusals {
		return nil
	}
	err := p.m.commit(ctx, units)
	switch {
	case !refused(err):
		return err
	case len(units) > 1:
		if err := p.bisect(ctx, units[:len(units)/2]); err != nil {
			return err
		}
		return p.bisect(ctx, units[len(units)/2:])
	}
	r := &refusal{err: err, at: p.m.cfg.Now(), pause: retryFirst}
	if old := p.earlier[units[0].key]; old != nil {
		r.pause = max(retryFirst, min(2*old.pause, retryMost))
	} else if Outdated(err) { // the next rebase will know more
		r.pause = 0
	}
	p.failed++
	p.refuse(units[0], r)
	return nil
}

func (p *push) refuse(u *unit, r *refusal) {
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	if p.refusals[u.key] = r; p.first == nil || Outdated(p.first) && !Outdated(r.err) {
		p.first = &RefusedError{p.m.path(u.key), r.err}
	}
}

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
	bytes int64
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
	c := &assembly{unit: unit{uploads: map[int]upload{}}}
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
		for _, g := range u.guards {
			if subject := m.nodes[cmp.Or(g.Parent, g.Ino)]; subject != nil && subject.Remote != 0 {
				if g.Parent, g.Ino = remote(g.Parent), remote(g.Ino); g.Name == "" {
					g.Ctime = cmp.Or(subject.base().Attr.Ctime, unknownCtime)
				}
				c.guards = append(c.guards, g)
			}
		}
		for i, op := range u.ops {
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
