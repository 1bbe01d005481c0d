package sockets

import (
	"context"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// recordPoll is how often a connection looks for the record of a job that has just started.
	recordPoll = 20 * time.Millisecond
	// endPoll is how often an open connection checks that its job has not ended.
	endPoll = time.Second
	// keepUnsure is how long a forwarding socket stays if its job has no record, because it may yet start.
	keepUnsure = 24 * time.Hour
)

// Forward returns the name of a new socket file in dir that forwards to a user's server at a path on this node, until
// a job ends. The user has cluster IDs, and owns dir. Forward also removes the files of ended jobs there.
func (s *Service) Forward(ctx context.Context, dir ids.Inode, path string, user idmap.IDs, job ids.Job) (string, error) {
	r := &request{Path: []byte(path), User: user}
	local, err := s.localUser(ctx, r)
	if err != nil {
		return "", err
	}
	c, err := s.dialServer(r, local)
	if err != nil {
		return "", errs.E(errs.Invalid, "", "", "%s", answerFor(err).Error()).WithRemedy("ssh-add -l")
	}
	c.Close()
	s.prune(ctx, dir)
	name := strconv.FormatUint(uint64(job), 10)
	a, err := s.cfg.Files.Make(ctx, dir, name, meta.Attr{Mode: unix.S_IFSOCK | 0o600, Uid: user.UID, Gid: user.GID}, "")
	if err != nil {
		return "", err
	}
	return name, s.setOrigin(ctx, &a, origin{Node: s.cfg.RPC.Self(), Path: r.Path, Job: job})
}

// prune ignores failures, because the next call tries again.
func (s *Service) prune(ctx context.Context, dir ids.Inode) {
	names, _ := s.cfg.Files.List(ctx, dir)
	for _, name := range names {
		job, err := strconv.ParseUint(name, 10, 64)
		if err != nil {
			continue
		}
		state, err := s.cfg.JobState(ids.Job(job))
		ended := err == nil && state.Finished()
		if errs.Has(err, errs.NotFound) {
			a, err := s.cfg.Files.Lookup(ctx, dir, name)
			ended = err == nil && clock.Cluster().Sub(time.Unix(0, a.Btime)) > keepUnsure
		}
		if ended {
			_ = s.cfg.Files.Remove(ctx, dir, name)
		}
	}
}

// awaitJob returns nil if a job has neither ended nor been lost. A new job is recorded shortly after its start, and a record
// can be deleted, so a missing one counts as an end when ctx is done.
func (s *Service) awaitJob(ctx context.Context, job ids.Job) error {
	for {
		switch state, err := s.cfg.JobState(job); {
		case err == nil && !state.Finished():
			return nil
		case err != nil && !errs.Has(err, errs.NotFound):
			return err
		case err == nil || !clock.Sleep(ctx, recordPoll):
			return noServer
		}
	}
}

// untilEnd returns a context that ends with a recorded job.
func (s *Service) untilEnd(job ids.Job) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, endPoll) {
			if state, err := s.cfg.JobState(job); errs.Has(err, errs.NotFound) || err == nil && state.Finished() {
				cancel()
			}
		}
	})
	return ctx, func() { cancel(); wg.Wait() }
}
