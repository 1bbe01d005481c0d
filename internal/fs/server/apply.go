package server

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

func (s *Server) apply(ctx context.Context, from ids.Node, q *ApplyRequest) (ApplyReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return ApplyReply{}, err
	}
	r, err := l.mutations.apply(ctx, q)
	r.Packing = s.cfg.Blocks != nil && l.upkeep.inline.keepsUp()
	return r, err
}

// mutator commits the changes that clients send. It claims their inodes, proposes them, and tells the other parts what
// has changed.
type mutator struct {
	*tenure
	propose     proposeFunc
	sessions    *sessionTable
	holds       *holdQueue
	dirs        *dirHistory
	leases      *leaseManager
	reach       *ownReach
	grants      *granter
	guard       *clientGuard
	opens       *openFiles
	programs    *programs
	watches     *watchHub
	lockWaiters inodeWaiters
}

// apply claims what q's operations change, proposes them, and grants the wanted leases that are free.
func (mt *mutator) apply(ctx context.Context, q *ApplyRequest) (ApplyReply, error) {
	if len(q.Ops) == 0 && q.Commit == nil || len(q.Ops) > meta.MaxOps || q.Prompt && len(q.Ops) == 1 || q.Seq == 0 {
		return ApplyReply{}, errs.E(errs.Invalid, "apply", "", "%d operations, sequence number %d", len(q.Ops), q.Seq)
	}
	held := make([]lease.Held, len(q.Relinquish))
	mt.mu.Lock()
	mt.opens.acknowledge(q.Session, q.Acked)
	for i, h := range q.Relinquish {
		held[i] = lease.Held{Ino: h.Ino, Seq: h.Seq}
		if _, leased := mt.leases.Find(q.Session, h.Ino); h.Open && leased {
			mt.leases.HadOpen(q.Session, h.Ino, h.At)
		} else if h.Open {
			mt.leases.NoteOpen(q.Session, h.Ino)
		}
	}
	mt.mu.Unlock()
	if q.Commit != nil {
		return mt.commit(ctx, q)
	}
	if err := mt.sessions.awaitFormerLeader(ctx, q); err != nil {
		return ApplyReply{}, err
	}
	defer mt.leases.unpin(q)
	if q.Own {
		return mt.applyOwn(ctx, q)
	}
	all := q.Ops
	var claim uint64
	defer func() { mt.leases.unclaim(claim) }()
	for {
		inos, err := mt.resolve(q)
		if err != nil {
			return ApplyReply{}, err
		}
		if len(inos) == 0 && len(held) == 0 {
			break // all under the client's own write leases
		}
		mt.leases.unpin(q) // the claim may need these leases; resolve runs again
		if q.Prompt || len(q.Keep) > 0 {
			claim = mt.leases.tryClaim(inos, q.Session, held)
			if claim == 0 && !q.Prompt { // waiting could deadlock: others may wait for the leases that the client keeps
				return ApplyReply{Busy: true}, nil
			}
			if claim == 0 {
				q.Ops, q.Want, q.Keep, q.Prompt = all[:len(all)-1], nil, nil, false
				continue
			}
		} else if claim, err = mt.leases.claim(ctx, q.Session, Write, inos, held); err != nil {
			return ApplyReply{}, err
		}
		mt.mu.Lock()
		for _, h := range held {
			mt.leases.wakeWaiters(h.Ino)
		}
		mt.mu.Unlock()
		held = nil
		if err := mt.holds.awaitInodes(ctx, inos...); err != nil {
			return ApplyReply{}, err
		}
		again, err := mt.resolve(q)
		if err != nil {
			return ApplyReply{}, err
		}
		if subset(again, inos) {
			break
		}
		mt.leases.unclaim(claim) // a name leads to another inode by now
	}
	if err := mt.guardReplacement(q); err != nil {
		return ApplyReply{}, err
	}
	noted := mt.opens.beginCreates(q)
	defer noted()
	if err := mt.opens.awaitCreates(ctx, q); err != nil {
		return ApplyReply{}, err
	}
	removed := mt.opens.beginRemovals(q)
	// The proposal outlives the caller's context: until its outcome is known, no lease may be granted on the old state.
	res, err := mt.propose(mt.ctx, &meta.Command{Session: q.Session, Seq: q.Seq, Acked: q.Acked, At: int64(q.At), Stored: q.Stored, Ops: q.Ops})
	if err != nil {
		if undecided(err) {
			claim = 0 // kept until the tenure ends: the next leader may commit it
		} else {
			removed()
		}
		return ApplyReply{}, err
	}
	removed()
	all = all[:len(res.Ops)] // an earlier attempt may have done the last operation, or left it out
	mt.count.done(all)
	mt.announceMoves(q.Session, all, res.Ops)
	r := ApplyReply{Results: res.Ops}
	var given []Grant
	mt.mu.Lock()
	mt.leases.unclaimLocked(claim)
	claim = 0
	mt.recordChanges(q.Session, all, res.Ops)
	now := clock.Now()
	for i := range res.Ops {
		op, rs := &all[i], &res.Ops[i]
		if q.Open && op.Kind == meta.OpCreate && rs.Err == 0 {
			mt.opens.recordCreated(rs.Ino, q.Session, q.Seq)
		}
		if op.Kind == meta.OpCreate && rs.Err == 0 && op.Mode&syscall.S_IFMT == syscall.S_IFREG && rs.Ino != 0 {
			given = append(given, mt.grants.offer(q.Session, rs.Ino, Write))
		}
	}
	for _, ino := range q.Want {
		if mt.dirs.Shared(now, q.Session, ino) {
			continue
		}
		given = append(given, mt.grants.offer(q.Session, ino, Read))
	}
	mt.mu.Unlock()
	uncovered := mt.reach.cover(ctx, q.Session, given...)
	for _, g := range given {
		if g.Mode == None || uncovered != nil {
			continue
		}
		a, err := mt.cfg.State.under(g.Ino, &g)
		if err != nil { // removed meanwhile; the recall is on its way
			mt.leases.giveBack(q.Session, g)
			continue
		}
		r.Grants, r.Attrs = append(r.Grants, g), append(r.Attrs, a)
	}
	return r, nil
}

// guardReplacement makes a judged unlink and a link of the same name succeed or fail together. The caller has
// claimed the directory and both files, so the state cannot change before the operations are applied. A
// replacement that must fail is proposed all the same, because an earlier attempt may have its results in the log.
func (mt *mutator) guardReplacement(q *ApplyRequest) error {
	if q.Judged == nil || len(q.Ops) != 2 || q.Ops[0].Kind != meta.OpUnlink || q.Ops[1].Kind != meta.OpLink {
		return nil
	}
	unlink, link := &q.Ops[0], &q.Ops[1]
	old, err := mt.cfg.State.Lookup(unlink.Parent, unlink.Name)
	if err == nil {
		_, err = mt.cfg.State.GetAttr(link.Ino) // an unnamed file ends with its session
	}
	if err != nil && !errs.Has(err, errs.NotFound) {
		return err
	}
	if err != nil || old.Ino != q.Judged.Ino || q.Judged.Ctime != 0 && old.Ctime != q.Judged.Ctime {
		unlink.Ino, link.Ino = meta.NoInode, meta.NoInode
	}
	return nil
}

// resolve returns the inodes to claim for q's operations: all that they change, except those whose data changes under
// the session's own write lease. It also fills in the inodes to which the operations' names now lead.
func (mt *mutator) resolve(q *ApplyRequest) ([]ids.Inode, error) {
	if slices.ContainsFunc(q.Ops, func(op meta.Op) bool { return op.Kind == meta.OpSetXattr }) {
		if err := mt.cfg.State.xattrsFit(slices.Values(q.Ops)); err != nil {
			return nil, err
		}
	}
	var inos []ids.Inode
	child := func(parent ids.Inode, name string) (ids.Inode, error) {
		d, err := mt.cfg.State.Lookup(parent, name)
		if errs.Has(err, errs.NotFound) || errs.Has(err, errs.NotDir) || errs.Has(err, errs.TooLong) {
			return 0, nil // the state machine will say so
		}
		return d.Ino, err
	}
	present := func(parent ids.Inode, name string) (ids.Inode, error) {
		ino, err := child(parent, name)
		if ino == 0 {
			ino = meta.NoInode // the operation must not affect an entry that is created meanwhile
		}
		return ino, err
	}
	own := func(ino ids.Inode) bool { // under a write lease of the session's own
		mt.mu.Lock()
		defer mt.mu.Unlock()
		return mt.leases.pinWriteLease(q, ino)
	}
	for i := range q.Ops {
		op := &q.Ops[i]
		var err error
		switch op.Kind {
		case meta.OpCreate:
			inos = append(inos, op.Parent)
		case meta.OpUnlink, meta.OpRmdir:
			if op.Ino, err = present(op.Parent, op.Name); err != nil {
				return nil, err
			}
			inos = append(inos, op.Parent, op.Ino)
			if q.Judged != nil { // the state machine compares the inode, and knows the result of an earlier attempt
				op.Ino = q.Judged.Ino
			}
		case meta.OpRename:
			if op.Ino, err = present(op.Parent, op.Name); err != nil {
				return nil, err
			}
			if op.ToIno, err = child(op.ToParent, op.ToName); err != nil {
				return nil, err
			}
			inos = append(inos, op.Parent, op.ToParent, op.Ino, op.ToIno)
			if q.Judged != nil {
				op.Ino, op.ToIno = q.Judged.Ino, q.Judged.ToIno
			}
		case meta.OpLink:
			inos = append(inos, op.Parent, op.Ino)
		case meta.OpSetXattr:
			inos = append(inos, op.Ino)
		case meta.OpRetire: // clients must stop changing names in their caches
			inos = append(inos, op.Ino)
			mt.mu.Lock()
			inos = slices.AppendSeq(inos, mt.leases.allWrittenDirs())
			mt.mu.Unlock()
		case meta.OpRemoveXattr:
			if op.Mask&meta.KillPriv == 0 || !own(op.Ino) { // else it is a part of a change of content
				inos = append(inos, op.Ino)
			}
		case meta.OpSetAttr, meta.OpWrite, meta.OpPunch:
			if !own(op.Ino) {
				inos = append(inos, op.Ino)
			}
		case meta.OpDrop, meta.OpAccess, meta.OpReserve:
		default:
			return nil, errs.E(errs.Invalid, "apply", "", "operation kind %d", op.Kind)
		}
	}
	inos = slices.DeleteFunc(inos, func(ino ids.Inode) bool {
		return ino == 0 || ino == meta.NoInode || slices.Contains(q.Keep, ino) && own(ino)
	})
	slices.Sort(inos)
	return slices.Compact(inos), nil
}

// recordChanges records committed operations for watchers and for the history of directories. The caller holds
// tenure.mu.
func (mt *mutator) recordChanges(by ids.Session, ops []meta.Op, done []meta.Result) {
	mt.watches.committed(by, ops)
	mt.dirs.record(by, ops, done)
}

// undecided reports whether a proposal that has failed may still be applied. The tenure is then over, or soon will be.
func undecided(err error) bool {
	switch errs.ClassOf(err) {
	case errs.Timeout, errs.Interrupted, errs.Unavailable, errs.NotLeader, errs.NoQuorum, errs.IO, errs.Unknown:
		return true
	}
	return false
}

func subset(a, b []ids.Inode) bool {
	for _, x := range a {
		if !slices.Contains(b, x) {
			return false
		}
	}
	return true
}
