package queueserver

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"github.com/unum-os/unum/internal/job/proto"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sched/queue"
)

// Idle is queue.Idle.
func (s *Server) Idle(ctx context.Context) ([]queuestate.Amount, error) {
	unlock, err := s.lock(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	in, err := s.inputs(&s.rounds)
	if err != nil {
		return nil, err
	}
	return queue.Idle(in), nil
}

// Unfinished returns the queue from the local replica. The caller must not change it.
func (s *Server) Unfinished() (q queuestate.Queue, err error) {
	err = s.cfg.State.Snapshot(func(v state.View) error {
		q, err = s.queue.Read(v)
		return err
	})
	return q, err
}

// maxVisitorScripts bounds the different scripts with which a site's user can fill the root volume.
const maxVisitorScripts = 2000

// SubmitVisitor queues the held copy of another site's job. It is confined like a job from a laptop.
func (s *Server) SubmitVisitor(ctx context.Context, as state.User, req *api.SubmitRequest, from queuestate.Visitor, visit *proto.Visit) (ids.Job, error) {
	local := s.cfg.People().ToLocal.IDs(idmap.IDs{UID: as.UID, GID: as.GID, Groups: as.Groups})
	req.Held, req.Preemptible, req.Movable = true, true, nil // a visitor never moves
	sub, l, err := s.build(api.WithPeer(ctx, socket.Cred{UID: local.UID, GID: local.GID, Groups: local.Groups, Client: from.Link.VisitingClient(0)}), req, new([]string))
	if err != nil {
		return 0, err
	}
	if l.UID != as.UID {
		return 0, errs.E(errs.Permission, "", "", "the UID of user %s belongs to another account", as.Name)
	}
	if err := s.admit(ctx, sub); err != nil {
		return 0, err
	}
	if began := clock.Now(); len(req.Script) > 0 {
		if dir, err := s.userDir(ctx, fmt.Sprint(l.UID)); err == nil {
			if a, _ := s.cfg.Files.Files.Stat(ctx, dir); a.Size >= maxVisitorScripts {
				return 0, errs.E(errs.NoSpace, "", "", "user %s has stored %d scripts in the last days", as.Name, a.Size)
			}
		}
		path, err := s.storeScript(ctx, l.UID, l.GID, req.Script)
		if err = cmp.Or(err, s.cfg.Secure(ctx, began)); err != nil {
			return 0, errs.Wrap(err, "store the script", "")
		}
		sub.Script, l.Program.Path = filepath.Base(path), []byte(path)
		visit.Binds = append(visit.Binds, jobapi.Bind{From: path, At: path, Options: "ro"})
	}
	sub.Request.Visitor, l.Batch.Visit, l.Client = &from, visit, 0
	cmd := queuestate.Submit{Submission: *sub, Launch: wire.MustMarshal(l)}
	if err := checkSize(&cmd); err != nil {
		return 0, err
	}
	return s.propose(ctx, &cmd)
}
