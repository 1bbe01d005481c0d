package server

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// MethodMirror changes a volume's state as a mirror: MirrorRequest -> meta.Mirror.
const MethodMirror = "vice.mirror"

// MirrorRequest needs no session.
type MirrorRequest struct {
	Caller
	Change meta.MirrorChange `cbor:"3,keyasint"`
	Flush  bool              `cbor:"4,keyasint,omitempty"` // all nodes flush their changes first
}

func (s *Server) mirror(ctx context.Context, _ ids.Node, q *MirrorRequest) (meta.Mirror, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return meta.Mirror{}, err
	}
	if q.Flush {
		l.lifecycle.flushAll(ctx, true) // a node that misses it saves its changes as lost
	}
	if _, err := l.proposer.propose(ctx, &meta.Command{Mirror: &q.Change}); err != nil {
		return meta.Mirror{}, err
	}
	m, err := read(s.cfg.State, meta.View.Mirror)
	if err == nil && m.Revision != q.Change.State.Revision+1 {
		err = errs.E(errs.NameTooOld, "", "", "the mirror has changed meanwhile")
	}
	return m, err
}
