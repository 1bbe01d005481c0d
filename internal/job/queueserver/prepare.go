package queueserver

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
)

// Prepare checks a request as Submit does, and returns a command that queues a new job each time that it is proposed.
func (s *Server) Prepare(ctx context.Context, req *api.SubmitRequest) (*queuestate.Submit, error) {
	if len(req.Script) > 0 || len(req.After) > 0 || req.Begin != nil || req.Deadline != nil || req.Priority > 0 {
		return nil, errs.E(errs.Invalid, "", "", "a repeated job cannot have a stored script, dependencies, a start time, a deadline or a priority above 0")
	}
	sub, l, err := s.build(ctx, req, new([]string))
	if err != nil {
		return nil, err
	}
	clear(sub.Token[:])
	cmd := &queuestate.Submit{Submission: *sub, Launch: wire.MustMarshal(l)}
	if err := checkSize(cmd); err != nil {
		return nil, err
	}
	return cmd, s.admit(ctx, sub)
}

func checkSize(c *queuestate.Submit) error {
	if len(c.Launch) > state.MaxAgain {
		return errs.E(errs.TooLarge, "", "", "the job's arguments and environment have %d bytes; the limit is %d", len(c.Launch), state.MaxAgain)
	}
	return nil
}

// addSecrets gives a job the names of its secrets, if it can have them.
func (s *Server) addSecrets(ctx context.Context, l *proto.Launch, names []string) error {
	switch {
	case len(names) == 0:
		return nil
	case l.Client != 0:
		return errs.E(errs.Permission, "", "", "secrets are not available from a client node").WithRemedy("submit the job on a server node")
	case l.Every != 0:
		return errs.E(errs.Invalid, "", "", "a job with secrets cannot be checkpointed: that would write them to the shared file system")
	}
	l.Secrets = names
	s.sync(ctx)
	return s.cfg.CheckSecrets(s.cfg.State.View(), l.UID, names)
}
