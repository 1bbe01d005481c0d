package queueserver

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// addMounts gives a job its mounts. A path outside the shared file system restricts it to one node.
func (s *Server) addMounts(ctx context.Context, r *queuestate.Request, l *proto.Launch, texts []string) error {
	list, err := mounts.ParseAll(texts)
	if len(list) == 0 {
		return err
	}
	var host ids.Node
	if len(r.On) == 1 {
		host = r.On[0]
	}
	if err := s.cfg.Home.SetMounts(ctx, l, list, host); err != nil || l.Root.Host == 0 {
		return err
	}
	if len(r.On) > 1 || r.Nodes > 1 {
		return errs.E(errs.Invalid, "", "", "%s is outside /unum, so the job can use only one node", mounts.HostPaths(list)[0])
	}
	r.On = []ids.Node{l.Root.Host}
	return nil
}
