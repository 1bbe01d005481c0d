package server

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

func (s *Server) where(context.Context, ids.Node, *Caller) (WhereReply, error) {
	s.cfg.Replica.Use()
	leader, _ := s.cfg.Replica.Leader()
	return WhereReply{Leader: leader}, nil
}

// open opens a session for the calling node, and ends its earlier ones.
func (s *Server) open(ctx context.Context, from ids.Node, q *OpenRequest) (OpenReply, error) {
	return s.openAs(ctx, from, 0, q)
}

// openAs is open for the user of a client node, or for a trusted node if uid is 0.
func (s *Server) openAs(ctx context.Context, from ids.Node, uid uint32, q *OpenRequest) (OpenReply, error) {
	arrived := clock.Awake()
	l, err := s.serving(ctx)
	if err != nil {
		return OpenReply{}, err
	}
	return l.lifecycle.open(ctx, from, uid, q, arrived)
}

// end ends the caller's session.
func (s *Server) end(ctx context.Context, from ids.Node, q *Caller) (Empty, error) {
	l, err := s.enter(ctx, from, q)
	if err != nil {
		return Empty{}, err
	}
	l.mu.Lock()
	ss := l.sessions.get(q.Session)
	l.mu.Unlock()
	if ss == nil {
		return Empty{}, nil
	}
	err = l.lifecycle.endSession(ss, whyIdle)
	if err != nil { // the session can neither be renewed nor expire now
		l.end(err)
	}
	return Empty{}, err
}

// acquire gives a lease and the attributes under it.
func (s *Server) acquire(ctx context.Context, from ids.Node, q *AcquireRequest) (AcquireReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return AcquireReply{}, err
	}
	if q.Mode != Read && q.Mode != Write {
		return AcquireReply{}, errs.E(errs.Invalid, "acquire", "", "mode %d", q.Mode)
	}
	r := AcquireReply{Noted: q.Open}
	if q.Open {
		// If this fails, the client reports the file as closed.
		if err := l.opens.open(ctx, q.Session, q.Ino); err != nil {
			return AcquireReply{}, err
		}
	}
	held := false
	if q.Held {
		var h lease.Holder
		l.mu.Lock()
		h, held = l.leases.Find(q.Session, q.Ino)
		l.mu.Unlock()
		r.Grant = Grant{Ino: q.Ino, Mode: h.Mode, Seq: h.Seq}
	}
	if !held {
		if r.Grant, err = l.grants.grant(ctx, q.Session, q.Ino, q.Mode); err != nil {
			return AcquireReply{}, err
		}
	}
	if r.Attr, err = s.cfg.State.under(q.Ino, &r.Grant); err == nil {
		names := r.Grant.Mode == Write && r.Attr.Mode&syscall.S_IFMT == syscall.S_IFDIR
		if names && !held { // what is retired takes no names: the log says so
			u, err := s.cfg.State.totals()
			if err != nil || u.Retired {
				l.leases.giveBack(q.Session, r.Grant)
				r.Grant, names = Grant{Ino: q.Ino}, false
			}
			if err != nil {
				return AcquireReply{}, err
			}
		}
		if names {
			l.mu.Lock()
			l.leases.markWrittenDir(q.Ino)
			l.mu.Unlock()
		}
		l.programs.noteAlone(q.Session, &r.Grant, &r.Attr)
		r.Content, err = s.content(ctx, r.Grant, &r.Attr)
	}
	if err != nil {
		if !held {
			l.leases.giveBack(q.Session, r.Grant)
		}
		return AcquireReply{}, err
	}
	return r, l.reach.cover(ctx, q.Session, r.Grant)
}

// content returns a small file's extents to go with a grant, which keeps them as
// they are: who opens a file mostly reads it next.
func (s *Server) content(ctx context.Context, g Grant, a *meta.Attr) (*Content, error) {
	if g.Mode == None || a.Mode&syscall.S_IFMT != syscall.S_IFREG || a.Alloc > contentWith {
		return nil, nil
	}
	if a.Alloc == 0 {
		return &Content{}, nil
	}
	r, err := s.cfg.State.extents(a.Ino, 0, maxContent+1)
	if err != nil || r.More {
		return nil, err
	}
	s.unfold(ctx, r.Extents)
	return &Content{Extents: r.Extents}, nil
}

// lookup resolves one name, with leases on the directory and on what it found.
func (s *Server) lookup(ctx context.Context, from ids.Node, q *LookupRequest) (LookupReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return LookupReply{}, err
	}
	var r LookupReply
	if r.Dir, err = l.grants.grant(ctx, q.Session, q.Parent, Read); err != nil {
		return LookupReply{}, err
	}
	if r.DirAttr, err = s.cfg.State.under(q.Parent, &r.Dir); err != nil {
		l.leases.giveBack(q.Session, r.Dir)
		return LookupReply{}, err
	}
	for {
		d, err := s.cfg.State.Lookup(q.Parent, q.Name)
		if errs.Has(err, errs.NotFound) {
			return r, l.reach.cover(ctx, q.Session, r.Dir)
		}
		if err != nil {
			l.leases.giveBack(q.Session, r.Dir)
			return LookupReply{}, err
		}
		r.Ino = d.Ino
		if r.Child, err = l.grants.grant(ctx, q.Session, d.Ino, Read); err != nil {
			l.leases.giveBack(q.Session, r.Dir)
			return LookupReply{}, err
		}
		r.Attr, err = s.cfg.State.named(q.Parent, q.Name, &r.Child)
		if err == nil {
			l.programs.noteAlone(q.Session, &r.Child, &r.Attr)
			r.Content, err = s.content(ctx, r.Child, &r.Attr)
		}
		if err == nil {
			return r, l.reach.cover(ctx, q.Session, r.Dir, r.Child)
		}
		l.leases.giveBack(q.Session, r.Child)
		if !errs.Has(err, errs.NotFound) || ctx.Err() != nil {
			l.leases.giveBack(q.Session, r.Dir)
			return LookupReply{}, err
		}
		// Removed or renamed since: the directory was not held, or not for long. Look again.
		r.Child, r.Ino, r.Attr, r.Content = Grant{}, 0, meta.Attr{}, nil
	}
}

// readdir lists a directory.
func (s *Server) readdir(ctx context.Context, from ids.Node, q *ReadDirRequest) (ReadDirReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return ReadDirReply{}, err
	}
	limit := q.Limit
	if limit <= 0 || limit > listingPage {
		limit = listingPage
	}
	var r ReadDirReply
	if r.Dir, err = l.grants.grant(ctx, q.Session, q.Dir, Read); err != nil {
		return ReadDirReply{}, err
	}
	page, err := s.cfg.State.list(q.Dir, q.After, limit+1)
	if err != nil {
		l.leases.giveBack(q.Session, r.Dir)
		return ReadDirReply{}, err
	}
	r.Attr, r.Entries = page.attr, page.entries
	if len(r.Entries) > limit {
		r.Entries, r.More = r.Entries[:limit], true
	}
	return r, l.reach.cover(ctx, q.Session, r.Dir)
}

// extents returns a page of a file's extents, or a symbolic link's target.
func (s *Server) extents(ctx context.Context, from ids.Node, q *ExtentsRequest) (ExtentsReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err == nil {
		err = l.reach.confirmUnleased(ctx, q.Session, q.Ino)
	}
	if err != nil {
		return ExtentsReply{}, err
	}
	a, err := s.cfg.State.GetAttr(q.Ino)
	if err != nil {
		return ExtentsReply{}, err
	}
	if a.Mode&syscall.S_IFMT == syscall.S_IFLNK {
		t, err := s.cfg.State.readlink(q.Ino)
		return ExtentsReply{Target: t}, err
	}
	moves := l.proposer.moves.since(q.Since)
	return read(s.cfg.State, func(v meta.View) (ExtentsReply, error) { return moves.answer(q, v, extentPage) })
}

func (s *Server) xattrs(ctx context.Context, from ids.Node, q *XattrsRequest) (XattrsReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err == nil {
		err = l.reach.confirmUnleased(ctx, q.Session, q.Ino)
	}
	if err != nil {
		return XattrsReply{}, err
	}
	return s.cfg.State.xattrs(q.Ino)
}

func (s *Server) stat(ctx context.Context, from ids.Node, q *StatRequest) (StatReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return StatReply{}, err
	}
	u, err := s.cfg.State.totals()
	r := StatReply{Inodes: u.Inodes, Bytes: u.Bytes, Compacting: l.upkeep.freesSpace()}
	if err == nil && q.Owner != nil {
		r.Owner, err = s.cfg.State.used(quota.Owner(*q.Owner))
	}
	return r, err
}

// release takes idle leases back.
func (s *Server) release(ctx context.Context, from ids.Node, q *ReleaseRequest) (Empty, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return Empty{}, err
	}
	l.mu.Lock()
	for _, h := range q.Leases {
		if h.Open {
			l.leases.HadOpen(q.Session, h.Ino, h.At)
		}
	}
	l.mu.Unlock()
	if err := l.confirm(ctx); err != nil {
		return Empty{}, err
	}
	l.mu.Lock()
	for _, h := range q.Leases {
		l.leases.release(q.Session, h.Ino, h.Seq)
	}
	l.mu.Unlock()
	for _, h := range q.Downgraded {
		l.leases.downgrade(q.Session, h.Ino, h.Seq)
	}
	return Empty{}, nil
}

func (s *Server) closed(ctx context.Context, from ids.Node, q *ClosedRequest) (Empty, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return Empty{}, err
	}
	return Empty{}, l.opens.close(ctx, q)
}
