package jobs

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/sched/queue"
	"github.com/unum-os/unum/internal/site/sites"
)

// methodObstacles is called on the leader: a job's ID -> []string.
const methodObstacles = "flock.obstacles"

// obstacle says why a submission's tasks do not go to the site now.
func (s *sender) obstacle(ctx context.Context, to *sites.Link, sub *queuestate.Submission) string {
	_, err := s.copyFor(ctx, to, sub)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err = cmp.Or(err, s.failure); err != nil {
		return errs.Line(err)
	}
	return s.refused[sub.ID].why
}

// Obstacles implements queueserver.Sites.
func (s *Service) Obstacles(ctx context.Context, job ids.Job) (all []string) {
	ctx, cancel := context.WithTimeout(ctx, filesLimit)
	defer cancel()
	_ = s.cfg.Sites.AskLeader(ctx, methodObstacles, job, &all) // the local reason is still worth showing
	return all
}

func (s *Service) serveObstacles(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var id ids.Job
	if err := wire.Unmarshal(req, &id); err != nil {
		return nil, nil, err
	}
	if a, _ := s.cfg.State.View().Task(id); a.Away != nil {
		return s.silence(a.Away), nil, nil
	}
	sub, err := s.cfg.State.View().Submission(id)
	links, _ := s.cfg.Sites.Linked()
	lacksRoom := slices.ContainsFunc(s.cfg.Queue.Overflow(), func(o queue.Overflow) bool { return o.Submission.ID == sub.ID })
	all := []string{}
	for link, to := range links {
		if known, ok := s.senders.Load(link); ok && sub.Request.MayVisit(to.Name) {
			if why := known.(*sender).obstacle(ctx, to, &sub); why != "" || lacksRoom {
				all = append(all, fmt.Sprintf("site %s cannot take it: %s", to.Name, cmp.Or(why, "it has no room")))
			}
		}
	}
	slices.Sort(all)
	return all, nil, err
}

// silence says why a task's site does not report.
func (s *Service) silence(at *queuestate.Away) []string {
	if known, ok := s.senders.Load(at.Link); ok {
		to := known.(*sender)
		to.mu.Lock()
		defer to.mu.Unlock()
		if to.failure != nil {
			return []string{fmt.Sprintf("that site does not report (%s), and the job waits for it or for unum site remove", errs.Line(to.failure))}
		}
	}
	return []string{}
}
