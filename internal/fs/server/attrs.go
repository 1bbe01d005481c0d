package server

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

const (
	// MaxAttrs is the most inodes in one AttrsRequest.
	MaxAttrs = 1024
	// attrsContent is how many bytes of files' content may come with one answer.
	attrsContent = 1 << 20
	// attrsWait is how long one answer waits for others' leases: the rest is asked for one by one.
	attrsWait = time.Second
	// guessUpTo is the size of the largest file that other nodes drop from their caches because it may be removed soon.
	guessUpTo = 1 << 20
)

// attrs gives leases for reading on many inodes at once, with attributes and the content of
// small files. Who looks at one name of a directory after the other wants them.
func (s *Server) attrs(ctx context.Context, from ids.Node, q *AttrsRequest) (AttrsReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return AttrsReply{}, err
	}
	if len(q.Inos) > MaxAttrs {
		return AttrsReply{}, errs.E(errs.Invalid, "attributes", "", "%d inodes, limit %d", len(q.Inos), MaxAttrs)
	}
	mode := Read
	if q.Write {
		mode = Write
		q.Inos = slices.DeleteFunc(q.Inos, func(ino ids.Inode) bool {
			a, err := s.cfg.State.GetAttr(ino)
			return err != nil || a.Mode&syscall.S_IFMT == syscall.S_IFDIR || a.Size > guessUpTo
		})
	}
	grants := l.leaseMany(ctx, q.Session, q.Inos, mode)
	quick, cancel := context.WithTimeout(ctx, unfoldFor)
	defer cancel()
	var r AttrsReply
	room := uint64(attrsContent)
	for _, g := range grants {
		a, err := s.cfg.State.under(g.Ino, &g)
		var c *Content
		if err == nil && !q.Write && a.Alloc <= room {
			c, err = s.content(quick, g, &a)
		}
		if err != nil { // removed meanwhile, or its disk fails: who asks for this one hears it
			l.giveBack(q.Session, g)
			continue
		}
		if c != nil {
			room -= a.Alloc
		}
		r.Found = append(r.Found, Found{Grant: g, Attr: a, Content: c})
	}
	return r, l.tell(ctx, q.Session, grants...)
}

// leaseMany gives leases on those inodes where they can be had soon. Others' are
// recalled from files only: to give up a directory may wait for who asks here.
func (l *leadership) leaseMany(ctx context.Context, s ids.Session, inos []ids.Inode, m Mode) (grants []Grant) {
	answers := make(chan lease.Effect, len(inos))
	tickets := map[uint64]bool{}
	var effs []lease.Effect
	l.mu.Lock()
	ss, now := l.sessions[s], clock.Now()
	for _, ino := range inos {
		if ss == nil || ss.away || l.held(ino) || l.namedBy(s, ino) || l.dirs.changes.Shared(now, s, ino) || l.barrier(m, []ids.Inode{ino}) != nil {
			continue
		}
		l.waiters.ticket++
		tickets[l.waiters.ticket] = true
		l.waiters.answers[l.waiters.ticket] = answers
		effs = append(effs, l.table.Acquire(now, s, ino, m, l.waiters.ticket)...)
	}
	l.answerMany(effs)
	l.mu.Unlock()
	take := func(e lease.Effect) {
		if delete(tickets, e.Ticket); e.Kind == lease.Granted {
			grants = append(grants, Grant{Ino: e.Ino, Mode: e.Mode, Seq: e.Seq})
		}
	}
	late := time.NewTimer(attrsWait)
	defer late.Stop()
	for waits := true; waits && len(tickets) > 0; {
		select {
		case e := <-answers:
			take(e)
		case <-late.C:
			waits = false
		case <-ctx.Done():
			waits = false
		case <-l.ctx.Done():
			waits = false
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for ticket := range tickets {
		if l.waiters.answers[ticket] != nil {
			delete(l.waiters.answers, ticket)
			l.answer(l.table.Cancel(clock.Now(), ticket))
		}
	}
	for len(answers) > 0 {
		take(<-answers)
	}
	return grants
}

// namedBy reports whether another session changes names in a directory by itself. The caller holds l.mu.
func (l *leadership) namedBy(s ids.Session, ino ids.Inode) bool {
	return l.dirs.written[ino] && slices.ContainsFunc(l.table.Holders(ino), func(h lease.Holder) bool { return h.Mode == Write && h.Session != s })
}

// answerMany is answer with one question to each session for all its leases. The caller holds l.mu.
func (l *leadership) answerMany(effs []lease.Effect) {
	recalls := map[ids.Session][]lease.Effect{}
	effs = slices.DeleteFunc(effs, func(e lease.Effect) bool {
		if e.Kind == lease.Recall {
			recalls[e.Session] = append(recalls[e.Session], e)
		}
		return e.Kind == lease.Recall
	})
	l.answer(effs)
	for _, es := range recalls {
		for page := range slices.Chunk(es, MaxAttrs) {
			l.begin(func() { l.recallMany(page) })
		}
	}
}

// recallMany recalls leases of one session with one question, and each by itself that is not given up
// soon.
func (l *leadership) recallMany(es []lease.Effect) {
	began := time.Now()
	l.mu.Lock()
	ss := l.sessions[es[0].Session]
	l.mu.Unlock()
	var r RecallManyReply
	if ss != nil && !forgetful {
		q := RecallManyRequest{Caller: Caller{Group: l.s.cfg.Group, Session: ss.id, Term: l.term}, Recalls: make([]Recall, len(es))}
		for i, e := range es {
			q.Recalls[i] = Recall{Ino: e.Ino, Seq: e.Seq, Mode: e.Mode}
		}
		ctx, cancel := context.WithTimeout(l.ctx, Term)
		_, err := l.s.cfg.Peers.Call(ctx, ss.node, MethodRecallMany, q, nil, &r)
		if err == nil && l.given(es, r.Replies) {
			err = l.confirm(ctx) // as in recall
		}
		cancel()
		if err != nil {
			r.Replies = nil
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, e := range es {
		if i < len(r.Replies) && r.Replies[i].Done {
			l.s.count.recalls.Observe(time.Since(began).Seconds())
			l.released(e.Session, e.Ino, e.Seq)
		} else {
			l.begin(func() { l.recall(e) })
		}
	}
}

// given notes which of the files were open, and reports whether any lease was given up.
func (l *leadership) given(es []lease.Effect, rs []RecallReply) (any bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range rs[:min(len(rs), len(es))] {
		if r.Done && r.Open {
			l.table.HadOpen(es[i].Session, es[i].Ino, r.At)
		}
		any = any || r.Done
	}
	return any
}
