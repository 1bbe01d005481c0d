package server

import (
	"context"
	"maps"
	"slices"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// openState orders the opening of files against their creation and removal. leadership.mu guards it.
type openState struct {
	creates  map[ids.Inode][]chan struct{} // by directory, of files that will be open; closed once they are in born
	born     map[ids.Inode]*birth          // files whose creators open them
	removals map[ids.Inode][]chan struct{} // proposed ones, by inode; closed when applied or refused
}

func newOpenState() openState {
	return openState{creates: map[ids.Inode][]chan struct{}{}, born: map[ids.Inode]*birth{}, removals: map[ids.Inode][]chan struct{}{}}
}

// birth says who created a file and may have it open without a lease or a note.
type birth struct {
	by   ids.Session
	seq  uint64 // of the request; over when the client has acknowledged its answer
	kept bool   // if it has no name the log keeps it for by, who may have closed it
}

// apply does operations: claims what they change, proposes them, and gives the
// leases that nobody is in the way of.
func (s *Server) apply(ctx context.Context, from ids.Node, q *ApplyRequest) (ApplyReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return ApplyReply{}, err
	}
	if len(q.Ops) == 0 && q.Commit == nil || len(q.Ops) > meta.MaxOps || q.Prompt && len(q.Ops) == 1 || q.Seq == 0 {
		return ApplyReply{}, errs.E(errs.Invalid, "apply", "", "%d operations, sequence number %d", len(q.Ops), q.Seq)
	}
	held := make([]lease.Held, len(q.Relinquish))
	l.mu.Lock()
	l.grown(q.Session, q.Acked)
	for i, h := range q.Relinquish {
		held[i] = lease.Held{Ino: h.Ino, Seq: h.Seq}
		if _, leased := l.table.Find(q.Session, h.Ino); h.Open && leased {
			l.table.HadOpen(q.Session, h.Ino, h.At)
		} else if h.Open {
			l.table.NoteOpen(q.Session, h.Ino)
		}
	}
	l.mu.Unlock()
	if q.Commit != nil {
		return s.commit(ctx, l, q)
	}
	if err := l.awaitRivals(ctx, q); err != nil {
		return ApplyReply{}, err
	}
	defer l.unpin(q)
	if q.Own {
		return s.applyOwn(ctx, l, q)
	}
	all := q.Ops
	var claim uint64
	defer func() { l.unclaim(claim) }()
	for {
		inos, err := s.resolve(l, q)
		if err != nil {
			return ApplyReply{}, err
		}
		if len(inos) == 0 && len(held) == 0 {
			break // all under the client's own write leases
		}
		l.unpin(q) // the claim may need these leases; resolve runs again
		if q.Prompt || len(q.Keep) > 0 {
			claim = l.claimFree(inos, q.Session, held)
			if claim == 0 && !q.Prompt { // what it keeps may be what others wait for
				return ApplyReply{Busy: true}, nil
			}
			if claim == 0 {
				q.Ops, q.Want, q.Keep, q.Prompt = all[:len(all)-1], nil, nil, false
				continue
			}
		} else {
			e, err := l.ask(ctx, q.Session, Write, inos, func(now clock.Instant, ticket uint64) []lease.Effect {
				claim = ticket
				return l.table.Claim(now, ticket, inos, q.Session, held)
			})
			if err != nil {
				return ApplyReply{}, err
			}
			if e.Kind == lease.Gone {
				return ApplyReply{}, l.gone(q.Session)
			}
		}
		l.mu.Lock()
		for _, h := range held {
			wake(l.waiters.freed, h.Ino)
		}
		l.mu.Unlock()
		held = nil
		if err := l.awaitHold(ctx, inos...); err != nil {
			return ApplyReply{}, err
		}
		again, err := s.resolve(l, q)
		if err != nil {
			return ApplyReply{}, err
		}
		if subset(again, inos) {
			break
		}
		l.unclaim(claim) // a name led elsewhere meanwhile
	}
	if err := s.guardReplacement(q); err != nil {
		return ApplyReply{}, err
	}
	noted := l.creating(q)
	defer noted()
	if err := l.created(ctx, q); err != nil {
		return ApplyReply{}, err
	}
	removed := s.keep(l, q)
	// Not given up with the caller: until its fate is known nobody may be given a
	// lease on the state before it.
	res, err := l.propose(l.ctx, &meta.Command{Session: q.Session, Seq: q.Seq, Acked: q.Acked, At: int64(q.At), Stored: q.Stored, Ops: q.Ops})
	if err != nil {
		if undecided(err) {
			claim = 0 // kept for what is left of this role: the next leader may commit it
		} else {
			removed()
		}
		return ApplyReply{}, err
	}
	removed()
	all = all[:len(res.Ops)] // an earlier attempt may have done the last operation, or left it out
	s.count.done(all)
	l.moved(q.Session, all, res.Ops)
	r := ApplyReply{Results: res.Ops}
	var given []Grant
	l.mu.Lock()
	l.answer(l.table.Unclaim(clock.Now(), claim))
	claim = 0
	l.changed(q.Session, all, res.Ops)
	now := clock.Now()
	for i := range res.Ops {
		op, rs := &all[i], &res.Ops[i]
		if q.Open && op.Kind == meta.OpCreate && rs.Err == 0 {
			l.opens.born[rs.Ino] = &birth{by: q.Session, seq: q.Seq}
		}
		if op.Kind == meta.OpCreate && rs.Err == 0 && op.Mode&syscall.S_IFMT == syscall.S_IFREG && rs.Ino != 0 {
			given = append(given, l.offer(q.Session, rs.Ino, Write))
		}
	}
	for _, ino := range q.Want {
		if l.dirs.changes.Shared(now, q.Session, ino) {
			continue
		}
		given = append(given, l.offer(q.Session, ino, Read))
	}
	l.mu.Unlock()
	untold := l.tell(ctx, q.Session, given...)
	for _, g := range given {
		if g.Mode == None || untold != nil {
			continue
		}
		a, err := s.cfg.State.under(g.Ino, &g)
		if err != nil { // removed meanwhile; the recall is on its way
			l.giveBack(q.Session, g)
			continue
		}
		r.Grants, r.Attrs = append(r.Grants, g), append(r.Attrs, a)
	}
	return r, nil
}

// guardReplacement makes a judged unlink and a link of the same name succeed or fail together. The caller has
// claimed the directory and both files, so the state cannot change before the operations are applied. A
// replacement that must fail is proposed all the same, because an earlier attempt may have its results in the log.
func (s *Server) guardReplacement(q *ApplyRequest) error {
	if q.Judged == nil || len(q.Ops) != 2 || q.Ops[0].Kind != meta.OpUnlink || q.Ops[1].Kind != meta.OpLink {
		return nil
	}
	unlink, link := &q.Ops[0], &q.Ops[1]
	old, err := s.cfg.State.Lookup(unlink.Parent, unlink.Name)
	if err == nil {
		_, err = s.cfg.State.GetAttr(link.Ino) // an unnamed file ends with its session
	}
	if err != nil && !errs.Has(err, errs.NotFound) {
		return err
	}
	if err != nil || old.Ino != q.Judged.Ino || q.Judged.Ctime != 0 && old.Ctime != q.Judged.Ctime {
		unlink.Ino, link.Ino = meta.NoInode, meta.NoInode
	}
	return nil
}

// undecided reports whether a proposal that failed may be applied yet. The role
// is over then, or soon will be.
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

// claimFree claims inodes if nobody has a lease on them and returns the ticket;
// else it returns 0, and the leases are being recalled.
func (l *leadership) claimFree(inos []ids.Inode, by ids.Session, held []lease.Held) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.barrier(Write, inos) != nil || l.held(inos...) {
		return 0
	}
	l.waiters.ticket++
	ticket, now := l.waiters.ticket, clock.Now()
	effs := l.table.Claim(now, ticket, inos, by, held)
	if !slices.ContainsFunc(effs, func(e lease.Effect) bool { return e.Kind == lease.Claimed && e.Ticket == ticket }) {
		effs = append(effs, l.table.Cancel(now, ticket)...)
		ticket = 0
	}
	l.answer(effs)
	return ticket
}

func (l *leadership) unclaim(ticket uint64) {
	if ticket == 0 {
		return
	}
	l.mu.Lock()
	l.answer(l.table.Unclaim(clock.Now(), ticket))
	l.mu.Unlock()
}

// resolve returns the inodes to be claimed for q's operations, all that they
// change but those whose data change under the session's own write lease, and
// fills in which children its names lead to now.
func (s *Server) resolve(l *leadership, q *ApplyRequest) ([]ids.Inode, error) {
	if slices.ContainsFunc(q.Ops, func(op meta.Op) bool { return op.Kind == meta.OpSetXattr }) {
		if err := s.cfg.State.xattrsFit(slices.Values(q.Ops)); err != nil {
			return nil, err
		}
	}
	var inos []ids.Inode
	child := func(parent ids.Inode, name string) (ids.Inode, error) {
		d, err := s.cfg.State.Lookup(parent, name)
		if errs.Has(err, errs.NotFound) || errs.Has(err, errs.NotDir) || errs.Has(err, errs.TooLong) {
			return 0, nil // the state machine will say so
		}
		return d.Ino, err
	}
	present := func(parent ids.Inode, name string) (ids.Inode, error) {
		ino, err := child(parent, name)
		if ino == 0 {
			ino = meta.NoInode // whatever is put there meanwhile is not meant
		}
		return ino, err
	}
	own := func(ino ids.Inode) bool { // under a write lease of the session's own
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.relyOn(q, ino)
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
			if q.Judged != nil { // the state compares: what was done before has its answer there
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
		case meta.OpRetire: // who makes names by himself must not go on
			inos = append(inos, op.Ino)
			l.mu.Lock()
			inos = slices.AppendSeq(inos, maps.Keys(l.dirs.written))
			l.mu.Unlock()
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

// keep tells the operations which sessions have open what they may remove. All
// leases on it were given back, with word of who has it open. Who opens it from
// here on waits until removed is called.
func (s *Server) keep(l *leadership, q *ApplyRequest) (removed func()) {
	var inos []ids.Inode
	defer l.checkKeepers(q)
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range q.Ops {
		op := &q.Ops[i]
		ino := op.Unnames()
		if ino == 0 || ino == meta.NoInode {
			continue
		}
		own := slices.Contains(op.Keep, q.Session)
		if op.Keep = append(l.table.Openers(ino), l.openersApart(ino)...); own && !slices.Contains(op.Keep, q.Session) {
			op.Keep = append(op.Keep, q.Session)
		}
		if b := l.opens.born[ino]; b != nil && !slices.Contains(op.Keep, b.by) && l.sessions[b.by] != nil {
			op.Keep = append(op.Keep, b.by)
			b.kept = true
		}
		inos = append(inos, ino)
	}
	return l.removing(distinct(inos))
}

// removing has who opens inos wait until removed is called. The caller holds l.mu.
func (l *leadership) removing(inos []ids.Inode) (removed func()) {
	done := make(chan struct{})
	for _, ino := range inos {
		l.opens.removals[ino] = append(l.opens.removals[ino], done)
	}
	return sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, ino := range inos {
			rest := slices.DeleteFunc(slices.Clone(l.opens.removals[ino]), func(c chan struct{}) bool { return c == done })
			if l.opens.removals[ino] = rest; len(rest) == 0 {
				delete(l.opens.removals, ino)
			}
		}
		close(done)
	})
}

// creating announces files that will be open from the start. Who removes one
// waits until noted is called: its opener is not known before.
func (l *leadership) creating(q *ApplyRequest) (noted func()) {
	if !q.Open {
		return func() {}
	}
	done := make(chan struct{})
	var dirs []ids.Inode
	for i := range q.Ops {
		dirs = append(dirs, q.Ops[i].Parent)
	}
	dirs = distinct(dirs)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range dirs {
		l.opens.creates[p] = append(l.opens.creates[p], done)
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, p := range dirs {
			rest := slices.DeleteFunc(slices.Clone(l.opens.creates[p]), func(c chan struct{}) bool { return c == done })
			if l.opens.creates[p] = rest; len(rest) == 0 {
				delete(l.opens.creates, p)
			}
		}
		close(done)
	}
}

// grown forgets births of which the creators have acknowledged the answers, and
// those of sessions that are over. The caller holds l.mu.
func (l *leadership) grown(by ids.Session, acked uint64) {
	var kept []ids.Inode
	for ino, b := range l.opens.born {
		if b.by == by && b.seq < acked || l.sessions[b.by] == nil {
			delete(l.opens.born, ino)
			if b.kept && b.by == by {
				kept = append(kept, ino)
			}
		}
	}
	if ss := l.sessions[by]; ss != nil && ss.sent < acked {
		kept, ss.left = append(kept, ss.left...), nil
	}
	for inos := range slices.Chunk(kept, meta.MaxOps) {
		l.begin(func() {
			if err := l.abandon(by, inos); err != nil && l.ctx.Err() == nil && !errs.Has(err, errs.Stale) {
				l.s.cfg.Log.Warn("cannot free removed files until the session that created them ends", "session", uint64(by), "files", len(inos), "err", err)
			}
		})
	}
}

// abandon lets go of those of inos that have no name and that session s, which has
// made them, does not have open.
func (l *leadership) abandon(s ids.Session, inos []ids.Inode) error {
	inos, err := l.nameless(l.ctx, inos)
	if err != nil || len(inos) == 0 {
		return err
	}
	// It may have one open under a lease: it says so when it gives that up.
	var claim uint64
	if _, err := l.ask(l.ctx, 0, Write, inos, func(now clock.Instant, ticket uint64) []lease.Effect {
		claim = ticket
		return l.table.Claim(now, ticket, inos, 0, nil)
	}); err != nil {
		return err
	}
	defer l.unclaim(claim)
	l.mu.Lock()
	if ss := l.sessions[s]; ss == nil || ss.away { // its open files are unknown; back tries again
		l.mu.Unlock()
		return nil
	}
	inos = slices.DeleteFunc(inos, func(ino ids.Inode) bool { return slices.Contains(l.table.Openers(ino), s) })
	removed := l.removing(inos)
	l.mu.Unlock()
	defer removed()
	return l.drop(l.ctx, s, inos)
}

// nameless returns those of inos that have no name, when it is known what becomes of
// those that are being removed.
func (l *leadership) nameless(ctx context.Context, inos []ids.Inode) (left []ids.Inode, err error) {
	var removals []chan struct{}
	l.mu.Lock()
	for _, ino := range inos {
		removals = append(removals, l.opens.removals[ino]...)
	}
	l.mu.Unlock()
	if err := l.all(ctx, removals, "close"); err != nil {
		return nil, err
	}
	for _, ino := range inos {
		a, err := l.s.cfg.State.GetAttr(ino)
		if err == nil && a.Nlink == 0 {
			left = append(left, ino)
		}
	}
	return left, nil
}

// drop has the log keep inos for session s no longer.
func (l *leadership) drop(ctx context.Context, s ids.Session, inos []ids.Inode) error {
	if len(inos) == 0 {
		return nil
	}
	ops := make([]meta.Op, len(inos))
	for i, ino := range inos {
		ops[i] = meta.Op{Kind: meta.OpDrop, Ino: ino}
	}
	_, err := l.propose(ctx, &meta.Command{Session: s, Ops: ops})
	return err
}

// all waits for what others are doing to the inodes of an operation.
func (l *leadership) all(ctx context.Context, done []chan struct{}, op string) error {
	for _, d := range done {
		select {
		case <-d:
		case <-ctx.Done():
			return errs.E(errs.Timeout, op, "", "another operation on the inode is still in progress")
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
	}
	return nil
}

// created waits until it is noted who opens what q may remove, if that is just
// being created.
func (l *leadership) created(ctx context.Context, q *ApplyRequest) error {
	var dirs []ids.Inode
	for i := range q.Ops {
		switch op := &q.Ops[i]; {
		case op.Kind == meta.OpUnlink && op.Ino != 0:
			dirs = append(dirs, op.Parent)
		case op.Kind == meta.OpRename && op.ToIno != 0:
			dirs = append(dirs, op.ToParent)
		}
	}
	var wait []chan struct{}
	l.mu.Lock()
	for _, dir := range distinct(dirs) {
		wait = append(wait, l.opens.creates[dir]...)
	}
	l.mu.Unlock()
	return l.all(ctx, wait, "remove")
}
