package server

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// MethodPeek describes the root directory of an unused volume, without a session: PeekRequest -> PeekReply. Any replica
// answers. A listing of thousands of mount entries would otherwise open a session with each volume.
const MethodPeek = "vice.peek"

// PeekRequest asks for the root's attributes.
type PeekRequest struct {
	Caller
	Xattrs bool `cbor:"3,keyasint,omitempty"` // and its extended attributes
}

// PeekReply was true at some instant during the call. It grants no lease.
type PeekReply struct {
	InUse  bool        `cbor:"1,keyasint,omitempty"` // a node may have pending changes, so the caller needs a session
	Attr   meta.Attr   `cbor:"2,keyasint,omitzero"`
	Xattrs XattrsReply `cbor:"3,keyasint,omitzero"`
}

func (s *Server) peek(ctx context.Context, _ ids.Node, q *PeekRequest) (PeekReply, error) {
	if _, err := s.cfg.Replica.ReadIndex(ctx); err != nil {
		return PeekReply{}, err
	}
	volume, _ := s.cfg.Group.Volume()
	r, err := read(s.cfg.State, func(v meta.View) (r PeekReply, err error) {
		if r.InUse, err = inUse(v); r.InUse || err != nil {
			return r, err
		}
		if r.Attr, err = v.GetAttr(volume.Root()); err == nil && q.Xattrs {
			r.Xattrs, err = xattrsOf(v, volume.Root())
		}
		return r, err
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dropped { // an erased replica looks like an empty volume
		return PeekReply{}, s.stopped()
	}
	return r, err
}

// inUse reports whether a volume has sessions, a prepared transaction, or locks of NFS clients.
func inUse(v meta.View) (bool, error) {
	sessions, err := v.Sessions()
	if err != nil || len(sessions) > 0 {
		return true, err
	}
	domains, err := v.LockingDomains()
	if err != nil || len(domains) > 0 {
		return true, err
	}
	c, err := v.TxCounts()
	return c.Prepared != nil, err
}
