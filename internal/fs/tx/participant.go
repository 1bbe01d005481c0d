package tx

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

const (
	// chunkBytes is the estimated size at which a chunk is full. The rest of a log entry is for its last operation.
	chunkBytes = 256 << 10
	// extentBytes bounds an encoded extent without inline data.
	extentBytes = 64
	// metadataBytes is roughly what an operation that adds metadata takes on disk, besides its value or target.
	metadataBytes = 512
	// recallPage is how many inodes one request recalls.
	recallPage = 8 * server.MaxAttrs
)

// Part is a transaction's work in one volume. Commit repeats both sequences, but never runs two at once.
type Part struct {
	Volume ids.Volume
	// Guards cover every inode of the base that Ops mention.
	Guards iter.Seq[Guard]
	// Ops pass meta.CheckAtomic. Their new inodes come from Reserve, in any order, and their blocks from Store.
	Ops iter.Seq[meta.Op]
	// Memory is told how many bytes the dry run of Ops occupies. An error fails the commit.
	Memory func(bytes int) error
}

// participant is a Part during the commit.
type participant struct {
	Part
	t             *Tx
	read, written []ids.Inode // of the base
	ancestors     []ids.Inode // see holdAncestors
	count         int         // operations
	adds          uint64      // bytes of new metadata, estimated

	staged uint64    // chunks
	last   []meta.Op // the chunk that travels with the preparation
	size   int       // its bytes
}

func distinct(inos []ids.Inode) []ids.Inode {
	slices.Sort(inos)
	return slices.Compact(inos)
}

// bulkView returns a view for many reads by one goroutine.
func (p *participant) bulkView(state pebble.Reader) (_ meta.View, release func() error) {
	r := kv.NewBatchReader(state, multiraft.NewSpace(p.Volume.Group()).Key())
	return view(r, p.Volume), r.Close
}

// stage sends all chunks but the last, and collects the inodes.
func (p *participant) stage(ctx context.Context) error {
	for g := range p.Guards {
		p.read = append(p.read, cmp.Or(g.Dir, g.Ino))
	}
	var moved []ids.Inode
	newDirs := map[ids.Inode]bool{}
	for op := range p.Ops {
		if op.Kind == meta.OpCreate && op.Mode&syscall.S_IFMT == syscall.S_IFDIR {
			newDirs[op.Ino] = true
		} else if op.Kind == meta.OpRename && op.Parent != op.ToParent {
			moved = append(moved, op.Ino, op.ToIno)
		}
		if err := p.add(ctx, op); err != nil {
			return err
		}
	}
	err := p.holdAncestors(ctx, moved, newDirs)
	p.read, p.written = distinct(p.read), distinct(p.written)
	if err != nil {
		return err
	}
	return p.requireSpace(ctx)
}

// requireSpace keeps new metadata out of the disks' reserve, which the logs need. Removals need no space.
func (p *participant) requireSpace(ctx context.Context) error {
	if p.adds == 0 {
		return nil
	}
	return p.t.m.cfg.RequireSpace(ctx, p.Volume, p.adds)
}

func (p *participant) add(ctx context.Context, op meta.Op) error {
	if p.count++; p.count > MaxOps {
		return errs.E(errs.TooLarge, "", "", "the transaction is too large: it makes more than %d changes in one volume", MaxOps)
	}
	if len(p.last) == meta.MaxChunkOps || p.size >= chunkBytes {
		if err := p.requireSpace(ctx); err != nil {
			return err
		}
		if err := p.send(ctx, meta.TxCommand{Step: meta.TxStage}); err != nil {
			return err
		}
		p.staged, p.last, p.size = p.staged+1, p.last[:0], 0
	}
	for _, ino := range op.Inodes() {
		if p.t.existed(ino) {
			p.written = append(p.written, ino)
		}
	}
	if op.Kind == meta.OpCreate || op.Kind == meta.OpLink || op.Kind == meta.OpSetXattr {
		p.adds += metadataBytes + uint64(len(op.Value)+len(op.Target))
	}
	p.last = append(p.last, op)
	p.size += len(op.Name) + len(op.ToName) + len(op.Target) + len(op.Value)
	for _, e := range op.Extents {
		p.size += extentBytes + len(e.Data)
	}
	return nil
}

// send takes a step with the current chunk.
func (p *participant) send(ctx context.Context, c meta.TxCommand) error {
	c.ID, c.Seq, c.Ops = p.t.id, p.staged, p.last
	_, err := p.t.m.step(ctx, p.Volume, c)
	p.t.steps.Add(1)
	return deletedIsConflict(p.Volume, err)
}

// holdAncestors adds an empty operation on each ancestor of a changed directory, if any moved inode is a directory.
// Otherwise another program could move an ancestor after the dry run, so that the transaction would close a loop.
func (p *participant) holdAncestors(ctx context.Context, moved []ids.Inode, newDirs map[ids.Inode]bool) (failed error) {
	base, release := p.bulkView(p.t.baseReader(p.Volume))
	defer release()
	parent := func(ino ids.Inode) ids.Inode { // 0 unless it is a directory
		a, err := base.GetAttr(ino)
		failed = cmp.Or(failed, err)
		return a.Parent
	}
	if !slices.ContainsFunc(moved, func(ino ids.Inode) bool { return newDirs[ino] || p.t.existed(ino) && parent(ino) != 0 }) {
		return failed
	}
	seen := map[ids.Inode]bool{p.Volume.Root(): true}
	p.written = distinct(p.written)
	for _, ino := range p.written {
		for ; !seen[ino] && parent(ino) != 0; ino = parent(ino) {
			seen[ino], p.ancestors = true, append(p.ancestors, ino)
		}
	}
	named := p.written
	for _, dir := range p.ancestors {
		if _, held := slices.BinarySearch(named, dir); held { // an earlier operation names it, and may have removed it
			continue
		}
		if err := p.add(ctx, meta.Op{Kind: meta.OpSetAttr, Ino: dir}); err != nil {
			return err
		}
	}
	return failed
}

// excludes returns which transactions must not be prepared in the volume beside this one.
func (p *participant) excludes() meta.TxExclusion {
	if p.count > 0 && !p.t.m.cfg.Quota(p.Volume).None() {
		return meta.TxExcludesQuota
	}
	return meta.TxExcludesNone
}

// recall waits for the transactions that hold inodes, and recalls the leases on them as q says.
func (p *participant) recall(ctx context.Context, inos []ids.Inode, q server.TxRecallRequest) error {
	q.Caller, q.ID = caller(p.Volume), p.t.id
	for q.Inos = range slices.Chunk(inos, recallPage) {
		var r server.TxReply
		if err := p.t.m.call(ctx, p.Volume, server.MethodTxRecall, q, &r); err != nil {
			return deletedIsConflict(p.Volume, err)
		} else if r.Yield {
			return errYield
		}
		p.t.steps.Add(1)
	}
	return nil
}

// checkGuards compares a moment with the base. Locks count only if the moment is current.
func (p *participant) checkGuards(mo *moment, current bool) error {
	if p.t.m.cfg.Deleted(p.Volume) || !mo.has(p.Volume) {
		return deletedIsConflict(p.Volume, errs.NotFound.Err())
	}
	base, release := p.bulkView(p.t.baseReader(p.Volume))
	defer release()
	now, release := p.bulkView(mo.reader(p.Volume))
	defer release()
	for g := range p.Guards {
		p.t.steps.Add(1)
		g.Unlocked, g.Shared = g.Unlocked && current, g.Shared && current
		if err := g.check(base, now); err != nil {
			return err
		}
	}
	for _, dir := range p.ancestors {
		p.t.steps.Add(1)
		if err := (Guard{Ino: dir}).check(base, now); err != nil {
			return err
		}
	}
	return nil
}

// checkUntouched returns errOvertaken if another transaction may have changed the read set between two moments. If none
// has in any volume, the first moment shows each transaction on those inodes completely or not at all.
func (p *participant) checkUntouched(first, second *moment) error {
	before, release := p.bulkView(first.reader(p.Volume))
	defer release()
	after, release := p.bulkView(second.reader(p.Volume))
	defer release()
	was, err1 := summarize(before) // a moment's own summary may be older than its pin
	is, err2 := after.TxCounts()
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	if was.Commits == is.Commits && !slices.ContainsFunc(was.Prepared, func(x prepared) bool { return x.Applied > 0 }) {
		return nil
	}
	for _, ino := range p.read {
		p.t.steps.Add(1)
		var versions [2]uint64
		for i, v := range []meta.View{before, after} {
			a, err := v.GetAttr(ino)
			if err != nil && !errs.Has(err, errs.NotFound) {
				return err
			}
			versions[i] = a.Version
		}
		if versions[0] != versions[1] {
			return errOvertaken
		}
	}
	return nil
}

// checkOps returns the reason why the prepared operations cannot be applied, if there is one.
func (p *participant) checkOps(mo *moment) error {
	now, release := p.bulkView(mo.reader(p.Volume))
	defer release()
	if err := now.TxDryRun(p.t.id, func(bytes int) error {
		p.t.steps.Add(1)
		return cmp.Or(context.Cause(p.t.ctx), p.Memory(bytes))
	}); err != nil {
		return err
	}
	ops := func(yield func(meta.Op) bool) {
		p.Ops(func(op meta.Op) bool { p.t.steps.Add(1); return yield(op) })
	}
	return server.NewState(mo.reader(p.Volume), multiraft.NewSpace(p.Volume.Group())).Fits(ops, p.t.m.cfg.Quota(p.Volume))
}
