package userstore

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// Deferred holds the directories of pulled images whose names still lead to earlier ones. Stores may share it.
type Deferred map[tag]string

type tag struct{ ref, processor string }

// Publish moves the names to the pulled images.
func (d Deferred) Publish(ctx context.Context) error {
	for t, dir := range d {
		if err := image.Tag(ctx, dir, t.ref); err != nil {
			return errs.Wrap(err, "tag", t.ref)
		}
	}
	return nil
}

// pull stores an image, and defers the move of a name that is in use if s.Deferred is set.
func (s *Store) pull(ctx context.Context, src image.Source, ref string, report func(image.Progress)) (string, error) {
	if s.Deferred == nil || image.Find(s.Dir, ref, s.Processor) == "" {
		return image.Pull(ctx, src, s.Dir, ref, s.Processor, report)
	}
	dir, err := image.Fetch(ctx, src, s.Dir, ref, s.Processor, report)
	if err == nil {
		s.Deferred[tag{ref, s.Processor}] = dir
	}
	return dir, err
}
