package sockets

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// originName is the extended attribute that holds an origin.
const originName = meta.PrivatePrefix + "socket"

// maxOrigins bounds the cached origins. A full cache starts again empty.
const maxOrigins = 4096

// origin says where a socket file's server is.
type origin struct {
	Node ids.Node `cbor:"1,keyasint"`
	Path []byte   `cbor:"2,keyasint,omitempty"` // of a forwarding socket's server, on that node
	Job  ids.Job  `cbor:"3,keyasint,omitempty"` // with whose end the forwarding ends
}

// fileID tells a file from an earlier one with its number, as after a recovery.
type fileID struct {
	ino  ids.Inode
	born int64
}

// local reports whether the kernel reaches the server without a bridge.
func (s *Service) local(o origin) bool { return o.Node == s.cfg.RPC.Self() && len(o.Path) == 0 }

func (s *Service) cachedOrigin(a *meta.Attr) (origin, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, ok := s.origins[fileID{a.Ino, a.Btime}]
	return o, ok
}

func (s *Service) cacheOrigin(a *meta.Attr, o origin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.origins) >= maxOrigins {
		clear(s.origins)
	}
	s.origins[fileID{a.Ino, a.Btime}] = o
}

// originOf returns class NoData for a file that a client node, a gateway or a restore has created.
func (s *Service) originOf(ctx context.Context, a *meta.Attr) (origin, error) {
	o, ok := s.cachedOrigin(a)
	if ok {
		return o, nil
	}
	value, err := s.cfg.Files.GetXattr(ctx, a.Ino, originName)
	if err == nil {
		err = wire.Unmarshal(value, &o)
	}
	if err == nil {
		s.cacheOrigin(a, o)
	}
	return o, err
}

func (s *Service) setOrigin(ctx context.Context, a *meta.Attr, o origin) error {
	err := s.cfg.Files.SetXattr(ctx, a.Ino, originName, wire.MustMarshal(o), false)
	if err == nil {
		s.cacheOrigin(a, o)
	}
	return err
}
