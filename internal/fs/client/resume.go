package client

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A process keeps its obligations to programs, the kernel and the leader in memory that outlives it
// (fusefs.Memory). If it is killed and the leader still knows its session, the next process resumes that session
// with the same leases, open files, locks and pending changes. Otherwise it treats the session as lost.

// Slots, and their words from the second on.
const (
	slotSession = fusefs.SlotOthers + iota
	slotInode
	slotHandle
	slotLock    // a lock that a program may hold, or that is being released
	slotFlush   // a batch of name changes that is being committed
	slotAuthors // and the following kinds: see authors.Registry

	inodeNumber  = 1
	inodeLookups = 2
	inodeLease   = 3 // its mode; with inodeLocked if there may be locks, inodeDamaged if inode.damaged, inodeLong if names are promised for longTerm
	inodeSeq     = 4 // of the lease
	inodeMode    = 5 // the file's, as seen last; 0: not known

	handleNumber  = 1
	handleInode   = 2
	handleFlags   = 3 // open(2)'s, and those below
	handleRequest = 4 // by which it was opened
	handleListed  = 5 // of a directory's listing, its length and 1; 0: there is none
	handleVersion = 6 // and the directory's version then
	handleFlocker = 6 // of a file: the owner that has asked for an flock through it, or 0
	handleOpener  = 7 // of a file: see Handle

	flushGroup   = 1
	flushSession = 2
	flushSeq     = 3 // the batch's sequence number, or 0 if it was not sent
	flushCut     = 4 // its end in the journal
	flushParts   = 5 // how many entries of the volume's log it takes

	inodeLocked  = 1 << 8
	inodeDamaged = 1 << 9
	inodeLong    = 1 << 10

	handleInProcess = 1 << 30 // the next process closes it; no flag of open(2) has this bit
	handleDir       = 1 << 32
	handleLost      = 1 << 33
	handleClosed    = 1 << 34 // but the leader may not know yet
	handleShares    = 1 << 35
	handleSandbox   = 40 // the position of its author's sandbox plus 1; 0 if the daemon that opened it has not recorded that
)

// save records the inode's lease for the next process. The caller holds in.mu.
func (in *inode) save() {
	if in.slot == nil {
		return
	}
	lease := uint64(in.hold.Mode())
	if in.locks.Used() {
		lease |= inodeLocked
	}
	if in.damaged {
		lease |= inodeDamaged
	}
	if in.names.promised.long {
		lease |= inodeLong
	}
	in.slot[inodeSeq].Store(in.hold.Seq())
	in.slot[inodeMode].Store(uint64(in.attr.Mode))
	in.slot[inodeLease].Store(lease)
}

// changedBefore reports whether the previous process has already made the change that req asks for, in the
// session that continues. It must not be made again, because others may have changed the file since. The
// caller holds in.mu.
func (in *inode) changedBefore(req vfs.Request) bool {
	note := req.Recorded().Step
	return note == session.StepLocal && in.hold.Epoch() == 0
}

// countRedone adds the restored file changes to the totals.
func (bl *backlog) countRedone() {
	for _, ino := range bl.journal.Files() {
		in := bl.inodes.get(ino)
		bl.bytes.Add(int64(in.changes.Pending.Bytes()))
		bl.cost.Add(int64(in.changes.Pending.Cost()))
		in.save()
	}
}

// adoptUnanswered treats everything redone so far as a batch that the previous process sent without getting a
// reply. It may be committed, so it is sent again under the same sequence number.
func (fl *flusher) adoptUnanswered(s *fusefs.Slot) {
	fl.backlog.countRedone()
	b := fl.backlog.takeBatch()
	if len(b.Files)+len(b.Names) == 0 { // everything is committed, but the slot was not freed
		fl.cfg.Memory.Free(s)
		return
	}
	st, _ := fl.sess.Current()
	b.End = s[flushCut].Load()
	fl.unanswered = newNameFlush(st, b, s)
	fl.unanswered.seq.Seq, fl.unanswered.seq.Inherited = s[flushSeq].Load(), true
	fl.sess.Adopt(fl.unanswered.seq.Seq)
}

// redoName restores a name change.
func (bl *backlog) redoName(op *meta.Op) {
	for ino := range journal.Inodes(op) {
		in := bl.inodes.get(ino)
		in.changes.AddName(op)
		in.hold.Redone()
	}
	bl.journal.AddName(op)
	bl.cost.Add(int64(journal.Cost(op)))
	bl.sess.BeginReplay()
	// What is known of a file, from a change of its content, is to follow.
	if in := bl.inodes.get(op.Ino); !in.hold.Blank() && op.Ino != 0 {
		switch op.Kind {
		case meta.OpLink:
			in.attr.Changed(op.Time)
			in.attr.Nlink++
		case meta.OpUnlink, meta.OpRmdir:
			in.unnamed(op.Time)
		case meta.OpRename, meta.OpSetXattr, meta.OpRemoveXattr:
			in.attr.Changed(op.Time)
		}
	}
	if in := bl.inodes.get(op.ToIno); op.ToIno != 0 && !in.hold.Blank() {
		in.unnamed(op.Time)
	}
}

// replay flushes the name changes of the previous process. All programs wait for that, so the session is
// given up if it takes longer than an operation may.
func (fl *flusher) replay(s session.State) {
	ctx, cancel := fl.sess.Bounded(context.Background())
	defer cancel()
	for logged := false; fl.sess.Epoch() == s.Epoch; logged = true {
		err := fl.flushIn(ctx, vfs.Request{}, s)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			fl.sess.Lose(s.Epoch, "what the daemon had done when it was killed could not be shipped: "+err.Error())
			return
		}
		if !logged {
			fl.cfg.Log.Warn("programs wait, because the previous daemon's changes cannot be flushed", "err", err)
		}
		clock.Sleep(ctx, session.RetryMost)
	}
	fl.sess.EndReplay()
}

// resumed continues the previous process's session.
func (fl *flusher) resumed(s session.State) {
	if fl.sess.Replaying() {
		go fl.replay(s)
	}
	fl.cfg.Log.Info("session resumed after daemon restart", "session", uint64(s.ID), "inodes", fl.inodes.size(), "pending_bytes", fl.backlog.bytes.Load())
}

// redo restores the change in an entry of the previous process, which has attributed it.
func (bl *backlog) redo(b []byte) {
	name, e, err := journal.Decode(b)
	if err != nil {
		panic(err) // this very program has written it
	}
	if name != nil {
		bl.redoName(name)
		return
	}
	in := bl.inodes.get(e.Ino)
	p := in.changes.Pending
	if p == nil {
		p = journal.NewPending()
		in.changes.Pending = p
		bl.journal.AddFile(in.ino)
	}
	p.Redo(&e)
	in.attr = e.Attr
	in.hold.Redone()
	in.hold.Filled()
	in.xattr.caps = true // makes the next change check for capabilities
}

// lastLoss returns when an earlier process last lost changes in any volume, or 0.
func lastLoss(m *fusefs.Memory, remote bool) (at clock.Instant) {
	for s := range m.Slots() {
		if v, _ := ids.Group(s[session.SlotGroup].Load()).Volume(); s[0].Load() == slotSession && v.Remote() == remote {
			at = max(at, clock.Instant(s[session.SlotLostAt].Load()))
		}
	}
	return at
}

// restore adopts the previous process's state for all volumes that it used.
func (t *Tree) restore(attribution authors.Inheritance) {
	for _, s := range t.cfg.Memory.Requests() { // while all that was changed is there
		if s[2].Load() == session.StepLocal && !t.cfg.Memory.Has(s[3].Load()) {
			s[2].Store(0)
		}
	}
	left := map[ids.Volume][]*fusefs.Slot{}
	for s := range t.cfg.Memory.Slots() {
		var v ids.Volume
		switch s[0].Load() {
		case slotSession:
			v, _ = ids.Group(s[session.SlotGroup].Load()).Volume()
		case slotInode:
			v = ids.Inode(s[inodeNumber].Load()).Volume()
		case slotHandle:
			v = ids.Inode(s[handleInode].Load()).Volume()
		case slotLock:
			v = ids.Inode(s[locks.SlotInode].Load()).Volume()
		case slotFlush:
			v, _ = ids.Group(s[flushGroup].Load()).Volume()
		default:
			continue
		}
		if v.Remote() == t.cfg.Remote {
			left[v] = append(left[v], s)
		}
	}
	for v, slots := range left {
		i := slices.IndexFunc(slots, func(s *fusefs.Slot) bool { return s[0].Load() == slotSession })
		if i < 0 || slots[i][session.SlotGone].Load() != 0 {
			for _, s := range slots {
				t.cfg.Memory.Free(s)
			}
			l := t.cfg.Memory.Log(uint64(v.Group()))
			l.Drop(l.Cut())()
			continue
		}
		c := t.newClient(v, slots[i])
		c.restore(slots)
		for _, u := range attribution[v] { // last, so that they outlast an unanswered batch
			c.backlog.ledger.Add(u)
		}
		held := func(s *fusefs.Slot) bool { return s[0].Load() != slotSession && s[0].Load() != slotInode }
		if c.sess.ID() == 0 && c.backlog.clean() && !slices.ContainsFunc(slots, held) {
			c.sess.StartResting()
		}
		t.add(c)
	}
}

// end discards the state of a deleted volume, in this process and for the next one. The kernel's closes and
// forgets no longer reach this client.
func (c *Client) end() {
	c.cfg.slot[session.SlotGone].Store(1)
	c.backlog.log.Drop(c.backlog.log.Cut())()
	c.backlog.ledger.Clear()
	ins, hs := c.inodes.end(), c.handles.removeAll()
	for _, h := range hs {
		h.close()
		c.cfg.Memory.Free(h.slot)
	}
	for _, in := range ins {
		in.mu.Lock()
		c.cfg.Memory.Free(in.slot)
		in.locks.Discard(c.cfg.Memory)
		in.slot = nil
		in.mu.Unlock()
	}
}

// restore adopts the previous process's state for this client, which nothing else uses yet.
func (c *Client) restore(slots []*fusefs.Slot) {
	id, losing := c.sess.Saved()
	var sent *fusefs.Slot
	for _, s := range slots {
		switch {
		case s[0].Load() != slotFlush:
		case s[flushSeq].Load() == 0 || s[flushSession].Load() != uint64(id):
			c.cfg.Memory.Free(s)
		default:
			sent = s
			losing = losing || s[flushParts].Load() > 1 // it is unknown which parts were committed
		}
	}
	c.sess.Restore(!losing)
	c.recovery.last.at = clock.Instant(c.recovery.last.saved.Load())
	if losing {
		c.cfg.authors.Doubt(clock.Now())
	}
	c.kernel.inherited = clock.Now()
	var bypasses []*fusefs.Slot
	for _, s := range slots {
		if s[0].Load() != slotInode {
			continue
		}
		if isBypass(s) {
			bypasses = append(bypasses, s)
			continue
		}
		if s[inodeLookups].Load() == 0 { // it was being taken, or given back
			c.cfg.Memory.Free(s)
			continue
		}
		if !losing && c.inodes.restoreAsleep(s) {
			continue
		}
		in, lease := c.inodes.get(ids.Inode(s[inodeNumber].Load())), s[inodeLease].Load()
		in.slot, in.kernel.lookups = s, s[inodeLookups].Load()
		in.locks.SetUsed(lease&inodeLocked != 0)
		in.damaged, in.names.promised.long = lease&inodeDamaged != 0, lease&inodeLong != 0
		in.attr.Ino, in.attr.Mode = in.ino, uint32(s[inodeMode].Load())
		mode := server.Mode(lease)
		switch {
		case id == 0:
			mode = server.None
		case losing && mode == server.None: // its pages may not have been emptied
			mode = server.Read
		}
		in.hold.Inherit(mode, s[inodeSeq].Load())
	}
	var over []func() // what the earlier process had begun to end
	for _, s := range bypasses {
		b := c.kernel.restoreBypass(s)
		over = append(over, func() { go c.kernel.endInheritedBypass(b) })
	}
	for _, s := range slots {
		if s[0].Load() != slotHandle {
			continue
		}
		fh, flags := s[handleNumber].Load(), s[handleFlags].Load()
		h := &handle{in: c.inodes.get(ids.Inode(s[handleInode].Load())), flags: uint32(flags), slot: s, lost: flags&handleLost != 0, shares: flags&handleShares != 0, locks: locks.Handle{Locker: locks.UnknownLocker}}
		h.locks.RestoreFlock(h.savedFlocker())
		if h.locks.Locked = h.in.locks.Used(); flags>>handleSandbox != 0 {
			h.author = c.cfg.authors.In(int(flags>>handleSandbox - 1))
		} else {
			h.author = c.cfg.authors.Of(uint32(s[handleOpener].Load()))
		}
		if h.locks.Locked {
			c.cfg.authors.Locks(h.author, h.in.ino.Volume())
		}
		h.in.open.count++
		h.in.open.kept = h.in.open.kept || flags&handleClosed == 0
		h.in.hold.Pages.SetPaged(true)
		h.in.open.reported = true // a needless report of the close is harmless
		if h.writes() {
			h.in.hold.Pages.OpenWriter()
			h.in.hold.Pages.SetMapped(true)
		}
		if flags&(handleClosed|handleInProcess) != 0 {
			c.handles.restore(fh, nil)
			over = append(over, func() { c.leases.closeInode(h.in, h.writes(), s) })
			continue
		}
		if h.shares {
			h.in.names.kept.handles++
		}
		c.handles.restore(fh, h)
	}
	for _, s := range slots {
		if s[0].Load() != slotLock {
			continue
		}
		if release := c.locks.Restore(lockable{c.inodes.get(ids.Inode(s[locks.SlotInode].Load()))}, s); release != nil {
			over = append(over, release)
		}
	}
	for cut, b := range c.backlog.log.Entries() {
		if sent != nil && cut > sent[flushCut].Load() {
			c.flusher.adoptUnanswered(sent)
			sent = nil
		}
		c.backlog.redo(b)
	}
	if sent != nil {
		c.flusher.adoptUnanswered(sent)
	}
	c.backlog.countRedone()
	var flying []flown
	for _, s := range c.cfg.Memory.Requests() {
		if s[2].Load() == uint64(id) && id != 0 {
			sent := session.SentOf(vfs.Progress{Step: uint64(id), Detail: s[3].Load()})
			flying = append(flying, flown{s, s[0].Load(), s[1].Load(), c.sess.Adopt(sent.Seq)})
		}
	}
	c.flusher.holes.Store(int64(len(flying))) // any of them may be a hole punch
	c.begin = func(ctx context.Context) {
		if losing {
			c.sess.Lose(0, "the daemon was killed while the session was given up, or a part of its changes was on its way")
		}
		for _, f := range over {
			f()
		}
		c.landed(ctx, flying)
	}
}

// flown is an operation that the previous process sent to the leader for a request that it did not answer.
type flown struct {
	slot         *fusefs.Slot // of the request, as long as it begins with these
	kind, unique uint64
	ack          func()
}

// landed waits until the kernel has resent all unanswered requests, and lets the leader forget the results that
// are no longer needed.
func (c *Client) landed(ctx context.Context, sent []flown) {
	for _, f := range sent {
		for ctx.Err() == nil && f.slot[0].Load() == f.kind && f.slot[1].Load() == f.unique {
			clock.Sleep(ctx, session.RetryMost)
		}
		c.flusher.holes.Add(-1)
		f.ack()
	}
}

// undelivered closes the handle that the previous process opened for req. The kernel has resent the request, so it
// never got that handle.
func (c *Client) undelivered(req vfs.Request) {
	unique, resent := req.ID()
	if !resent {
		return
	}
	fh := c.handles.openedBy(unique)
	if h := c.handles.get(fh); h != nil {
		if h.slot[handleFlags].Load()&handleDir != 0 {
			c.ReleaseDir(h.in.ino, fh)
		} else {
			c.Release(h.in.ino, fh, 0, false)
		}
	}
}
