package server

import (
	"context"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// openFiles orders the opening of files against their creation and removal, so that a removed file is kept for the
// sessions that have it open. The lease table lists the openers. tenure.mu guards the maps.
type openFiles struct {
	*tenure
	propose  proposeFunc
	sessions *sessionTable
	leases   *leaseManager
	guard    *clientGuard

	creates  map[ids.Inode][]chan struct{} // by directory, of files that will be open; closed once they are in fresh
	fresh    map[ids.Inode]*creation       // files that their creators open
	removals map[ids.Inode][]chan struct{} // proposed ones, by inode; closed when applied or refused
}

// creation says which session has created a file, and may have it open although the lease table does not show that.
type creation struct {
	by   ids.Session
	seq  uint64 // of the request; the record ends when the client has acknowledged the reply
	kept bool   // if the file has no name, the log keeps it for by, which may have closed it
}

func newOpenFiles(t *tenure, propose proposeFunc, sessions *sessionTable, leases *leaseManager, guard *clientGuard) *openFiles {
	return &openFiles{tenure: t, propose: propose, sessions: sessions, leases: leases, guard: guard,
		creates: map[ids.Inode][]chan struct{}{}, fresh: map[ids.Inode]*creation{}, removals: map[ids.Inode][]chan struct{}{}}
}

// open records that a session opens a file. Each removal either sees this opener, or is over when open returns.
func (of *openFiles) open(ctx context.Context, s ids.Session, ino ids.Inode) error {
	of.mu.Lock()
	of.leases.NoteOpen(s, ino)
	removals := of.removals[ino]
	of.mu.Unlock()
	return of.awaitAll(ctx, removals, "open")
}

// recordCreated records that request seq of a session has created a file and opens it. The caller holds tenure.mu.
func (of *openFiles) recordCreated(ino ids.Inode, by ids.Session, seq uint64) {
	of.fresh[ino] = &creation{by: by, seq: seq}
}

// close records that a session has closed files, and stops keeping the removed ones for it.
func (of *openFiles) close(ctx context.Context, q *ClosedRequest) error {
	var closed []ids.Inode
	of.mu.Lock()
	of.acknowledge(q.Session, q.Acked)
	for _, ino := range q.Inos {
		of.leases.Closed(q.Session, ino, q.At)
		if b := of.fresh[ino]; b != nil && b.by == q.Session {
			b.kept = true // its creator may open it yet
		} else {
			closed = append(closed, ino)
		}
	}
	of.mu.Unlock()
	closed, err := of.nameless(ctx, closed)
	if err != nil {
		return err
	}
	return of.drop(ctx, q.Session, closed)
}

// beginRemovals adds to q's operations the sessions that have open what the operations may remove. Those are known,
// because each lease on these inodes was returned with word of whether the file is open. A session that opens one of
// them from now on waits until the caller calls removed.
func (of *openFiles) beginRemovals(q *ApplyRequest) (removed func()) {
	var inos []ids.Inode
	defer of.guard.checkKeepers(q)
	of.mu.Lock()
	defer of.mu.Unlock()
	for i := range q.Ops {
		op := &q.Ops[i]
		ino := op.Unnames()
		if ino == 0 || ino == meta.NoInode {
			continue
		}
		own := slices.Contains(op.Keep, q.Session)
		if op.Keep = append(of.leases.Openers(ino), of.sessions.keepForAway(ino)...); own && !slices.Contains(op.Keep, q.Session) {
			op.Keep = append(op.Keep, q.Session)
		}
		if b := of.fresh[ino]; b != nil && !slices.Contains(op.Keep, b.by) && of.sessions.get(b.by) != nil {
			op.Keep = append(op.Keep, b.by)
			b.kept = true
		}
		inos = append(inos, ino)
	}
	return of.blockOpens(distinct(inos))
}

// blockOpens makes requests that open inos wait until removed is called. The caller holds tenure.mu.
func (of *openFiles) blockOpens(inos []ids.Inode) (removed func()) {
	done := make(chan struct{})
	for _, ino := range inos {
		of.removals[ino] = append(of.removals[ino], done)
	}
	return sync.OnceFunc(func() {
		of.mu.Lock()
		defer of.mu.Unlock()
		for _, ino := range inos {
			rest := slices.DeleteFunc(slices.Clone(of.removals[ino]), func(c chan struct{}) bool { return c == done })
			if of.removals[ino] = rest; len(rest) == 0 {
				delete(of.removals, ino)
			}
		}
		close(done)
	})
}

// beginCreates announces files that are open from their creation. A removal in their directories waits until noted is
// called, because their opener is not known before.
func (of *openFiles) beginCreates(q *ApplyRequest) (noted func()) {
	if !q.Open {
		return func() {}
	}
	done := make(chan struct{})
	var dirs []ids.Inode
	for i := range q.Ops {
		dirs = append(dirs, q.Ops[i].Parent)
	}
	dirs = distinct(dirs)
	of.mu.Lock()
	defer of.mu.Unlock()
	for _, p := range dirs {
		of.creates[p] = append(of.creates[p], done)
	}
	return func() {
		of.mu.Lock()
		defer of.mu.Unlock()
		for _, p := range dirs {
			rest := slices.DeleteFunc(slices.Clone(of.creates[p]), func(c chan struct{}) bool { return c == done })
			if of.creates[p] = rest; len(rest) == 0 {
				delete(of.creates, p)
			}
		}
		close(done)
	}
}

// awaitCreates waits for the creations in progress whose files q may remove, so that their openers are known.
func (of *openFiles) awaitCreates(ctx context.Context, q *ApplyRequest) error {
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
	of.mu.Lock()
	for _, dir := range distinct(dirs) {
		wait = append(wait, of.creates[dir]...)
	}
	of.mu.Unlock()
	return of.awaitAll(ctx, wait, "remove")
}

// acknowledge forgets the creations whose replies session by has acknowledged, and those of sessions that have ended.
// It starts to free the removed files that were kept only because by might still have opened them. The caller holds
// tenure.mu.
func (of *openFiles) acknowledge(by ids.Session, acked uint64) {
	var kept []ids.Inode
	for ino, b := range of.fresh {
		if b.by == by && b.seq < acked || of.sessions.get(b.by) == nil {
			delete(of.fresh, ino)
			if b.kept && b.by == by {
				kept = append(kept, ino)
			}
		}
	}
	if ss := of.sessions.get(by); ss != nil && ss.sent < acked {
		kept, ss.orphans = append(kept, ss.orphans...), nil
	}
	for inos := range slices.Chunk(kept, meta.MaxOps) {
		of.spawn(func() {
			if err := of.dropUnopened(by, inos); err != nil && of.ctx.Err() == nil && !errs.Has(err, errs.Stale) {
				of.cfg.Log.Warn("cannot free removed files until the session that created them ends", "session", uint64(by), "files", len(inos), "err", err)
			}
		})
	}
}

// dropUnopened stops keeping those of inos that have no name and that session s does not have open.
func (of *openFiles) dropUnopened(s ids.Session, inos []ids.Inode) error {
	inos, err := of.nameless(of.ctx, inos)
	if err != nil || len(inos) == 0 {
		return err
	}
	// The session may have a file open under a lease, and says so when the claim recalls that lease.
	claim, err := of.leases.claim(of.ctx, 0, Write, inos, nil)
	if err != nil {
		return err
	}
	defer of.leases.unclaim(claim)
	of.mu.Lock()
	if ss := of.sessions.get(s); ss == nil || ss.away { // its open files are unknown; sessionExpiry.resume tries again
		of.mu.Unlock()
		return nil
	}
	inos = slices.DeleteFunc(inos, func(ino ids.Inode) bool { return slices.Contains(of.leases.Openers(ino), s) })
	removed := of.blockOpens(inos)
	of.mu.Unlock()
	defer removed()
	return of.drop(of.ctx, s, inos)
}

// nameless returns those of inos that have no name, after waiting for their removals in progress.
func (of *openFiles) nameless(ctx context.Context, inos []ids.Inode) (left []ids.Inode, err error) {
	var removals []chan struct{}
	of.mu.Lock()
	for _, ino := range inos {
		removals = append(removals, of.removals[ino]...)
	}
	of.mu.Unlock()
	if err := of.awaitAll(ctx, removals, "close"); err != nil {
		return nil, err
	}
	for _, ino := range inos {
		a, err := of.cfg.State.GetAttr(ino)
		if err == nil && a.Nlink == 0 {
			left = append(left, ino)
		}
	}
	return left, nil
}

// drop commits that inos are no longer kept for session s.
func (of *openFiles) drop(ctx context.Context, s ids.Session, inos []ids.Inode) error {
	if len(inos) == 0 {
		return nil
	}
	ops := make([]meta.Op, len(inos))
	for i, ino := range inos {
		ops[i] = meta.Op{Kind: meta.OpDrop, Ino: ino}
	}
	_, err := of.propose(ctx, &meta.Command{Session: s, Ops: ops})
	return err
}
