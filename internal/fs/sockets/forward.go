package sockets

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Forward returns the name of a socket file in dir that forwards to a user's server at a path on this node. The user
// has cluster IDs, and owns dir. Forward also removes this node's files there whose paths no longer exist.
func (s *Service) Forward(ctx context.Context, dir ids.Inode, path string, user idmap.IDs) (string, error) {
	o := origin{Node: s.cfg.RPC.Self(), Path: []byte(path)}
	r := &request{Path: o.Path, User: user}
	local, err := s.localUser(ctx, r)
	if err != nil {
		return "", err
	}
	c, err := s.dialServer(r, local)
	if err != nil {
		return "", errs.E(errs.Invalid, "", "", "%s", answerFor(err).Error()).WithRemedy("ssh-add -l")
	}
	c.Close()
	sum := sha256.Sum256(o.Path)
	prefix := o.Node.String() + "-"
	name := fmt.Sprintf("%s%x", prefix, sum[:8])
	created, err := s.createForwarder(ctx, dir, name, o, user)
	if created {
		s.prune(ctx, dir, prefix, local)
	}
	return name, err
}

func (s *Service) createForwarder(ctx context.Context, dir ids.Inode, name string, o origin, user idmap.IDs) (created bool, err error) {
	s.forwarding.Lock()
	defer s.forwarding.Unlock()
	files := s.cfg.Files
	a, err := files.Lookup(ctx, dir, name)
	if err == nil {
		has, oerr := s.originOf(ctx, &a)
		if unlessAbsent(oerr) != nil || has.Node == o.Node && string(has.Path) == string(o.Path) {
			return false, oerr
		}
		err = files.Remove(ctx, dir, name) // a restored copy, for example
	}
	if unlessAbsent(err) != nil {
		return false, err
	}
	if a, err = files.Make(ctx, dir, name, meta.Attr{Mode: unix.S_IFSOCK | 0o600, Uid: user.UID, Gid: user.GID}, ""); err != nil {
		return false, err
	}
	return true, s.setOrigin(ctx, &a, o)
}

// prune ignores failures, because the next call tries again.
func (s *Service) prune(ctx context.Context, dir ids.Inode, prefix string, user idmap.IDs) {
	names, _ := s.cfg.Files.List(ctx, dir)
	for _, name := range names {
		if !strings.HasPrefix(name, prefix) {
			continue
		}
		a, err := s.cfg.Files.Lookup(ctx, dir, name)
		if err != nil {
			continue
		}
		if o, _ := s.originOf(ctx, &a); len(o.Path) > 0 && errors.Is(s.probe(&request{Path: o.Path}, user), unix.ENOENT) {
			_ = s.cfg.Files.Remove(ctx, dir, name)
		}
	}
}
