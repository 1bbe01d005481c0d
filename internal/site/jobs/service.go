// Package jobs runs queued jobs at linked sites.
//
// The job's own site, its home, makes all calls but methodAbsent, from its leader. The other site, the host, queues a copy as a
// job of a mapped user, which reaches its files as remote volumes. Both keep all that matters in their queues (queuestate.Away), so either
// can change its leader at any time.
package jobs

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/queueserver"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/site/sites"
)

// Config holds the dependencies of a Service.
type Config struct {
	Log      *slog.Logger
	Mount    string
	RPC      *rpc.Endpoint
	State    *stateclient.Client
	Catalog  *catalog.Catalog
	Sites    *sites.Service
	Queue    *queueserver.Server
	Home     *home.Home
	Files    *client.Tree
	UserName func(uid uint32) string
}

// Service runs on every storage node, and implements queueserver.Sites.
type Service struct {
	cfg       Config
	senders   sync.Map   // ids.Link to *sender
	heard     sync.Map   // ids.Link to time.Time: when a home last asked about its jobs
	recalled  sync.Map   // a submission's ID to the error that keeps it at home; a new leader learns it from another run
	admitting sync.Mutex // keeps two copies from taking a site's last place
}

// New creates the Service and registers its handlers.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	sites.Serve(cfg.Sites, methodPoll, s.servePoll)
	sites.Serve(cfg.Sites, methodPrepare, s.servePrepare)
	sites.Serve(cfg.Sites, methodSignal, s.serveSignal)
	sites.Serve(cfg.Sites, methodLogs, s.serveLogs)
	sites.Serve(cfg.Sites, methodAbsent, s.serveAbsent)
	cfg.RPC.Handle(methodObstacles, s.serveObstacles)
	return s
}

const (
	// tendEvery is how often the leader compares the links with the jobs that depend on them.
	tendEvery = time.Second
	// orphanAfter is how long jobs run here while their home is silent.
	orphanAfter = 24 * time.Hour
)

// Run sends and hosts jobs whenever this node leads.
func (s *Service) Run(ctx context.Context) error {
	s.cfg.State.Loops().Run(ctx, leader.Loop{Name: "flock", Begin: func(workers *sync.WaitGroup) leader.Round {
		s.heard.Clear()
		return func(ctx context.Context) (leader.Pace, error) {
			return leader.Pace{Rest: tendEvery, Wait: tendEvery}, s.tend(ctx, workers)
		}
	}})
	return nil
}

func (s *Service) tend(ctx context.Context, workers *sync.WaitGroup) error {
	q, err := s.cfg.Queue.Unfinished() // first, so that the links are no older
	if err != nil {
		return err
	}
	links, err := s.cfg.Sites.Linked()
	if err != nil {
		return err
	}
	for id := range links {
		fresh := &sender{Service: s, id: id, refused: map[ids.Job]refusal{}}
		if _, running := s.senders.LoadOrStore(id, fresh); !running {
			workers.Go(func() { fresh.run(ctx); s.senders.Delete(id) })
		}
	}
	s.forgetRecalls()
	var news []queuestate.News
	for _, a := range q.Tasks {
		if a.Away != nil && links[a.Away.Link] == nil {
			end := queuestate.VisitEnd{Text: "the link to site " + a.Away.Site + " was removed while the job was there"}
			if a.MayRun() {
				end.Outcome, end.Starts = queuestate.NodeFailed, 1
			}
			news = append(news, queuestate.News{Job: a.Job, Was: *a.Away, End: &end})
		}
	}
	for i := range q.Submissions {
		if v := q.Submissions[i].Request.Visitor; v != nil {
			if why := s.unwelcome(links[v.Link], &q.Submissions[i]); why != "" {
				err = cmp.Or(err, s.cancel(ctx, &q.Submissions[i], why))
			}
		}
	}
	return cmp.Or(s.record(ctx, news), err)
}

// unwelcome says why another site's job must end, or returns "".
func (s *Service) unwelcome(from *sites.Link, sub *queuestate.Submission) string {
	if from == nil {
		return "the link to its site was removed"
	}
	if u, err := s.cfg.Sites.User(from, sub.Request.Visitor.User); errs.Has(err, errs.Unauthorized) || err == nil && u.UID != sub.UID {
		return "its user's access has ended"
	}
	if last, _ := s.heard.LoadOrStore(from.ID(), time.Now()); time.Since(last.(time.Time)) > orphanAfter {
		return "its site has been silent for a day"
	}
	return ""
}

func (s *Service) record(ctx context.Context, news []queuestate.News) error {
	for some := range slices.Chunk(news, queuestate.MaxDecision) {
		if _, err := s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{News: some})); err != nil {
			return err
		}
	}
	return nil
}

// callLimit bounds a call of a site.
const callLimit = 20 * time.Second

func (s *Service) call(ctx context.Context, to ids.Link, method string, request, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	return s.cfg.Sites.Call(ctx, to, method, request, reply)
}
