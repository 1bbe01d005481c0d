package localcopy

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// committer sends atomic commits to the volume, one at a time. It stores each one's intent beforehand, so that the
// outcome can be found out after a lost reply or a crash. Its methods take Copy.mu themselves, unless they say otherwise.
type committer struct {
	mu      *sync.Mutex // Copy.mu
	remote  Remote
	now     func() time.Time
	sync    func() error // Copy.Sync
	chunks  *chunkStore
	tree    *tree
	pending *pendingSet

	uploaded int64 // bytes of the commit in progress
}

// commit sends units as one log entry.
func (cm *committer) commit(ctx context.Context, units []*unit) error {
	defer func() {
		cm.mu.Lock()
		cm.uploaded = 0
		cm.mu.Unlock()
	}()
	b, err := cm.remote.Begin(ctx)
	if err != nil {
		return connectionError(err)
	}
	c, err := cm.assemble(ctx, b, units)
	if err != nil || len(c.ops) == 0 {
		return err
	}
	p := newPacker(ctx, b, cm.chunks, c.bytes, cm.addUploaded)
	for i := 0; i < len(c.ops) && err == nil; i++ {
		c.ops[i].Extents, err = p.add(c.uploads[i])
	}
	if err = cmp.Or(p.finish(), err); err != nil {
		return err
	}
	number := rand.Uint64() | 1
	cm.mu.Lock()
	cm.pending.beginIntent(&intent{number, c.effects})
	cm.mu.Unlock()
	if err := cm.sync(); err != nil {
		return err
	}
	results, err := b.Commit(ctx, number, c.guards, c.ops)
	if err == nil {
		cm.recordOutcome(true, results)
		return nil
	}
	if applied, unknown := cm.resolveIntent(ctx); applied || unknown != nil {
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
func (cm *committer) resolveIntent(ctx context.Context) (applied bool, err error) {
	cm.mu.Lock()
	in := cm.pending.openIntent()
	cm.mu.Unlock()
	if in == nil {
		return false, nil
	}
	last, err := cm.remote.LastCommit(ctx)
	if err != nil {
		return false, err
	}
	cm.recordOutcome(last == in.Number, nil)
	return last == in.Number, nil
}

func (cm *committer) recordOutcome(applied bool, results []meta.Result) {
	cm.mu.Lock()
	defer cm.mu.Unlock()
	cm.pending.endIntent(applied, results)
}

func (cm *committer) addUploaded(bytes int) {
	cm.mu.Lock()
	defer cm.mu.Unlock()
	cm.uploaded += int64(bytes)
}

// uploadedBytes returns the progress of the commit that is being sent. The caller holds Copy.mu.
func (cm *committer) uploadedBytes() int64 { return cm.uploaded }

// assembly is the units of one commit, with the volume's inode numbers.
type assembly struct {
	unit
	bytes  int64
	placed map[*node]bool // directories whose place is guarded
}

// assemble leaves out the units that need an inode whose creation was refused.
func (cm *committer) assemble(ctx context.Context, b Batch, units []*unit) (*assembly, error) {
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
	cm.mu.Lock()
	defer cm.mu.Unlock()
	c := &assembly{unit: unit{uploads: map[int]upload{}}, placed: map[*node]bool{}}
	created := map[ids.Inode]ids.Inode{}
	remote := func(id ids.Inode) ids.Inode {
		if n := cm.tree.node(id); n != nil {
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
			if subject := cm.tree.node(cmp.Or(g.Parent, g.Ino)); subject != nil && subject.Remote != 0 {
				if g.Parent, g.Ino = remote(g.Parent), remote(g.Ino); g.Name == "" {
					g.Ctime = cmp.Or(subject.base().Attr.Ctime, unknownCtime)
				}
				c.guards = append(c.guards, g)
			}
		}
		for i, op := range u.ops {
			if op.Kind == meta.OpUnlink || op.Kind == meta.OpRmdir {
				cm.guardRemoved(c, cm.tree.node(op.Parent))
			}
			c.uploads[len(c.ops)], c.bytes = u.uploads[i], c.bytes+u.uploads[i].bytes()
			op.Ino, op.Parent, op.ToParent, op.Time = remote(op.Ino), remote(op.Parent), remote(op.ToParent), cm.now().UnixNano()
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

// guardRemoved requires that a removed directory and its removed parents are still in their places. Another node could
// otherwise move one after the rebase, and have it emptied. The caller holds Copy.mu.
func (cm *committer) guardRemoved(c *assembly, d *node) {
	for d != nil && len(d.former) > 0 && len(cm.pending.additions(d)) == 0 && !c.placed[d] {
		l := d.former[0]
		c.placed[d] = true
		if parent := cm.tree.node(l.Dir).Remote; parent != 0 {
			c.guards = append(c.guards, meta.Guard{Parent: parent, Name: l.Name, Ino: d.Remote})
		}
		d = cm.tree.node(l.Dir)
	}
}
