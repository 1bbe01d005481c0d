package jobs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/sched/queue"
	"github.com/unum-os/unum/internal/site/sites"
)

const (
	// pollEvery is the pause between two exchanges with a site that has jobs or could take some.
	pollEvery = 400 * time.Millisecond
	// refusedFor is how long a site gets no more of a submission after it has refused or returned a task. It doubles up to
	// refusedMost, until a task has ended there.
	refusedFor, refusedMost = 2 * time.Second, 5 * time.Minute
	// maxDepartures bounds the tasks of one exchange, so that their copies are released before the host gives them back.
	maxDepartures = 32
)

// sender has the jobs that go to one site.
type sender struct {
	*Service
	id ids.Link

	mu      sync.Mutex
	refused map[ids.Job]refusal // by submission
	failure error               // of the last exchange
}

type refusal struct {
	why    string
	at     time.Time
	pause  time.Duration   // after this refusal
	pauses backoff.Backoff // after further ones
}

func (s *sender) run(ctx context.Context) {
	for clock.Sleep(ctx, pollEvery) {
		links, _ := s.cfg.Sites.Linked()
		if links[s.id] == nil {
			return
		}
		err := s.exchange(ctx, links[s.id])
		s.mu.Lock()
		s.failure = err
		maps.DeleteFunc(s.refused, func(_ ids.Job, r refusal) bool { return time.Since(r.at) > 2*refusedMost })
		s.mu.Unlock()
	}
}

func (s *sender) refuse(submission ids.Job, why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, again := s.refused[submission]
	if !again {
		r.pauses = backoff.New(refusedFor, refusedMost)
	}
	if time.Since(r.at) > r.pause {
		r.why, r.at, r.pause = why, time.Now(), r.pauses.Next()
		s.refused[submission] = r
	}
}

func (s *sender) mayOffer(submission ids.Job) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.refused[submission].at) > s.refused[submission].pause
}

// tasks returns the site's tasks that have a copy there, or those that have none.
func (s *sender) tasks(copied bool) (list []queuestate.Active, _ error) {
	q, err := s.cfg.Queue.Unfinished()
	for i := range q.Tasks {
		if a := &q.Tasks[i]; a.Away != nil && a.Away.Link == s.id && a.MayRun() == copied {
			list = append(list, *a)
		}
	}
	return list, err
}

func (s *sender) exchange(ctx context.Context, to *sites.Link) error {
	if err := s.prepare(ctx, nil); err != nil { // returns what an interrupted exchange has left
		return err
	}
	away, err := s.tasks(true)
	waiting := slices.DeleteFunc(slices.Clone(s.cfg.Queue.Overflow()), func(o queue.Overflow) bool {
		return !o.Submission.Request.MayVisit(to.Name) || !s.mayOffer(o.Submission.ID)
	})
	if err != nil || len(away)+len(waiting) == 0 {
		return err
	}
	room, err := s.poll(ctx, away)
	if err != nil {
		return err
	}
	room.Places = min(room.Places, maxDepartures, sites.MaxJobs-len(away))
	copies := map[ids.Job]*jobCopy{} // by submission
	for _, o := range waiting {
		trial := pollReply{Places: room.Places, Spare: slices.Clone(room.Spare)}
		if err := s.checkUser(to, room.Users, o.Submission.UID); err != nil {
			s.refuse(o.Submission.ID, errs.Line(err))
		} else if len(copies) < room.Places && trial.take(o.Submission.Request.Each) {
			if c, err := s.copyFor(ctx, to, o.Submission); err != nil {
				s.refuse(o.Submission.ID, errs.Line(err))
			} else {
				copies[o.Submission.ID] = c
			}
		}
	}
	if len(copies) == 0 {
		return nil
	}
	err = s.cfg.Queue.Depart(ctx, s.id, to.Name, func(sub *queuestate.Submission) bool {
		return copies[sub.ID] != nil && room.take(sub.Request.Each)
	})
	return cmp.Or(err, s.prepare(ctx, copies))
}

// poll gives the site its orders, and records its news.
func (s *sender) poll(ctx context.Context, away []queuestate.Active) (r pollReply, _ error) {
	orders := []order{}
	for _, a := range away {
		orders = append(orders, order{Job: a.Job, Copy: a.Away.Job, Stop: a.Want != queuestate.Run})
	}
	if err := s.call(ctx, s.id, methodPoll, orders, &r); err != nil {
		return r, err
	}
	if len(r.Copies) != len(orders) || len(r.Spare) > 16*queuestate.MaxNodes {
		return r, errs.E(errs.Corrupt, "", "", "the site's answer is invalid")
	}
	var news []queuestate.News
	for i, c := range r.Copies {
		a := &away[i]
		if c.End != nil && c.End.Outcome == 0 {
			s.refuse(a.Submission, foreign(c.End.Text))
		} else if c.End != nil {
			s.mu.Lock()
			delete(s.refused, a.Submission)
			s.mu.Unlock()
		}
		if c.End != nil && c.End.Text != "" {
			c.End.Text = "at site " + a.Away.Site + ": " + foreign(c.End.Text)
		}
		if c.End != nil || c.Running != a.Away.Running {
			news = append(news, queuestate.News{Job: a.Job, Was: *a.Away, Running: c.Running, End: c.End})
		}
	}
	return r, s.record(ctx, news)
}

// prepare makes a held copy of each task that has departed, and takes back those that get none. A copy whose ID is not recorded never runs.
func (s *sender) prepare(ctx context.Context, copies map[ids.Job]*jobCopy) error {
	departed, err := s.tasks(false)
	news := make([]queuestate.News, len(departed))
	var calls sync.WaitGroup
	for i, a := range departed {
		news[i] = queuestate.News{Job: a.Job, Was: *a.Away, End: &queuestate.VisitEnd{}}
		sub, err := s.cfg.State.View().Submission(a.Submission)
		if err != nil || copies[sub.ID] == nil {
			continue
		}
		c := *copies[sub.ID]
		c.Visit.Job, c.Visit.Array, c.Visit.Starts = a.Job, agent.ArrayOf(&sub, a.Job), a.Starts
		c.Name, c.Each, c.Time = sub.Name, sub.Request.Each, time.Duration(sub.Request.Time)
		calls.Go(func() {
			var r prepareReply
			if err := s.call(ctx, s.id, methodPrepare, c, &r); err != nil {
				s.refuse(sub.ID, errs.Line(err))
			} else if r.Copy == 0 {
				s.refuse(sub.ID, foreign(r.Refusal))
			} else {
				news[i].Copy, news[i].End = r.Copy, nil
			}
		})
	}
	calls.Wait()
	return cmp.Or(err, s.record(ctx, news))
}
