package server

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

// leaseWaiters are the requests that wait for the lease table. leadership.mu guards them.
type leaseWaiters struct {
	ticket  uint64                       // the last one issued
	answers map[uint64]chan lease.Effect // by ticket
	freed   map[ids.Inode]chan struct{}  // closed when a lease on the inode ends
}

func newLeaseWaiters() leaseWaiters {
	return leaseWaiters{answers: map[uint64]chan lease.Effect{}, freed: map[ids.Inode]chan struct{}{}}
}

// shipped waits until the session that now holds ino for writing has given it up:
// what it has done is not in the applied state before. It is for readers that
// were told NotNow, because somebody already waits for that holder's answer to a
// recall. What a later holder does is done after the reader asked; to wait for
// that too would be for ever, where writers take turns.
func (l *leadership) shipped(ctx context.Context, by ids.Session, ino ids.Inode) error {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	var holder lease.Holder
	l.mu.Lock()
	for _, h := range l.table.Holders(ino) {
		if h.Mode == Write && h.Session != by && h.Recalled { // else it is a later one
			holder = h
		}
	}
	for {
		if h, held := l.table.Find(holder.Session, ino); !held || h.Since != holder.Since || h.Mode != Write {
			l.mu.Unlock()
			return nil
		}
		freed := waitOn(l.waiters.freed, ino)
		l.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
			return errs.E(errs.Timeout, "wait for a lease", "", "another node did not release it in time")
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
		l.mu.Lock()
	}
}

func (l *leadership) recall(e lease.Effect) {
	began := time.Now()
	req := RecallRequest{Caller: Caller{Group: l.s.cfg.Group, Session: e.Session, Term: l.term}, Ino: e.Ino, Seq: e.Seq, Mode: e.Mode}
	for l.ctx.Err() == nil {
		l.mu.Lock()
		ss := l.sessions[e.Session]
		h, held := l.table.Find(e.Session, e.Ino)
		over := ss == nil || !held || h.Seq != e.Seq
		if ss == nil && held { // given to a request that outlived its session
			l.answer(l.table.SessionEnded(clock.Now(), e.Session))
		}
		if over {
			wake(l.waiters.freed, e.Ino)
		}
		l.mu.Unlock()
		if over {
			return
		}
		ctx, cancel := context.WithTimeout(l.ctx, Term)
		var r RecallReply
		var err error
		if !forgetful || h.Mode != Read {
			_, err = l.s.cfg.Peers.Call(ctx, ss.node, MethodRecall, req, nil, &r)
		}
		if err == nil {
			if r.Open { // noted now: it may be closed before the lease counts as given up
				l.mu.Lock()
				l.table.HadOpen(e.Session, e.Ino, r.At)
				l.mu.Unlock()
			}
			err = l.confirm(ctx) // else the next leader knows the lease, and it may be in use
		}
		cancel()
		if err == nil {
			l.s.count.recalls.Observe(time.Since(began).Seconds())
			l.mu.Lock()
			l.released(e.Session, e.Ino, e.Seq)
			l.mu.Unlock()
			return
		}
		if !clock.Sleep(l.ctx, 50*time.Millisecond) {
			return
		}
	}
}

// ask makes a request of the table for a session, about inodes on which nobody apart may
// have a lease that excludes mode m, and waits for its answer. When the caller gives up,
// what may have been given at the last moment is taken back.
func (l *leadership) ask(ctx context.Context, s ids.Session, m Mode, inos []ids.Inode, request func(now clock.Instant, ticket uint64) []lease.Effect) (lease.Effect, error) {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	ch := make(chan lease.Effect, 1)
	l.mu.Lock()
	if err := l.settled(ctx, s, m, inos); err != nil {
		l.mu.Unlock()
		return lease.Effect{}, err
	}
	l.waiters.ticket++
	ticket := l.waiters.ticket
	l.waiters.answers[ticket] = ch
	l.answer(request(clock.Now(), ticket))
	l.mu.Unlock()
	select {
	case e := <-ch:
		return e, nil
	case <-ctx.Done():
	case <-l.ctx.Done():
		return lease.Effect{}, context.Cause(l.ctx)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case e := <-ch:
		return e, nil
	default:
	}
	delete(l.waiters.answers, ticket)
	l.answer(l.table.Cancel(clock.Now(), ticket))
	return lease.Effect{}, errs.E(errs.Timeout, "wait for a lease", "", "another node did not release it in time")
}

// grantIfFree gives a lease if that needs no recall and no wait. The caller
// holds l.mu.
func (l *leadership) grantIfFree(s ids.Session, ino ids.Inode, m Mode) Grant {
	for _, h := range l.table.Holders(ino) {
		if h.Session != s && (m == Write || h.Mode == Write) || h.Recalled {
			return Grant{Ino: ino}
		}
	}
	l.waiters.ticket++
	ticket := l.waiters.ticket
	for _, e := range l.table.Acquire(clock.Now(), s, ino, m, ticket) {
		if e.Kind == lease.Granted && e.Ticket == ticket {
			return Grant{Ino: ino, Mode: e.Mode, Seq: e.Seq}
		}
	}
	l.table.Cancel(clock.Now(), ticket)
	return Grant{Ino: ino}
}

// lease acquires a lease for a session and turns the answer into a grant. There is none on a
// directory that others are changing: they do so in the log, and the applied state is an
// answer at once.
func (l *leadership) lease(ctx context.Context, s ids.Session, ino ids.Inode, m Mode) (Grant, error) {
	if err := l.awaitHold(ctx, ino); err != nil {
		return Grant{}, err
	}
	rival, began := l.rival(s, ino, m), clock.Now()
	g, err := l.leaseOrNone(ctx, s, ino, m)
	if err == nil && g.Mode == None {
		err = l.upToDate(ctx, s, ino)
	}
	if rival != 0 {
		g.Rival, g.Waited = rival, clock.Now().Sub(began)
	}
	return g, err
}

// rival returns the node whose lease conflicts with the one that s wants, or 0 unless there is exactly one. A client
// node is not told, because its user may have no right to the file.
func (l *leadership) rival(s ids.Session, ino ids.Inode, m Mode) (node ids.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if own := l.sessions[s]; own == nil || own.client != nil {
		return 0
	}
	for _, h := range l.table.Holders(ino) {
		if other := l.sessions[h.Session]; other != nil && h.Session != s && (m == Write || h.Mode == Write) {
			if node != 0 {
				return 0
			}
			node = other.node
		}
	}
	return node
}

func (l *leadership) leaseOrNone(ctx context.Context, s ids.Session, ino ids.Inode, m Mode) (Grant, error) {
	asItIs := l.asItIs(m, ino)
	shared := func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		now := clock.Now()
		switch {
		case !l.dirs.changes.Shared(now, s, ino):
			return false
		case m == Write:
			return !l.dirs.changes.Busy(now, ino)
		}
		return !l.dirs.changes.Asks(s, ino)
	}
	l.mu.Lock()
	own := slices.ContainsFunc(l.table.Holders(ino), func(h lease.Holder) bool { return h.Mode == Write && h.Session != s })
	if own && m == Write && l.dirs.written[ino] { // two change it, though the log does not know yet
		l.dirs.changes.Note(clock.Now(), s, ino)
	}
	l.mu.Unlock()
	if !own && (asItIs || shared()) {
		return Grant{Ino: ino}, nil
	}
	settle := []ids.Inode{ino}
	if asItIs {
		settle = nil
	}
	e, err := l.ask(ctx, s, m, settle, func(now clock.Instant, ticket uint64) []lease.Effect {
		return l.table.Acquire(now, s, ino, m, ticket)
	})
	if err != nil {
		return Grant{}, err
	}
	switch e.Kind {
	case lease.Granted:
		g := Grant{Ino: ino, Mode: e.Mode, Seq: e.Seq}
		if own && (asItIs || shared()) { // what its holder had done by itself is applied now
			l.giveBack(s, g)
			return Grant{Ino: ino}, nil
		}
		return g, nil
	case lease.Gone:
		return Grant{}, l.gone(s)
	}
	return Grant{Ino: ino}, l.shipped(ctx, s, ino)
}
