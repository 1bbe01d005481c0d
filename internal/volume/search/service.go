package search

import (
	"context"
	"path"
	"runtime"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/find"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/walk"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/volume/volumes"
)

const (
	// parallelVolumes is how many volumes one request searches at a time.
	parallelVolumes = 8
	// maxPatterns bounds the name patterns of a request.
	maxPatterns = 64
	// resumeLimit is the least time for which an interrupted search waits for a replica. It outlasts a restart.
	resumeLimit = 30 * time.Second
	// resumePause is the pause before it asks all replicas again.
	resumePause = 500 * time.Millisecond
)

// Config holds the dependencies of a Service.
type Config struct {
	Self     ids.Node
	Mount    string
	RPC      *rpc.Endpoint
	Replicas *replicas.Set
	Patience func() time.Duration
	Accounts func() idmap.Map
	Flush    func(context.Context, ids.Volume) error // commits this node's pending writes
}

// Service implements Volumes.Find of the control API.
type Service struct {
	cfg   Config
	turns chan struct{} // holds a token for each search that is using a processor
}

// New creates the Service and registers its handler.
func New(cfg Config) *Service {
	sv := &Service{cfg: cfg, turns: make(chan struct{}, max(2, runtime.NumCPU()/2))}
	cfg.RPC.HandleStream(stream, sv.serve)
	return sv
}

func (sv *Service) within(ctx context.Context, wait func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, syncLimit)
	defer cancel()
	return wait(ctx)
}

// Find streams the files below a path that pass the request's tests.
func (sv *Service) Find(req *api.FindRequest, out grpc.ServerStreamingServer[api.FindResponse]) error {
	accounts := sv.cfg.Accounts()
	query, err := toQuery(req, accounts)
	if err != nil {
		return err
	}
	below, err := volumes.BelowMount(sv.cfg.Mount, string(req.Path), "find")
	if err != nil {
		return out.Send(&api.FindResponse{Problems: []*api.FindProblem{{Problem: api.Text(err.Error())}}})
	}
	ctx, cancel := context.WithCancelCause(out.Context())
	defer cancel(nil)
	who := api.Peer(ctx)
	r := &run{sv: sv, user: meta.User{UID: who.UID, GID: who.GID, Groups: who.Groups, Also: who.Also}, query: query,
		slots: make(chan struct{}, parallelVolumes)}
	var sending sync.Mutex
	r.send = func(b *batch) {
		resp := toResponse(b, accounts, query.Details)
		sending.Lock()
		defer sending.Unlock()
		if err := out.Send(resp); err != nil {
			cancel(err)
		}
	}
	first := walk.Start{Way: strings.FieldsFunc(below, func(r rune) bool { return r == '/' }), Name: string(req.Name)}
	if first.Name == "" {
		first.Name = path.Base(string(req.Path))
	}
	r.start(ctx, first)
	r.volumes.Wait()
	return context.Cause(ctx)
}

// run is one request's search of all volumes.
type run struct {
	sv      *Service
	user    meta.User
	query   find.Query
	send    func(*batch)
	slots   chan struct{}
	volumes sync.WaitGroup
}

// start searches a volume when a slot is free.
func (r *run) start(ctx context.Context, from walk.Start) {
	r.volumes.Go(func() {
		r.slots <- struct{}{}
		defer func() { <-r.slots }()
		if ctx.Err() != nil {
			return
		}
		if p := r.searchVolume(ctx, from); p != nil && ctx.Err() == nil {
			r.send(&batch{Problems: []problem{*p}})
		}
	})
}

// searchVolume asks a volume's replicas in turn, each to continue where the last has failed. It returns why the results
// are incomplete, if they are. Only a search that was interrupted waits for an outage to pass.
func (r *run) searchVolume(ctx context.Context, from walk.Start) *problem {
	if err := r.sv.within(ctx, func(ctx context.Context) error { return r.sv.cfg.Flush(ctx, from.Volume) }); err != nil {
		return newProblem(from.Path, err)
	}
	search := &find.Search{User: r.user, Query: r.query, From: from}
	var interrupted clock.Instant // since when the search has not advanced
	for {
		failure := newProblem(from.Path, errs.E(errs.Unavailable, "", "", "no node with a replica of this volume is known").WithRemedy("unum status"))
		for _, node := range r.sv.cfg.Replicas.Holders(from.Volume) {
			a := r.ask(ctx, node, search)
			if failure = a.failure; failure == nil || failure.aboutPath() {
				return failure
			}
			if a.advanced || a.broken && interrupted == 0 {
				interrupted = clock.Awake()
			}
		}
		if interrupted == 0 || failure.Class == errs.Corrupt || failure.Class == errs.IO ||
			clock.Awake().Sub(interrupted) >= max(resumeLimit, r.sv.cfg.Patience()) || !clock.Sleep(ctx, resumePause) {
			return failure
		}
	}
}

// attempt is how one node's search has ended.
type attempt struct {
	failure  *problem
	advanced bool // it has sent results
	broken   bool // its stream has failed
}

// ask has one node continue a search, and keeps search.After up to date.
func (r *run) ask(ctx context.Context, node ids.Node, search *find.Search) (a attempt) {
	lost := func(err error) attempt {
		a.failure = newProblem(search.From.Path, errs.E(errs.Unavailable, "", "", "node %s did not finish searching this volume: %v", node, err))
		return a
	}
	conn, err := r.sv.cfg.RPC.Dial(ctx, node, stream)
	if err != nil {
		return lost(err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	if err := wire.WriteFrame(conn, 0, wire.MustMarshal(search), nil); err != nil {
		return lost(err)
	}
	for {
		var b batch
		f, err := wire.ReadFrame(conn, wire.MaxFrame)
		if err == nil {
			err = wire.Unmarshal(f.Header, &b)
		}
		if err != nil {
			a.broken = true
			return lost(err)
		}
		// Without results the position stays, so that a search that has found nothing yet begins again.
		if a.advanced = a.advanced || b.results() > 0; b.At != nil && b.results() > 0 {
			search.After = *b.At
		}
		for _, next := range b.Volumes {
			r.start(ctx, next)
		}
		if len(b.Matches)+len(b.Problems) > 0 {
			r.send(&b)
		}
		if b.Last {
			a.failure = b.Failure
			return a
		}
	}
}
