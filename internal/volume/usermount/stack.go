package usermount

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/offline"
	"github.com/unum-os/unum/internal/fs/sessionfs"
	"github.com/unum-os/unum/internal/fs/watch"
)

// Stack is one user's file system.
type Stack struct {
	Files    *client.Tree
	Offline  *offline.Tree
	Sessions *sessionfs.Tree
	Mount    *fusefs.Mount
	Watch    *watch.Service
	// Parts start in order before the mount, and stop in reverse after it. If one returns early, the Stack is rebuilt.
	Parts      []func(context.Context) error
	Collectors []prometheus.Collector

	stops  []func()
	failed chan error // the result of each part that returned early
}

// SyncAll serves sync(2). It does not wait for the patience, because the machine calls that before it suspends.
func (s *Stack) SyncAll(ctx context.Context) error {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	return errors.Join(s.Sessions.AwaitReleased(ctx), s.Offline.Save(), s.Files.Settle(ctx))
}

// start runs the parts and returns when the file system is mounted.
func (s *Stack) start() error {
	s.failed = make(chan error, len(s.Parts)+1)
	for _, run := range append(s.Parts, s.Mount.Run) {
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		s.stops = append(s.stops, func() { cancel(); <-done })
		go func() {
			defer close(done)
			err := run(ctx)
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				err = errs.E(errs.Unavailable, "", "", "a part of the file system stopped unexpectedly")
			}
			s.failed <- err
		}()
	}
	select {
	case <-s.Mount.Ready():
		return nil
	case err := <-s.failed:
		s.stop()
		return err
	}
}

func (s *Stack) stop() {
	for _, stop := range slices.Backward(s.stops) {
		stop()
	}
}
