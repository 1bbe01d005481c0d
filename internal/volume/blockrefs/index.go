package blockrefs

import (
	"context"
	"errors"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// reindexLimit bounds one attempt to start the rebuild of an index.
const reindexLimit = 30 * time.Second

// IndexWrong reports whether the local replica of a volume has an index that disagrees with its extents.
func (s *Service) IndexWrong(v ids.Volume) bool { return s.verifier.Trust(v) != nil }

// IndexProgress is meta.View.IndexProgress of a local replica. It reads nothing once the index is complete.
func (s *Service) IndexProgress(g *multiraft.Group) (percent int, err error) {
	v, _ := g.ID().Volume()
	return s.builds.Progress(v, func() (int, error) { return meta.NewView(s.cfg.Replicas.Host().State(), g.Space()).IndexProgress() })
}

func (s *Service) localVolumes() (all []ids.Volume) {
	for _, g := range s.cfg.Replicas.Host().Groups() {
		if v, is := g.Volume(); is {
			all = append(all, v)
		}
	}
	return all
}

// viewLocal reads the local replica without waking its group.
func (s *Service) viewLocal(v ids.Volume, f func(meta.View) error) error {
	g := s.cfg.Replicas.Host().Group(v.Group())
	if g == nil {
		return errs.E(errs.NotFound, "", "", "this node has no open replica of volume %d", v)
	}
	snap, err := g.View()
	if err != nil {
		return err
	}
	return errors.Join(f(meta.NewView(snap, snap.Space)), snap.Close())
}

func (s *Service) rebuildIndex(ctx context.Context, v ids.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, reindexLimit)
	defer cancel()
	err := s.call(ctx, v, server.MethodReindex, server.Caller{Group: v.Group()}, nil)
	if g := s.cfg.Replicas.Host().Group(v.Group()); err == nil && g != nil {
		_, err = g.ReadIndex(ctx)
	}
	return err
}
