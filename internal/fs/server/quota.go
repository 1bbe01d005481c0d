package server

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

const (
	// maxOrphanBytes is how much removed but open files may take in a volume that is above a quota and accepts content.
	maxOrphanBytes = 64 << 20
	// minOverQuota and maxOverQuota bound the bytes that a client node may flush beyond a quota; between them, it is
	// the quota itself. It may have accepted them before it learned that the quota was used up.
	minOverQuota = 1 << 20
	maxOverQuota = 128 << 20
	// overFileQuota is the same for files: two full log entries.
	overFileQuota = 2 * meta.MaxOps
	// shownBytes and shownFiles bound what a client node learns of the rest of another user's quota.
	shownBytes = 4 << 30
	shownFiles = 1 << 16
)

// used returns an account's usage.
func (s State) used(a quota.Account) (quota.Amount, error) {
	return read(s, func(v meta.View) (quota.Amount, error) {
		if a.User {
			u, err := v.OwnerUsage(a.UID)
			return quota.Amount{Bytes: u.Bytes, Files: u.Inodes}, err
		}
		u, err := v.Stat()
		return quota.Amount{Bytes: u.Charged(), Files: u.Inodes - 1}, err
	})
}

// Fits refuses operations that would exceed a quota, or the limit on an inode's extended attributes.
func (s State) Fits(ops iter.Seq[meta.Op], limits quota.Limits) error {
	if err := s.xattrsFit(ops); err != nil || limits.None() {
		return err
	}
	growth, err := s.growth(ops, 0)
	if err != nil {
		return err
	}
	var above error
	for _, g := range growth {
		limit := limits.For(g.Account)
		if limit.IsZero() {
			continue
		}
		used, err := s.used(g.Account)
		if err == nil {
			err = g.Check(limit, used, g.more)
		}
		if err != nil {
			return err
		}
		if above == nil && used.Bytes > limit.Bytes {
			above = g.Check(limit, used, quota.Amount{Bytes: 1})
		}
	}
	if above == nil {
		return nil
	}
	return s.orphansFit(ops, above)
}

// orphansFit refuses content while removed files are too large. growth credits a removed file even if it stays open,
// so replacing such files again and again would otherwise grow a volume without limit.
func (s State) orphansFit(ops iter.Seq[meta.Op], above error) error {
	for op := range ops {
		if len(op.Extents) == 0 {
			continue
		}
		bytes, err := read(s, meta.View.OrphanBytes)
		if err == nil && bytes > maxOrphanBytes {
			return errs.E(errs.ClassOf(above), "", "", "%w, and removed files that are still open take %d MiB", above, bytes>>20)
		}
		return err
	}
	return nil
}

// accountGrowth is an upper bound on what operations add to an account.
type accountGrowth struct {
	quota.Account
	more quota.Amount
}

// grownFile is an inode during growth.
type grownFile struct {
	quota.Amount
	size       uint64
	uid, links uint32
	extras     uint64         // see meta.Overhead
	xattrs     map[string]int // the sizes of those that have been looked up or changed; -1: it does not exist
	stored     bool           // the volume has it
}

// xattr returns the size of an extended attribute, or -1. What a new file inherits counts as absent, except its default ACL.
func (s State) xattr(ino ids.Inode, f *grownFile, name string) int {
	size, known := f.xattrs[name]
	if known {
		return size
	}
	size = -1
	if f.stored { // if it cannot be read, nothing is credited
		if v, err := read(s, func(v meta.View) ([]byte, error) { return v.GetXattr(ino, name) }); err == nil {
			size = len(v)
		}
	}
	f.setXattr(name, size)
	return size
}

func (f *grownFile) setXattr(name string, size int) {
	if f.xattrs == nil {
		f.xattrs = map[string]int{}
	}
	f.xattrs[name] = size
}

// changeXattr is change for OpSetXattr and OpRemoveXattr.
func (s State) changeXattr(f *grownFile, op *meta.Op) {
	if old := s.xattr(op.Ino, f, op.Name); old >= 0 {
		f.extras -= min(f.extras, meta.XattrExtras(op.Name, old))
	}
	if f.setXattr(op.Name, -1); op.Kind == meta.OpSetXattr {
		f.extras += meta.XattrExtras(op.Name, len(op.Value))
		f.setXattr(op.Name, len(op.Value))
	}
}

// growth returns the growth of the named files of the volume, and then of each owner whose files the operations change.
// Content that they overwrite, truncate or remove is credited, so a file can be replaced at a full quota. An inode
// that does not exist yet, because another request is about to create it, counts for creator.
func (s State) growth(ops iter.Seq[meta.Op], creator uint32) ([]accountGrowth, error) {
	before, after := map[quota.Account]quota.Amount{}, map[quota.Account]quota.Amount{}
	count := func(in map[quota.Account]quota.Amount, f *grownFile) {
		for _, a := range []quota.Account{{}, quota.Owner(f.uid)} {
			in[a] = in[a].Plus(f.Amount).Plus(quota.Amount{Bytes: meta.Overhead(f.extras)})
		}
	}
	files := map[ids.Inode]*grownFile{}
	parents := map[ids.Inode]*grownFile{} // for the default ACLs of directories that are not among files
	defaultList := func(dir ids.Inode) int {
		d := cmp.Or(files[dir], parents[dir], &grownFile{stored: true})
		parents[dir] = d
		return max(0, s.xattr(dir, d, meta.DefaultList))
	}
	for op := range ops {
		ino := op.Ino
		if op.Kind == meta.OpRename {
			ino = op.ToIno
		}
		if op.Kind == meta.OpCreate {
			if files[ino] != nil { // the volume chooses the number, or refuses it
				count(after, files[ino])
			}
			list := defaultList(op.Parent)
			files[ino] = &grownFile{Amount: quota.Amount{Files: 1}, uid: op.Uid, links: 1, extras: op.CreateExtras(list)}
			if list > 0 && op.Mode&syscall.S_IFMT == syscall.S_IFDIR {
				files[ino].setXattr(meta.DefaultList, list)
			}
			continue
		}
		f := files[ino]
		switch {
		case ino == 0, ino == ino.Volume().Root():
			continue
		case f == nil:
			var extras uint64
			a, err := read(s, func(v meta.View) (a meta.Attr, err error) {
				a, extras, err = v.Extras(ino)
				return a, err
			})
			if errs.Has(err, errs.NotFound) {
				a.Uid = creator
			} else if err != nil {
				return nil, err
			}
			f = &grownFile{Amount: quota.Amount{Bytes: a.Alloc, Files: 1}, size: a.Size, uid: a.Uid, extras: extras, stored: true,
				links: max(a.Nlink, 1)} // orphans count too
			files[ino] = f
			count(before, f)
		}
		if f.change(&op); op.Kind == meta.OpSetXattr || op.Kind == meta.OpRemoveXattr {
			s.changeXattr(f, &op)
		}
	}
	for _, f := range files {
		if f.links > 0 {
			count(after, f)
		}
	}
	all := []accountGrowth{{more: after[quota.Account{}].Minus(before[quota.Account{}])}}
	for a, amount := range after {
		if a.User {
			all = append(all, accountGrowth{a, amount.Minus(before[a])})
		}
	}
	slices.SortFunc(all[1:], func(a, b accountGrowth) int { return int(a.UID) - int(b.UID) })
	return all, nil
}

func (f *grownFile) change(op *meta.Op) {
	switch op.Kind {
	case meta.OpWrite:
		for _, e := range op.Extents {
			if f.size = max(f.size, e.End()); !e.Hole() {
				f.Bytes += uint64(e.Len)
			}
		}
	case meta.OpSetAttr:
		if op.Mask&meta.SetSize != 0 {
			f.size = op.Size
		}
		if op.Mask&meta.SetUid != 0 {
			f.uid = op.Uid
		}
	case meta.OpLink:
		f.links, f.extras = f.links+1, f.extras+meta.LinkExtras
	case meta.OpRmdir:
		f.links = 0
	case meta.OpUnlink:
		f.unlink()
	case meta.OpRename:
		if op.Flags&meta.RenameExchange == 0 && op.Ino != op.ToIno {
			f.unlink()
		}
	}
	f.Bytes = min(f.Bytes, f.size)
}

func (f *grownFile) unlink() { f.links, f.extras = f.links-1, f.extras-min(f.extras, meta.LinkExtras) }

// overdraft is what a client node has added to an account beyond its quota.
type overdraft struct {
	over    quota.Amount
	growing quota.Amount // what requests in progress may add
}

// admitQuota lets a client node exceed each quota by an allowance. The caller calls settle when the request has ended.
func (r *request) admitQuota(q *ApplyRequest, limits quota.Limits) (settle func(), err error) {
	if q.Commit != nil {
		q.Commit.Quota = limits
	}
	if limits.None() {
		return func() {}, nil
	}
	state, n := r.s.cfg.State, r.node
	growth, err := state.growth(func(yield func(meta.Op) bool) {
		for _, op := range q.Ops { // removals earn no credit, because they may fail
			if (op.Kind == meta.OpWrite || op.Kind == meta.OpCreate || op.Kind == meta.OpLink || op.Kind == meta.OpSetXattr) && !yield(op) {
				return
			}
		}
	}, r.who.UID)
	if err != nil {
		return nil, err
	}
	growth = slices.DeleteFunc(growth, func(g accountGrowth) bool { return g.more.IsZero() || limits.For(g.Account).IsZero() })
	n.mu.Lock()
	defer n.mu.Unlock()
	full := make([]quota.Amount, len(growth)) // the greater of usage and limit
	for i, g := range growth {
		used, err := state.used(g.Account)
		if err != nil {
			return nil, err
		}
		limit := limits.For(g.Account)
		allowance := quota.Amount{Bytes: max(limit.Bytes, minOverQuota), Files: overFileQuota}
		if q.Commit == nil { // a commit has an exact check, and may replace all that the account holds
			allowance.Bytes = min(allowance.Bytes, maxOverQuota)
		}
		excess, d := used.Minus(limit), n.overdraft(g.Account)
		full[i], d.over = limit.Plus(excess), d.over.Min(excess)
		if err := g.Check(limit.Raised(excess.Plus(allowance)), used.Plus(d.over).Plus(d.growing), g.more); err != nil {
			r.denial = meta.NotPermitted(errs.Line(err))
			return nil, err
		}
	}
	for _, g := range growth {
		d := n.overdraft(g.Account)
		d.growing = d.growing.Plus(g.more)
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		for i, g := range growth {
			d := n.overdraft(g.Account)
			d.growing = d.growing.Minus(g.more)
			if after, err := state.used(g.Account); err == nil {
				d.over = d.over.Plus(g.more.Min(after.Minus(full[i])))
			}
		}
	}, nil
}

// overdraft returns an account's record. The caller holds n.mu.
func (n *clientNode) overdraft(a quota.Account) *overdraft {
	if n.overdrafts == nil {
		n.overdrafts = map[quota.Account]*overdraft{}
	}
	if n.overdrafts[a] == nil {
		n.overdrafts[a] = &overdraft{}
	}
	return n.overdrafts[a]
}

// stat adds the owner's limit, which a client node does not know. Of another user it tells only how much still fits, up
// to a bound, which writes to that user's files would reveal too.
func (r *request) stat(ctx context.Context, q *StatRequest) (StatReply, error) {
	reply, err := r.s.stat(ctx, r.who.Node, q)
	if err != nil || q.Owner == nil {
		return reply, err
	}
	_, limits := r.Storage.Room(r.volume())
	limit := limits.For(quota.Owner(*q.Owner))
	if *q.Owner != r.who.UID {
		one := quota.Amount{Bytes: 1, Files: 1} // as a limit, 0 would mean none
		left := limit.Minus(reply.Owner).Min(quota.Amount{Bytes: shownBytes, Files: shownFiles})
		limit, reply.Owner = limit.Min(one).Raised(left), one
	}
	reply.Limit = &limit
	return reply, nil
}
