package server

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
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
	grants := l.grants.grantMany(ctx, q.Session, q.Inos, mode)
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
			l.leases.giveBack(q.Session, g)
			continue
		}
		if c != nil {
			room -= a.Alloc
		}
		l.programs.noteAlone(q.Session, &g, &a)
		r.Found = append(r.Found, Found{Grant: g, Attr: a, Content: c})
	}
	return r, l.reach.cover(ctx, q.Session, grants...)
}
