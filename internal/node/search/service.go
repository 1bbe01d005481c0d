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
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/find"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/node/replicas"
	"github.com/unum-os/unum/internal/node/volumes"
)

const (
	// parallelVolumes is how many volumes one request searches at a time.
	parallelVolumes = 8
	// maxPatterns bounds the name patterns of a request.
	maxPatterns = 64
)

// Config holds the dependencies of a Service.
type Config struct {
	Self     ids.Node
	Mount    string
	RPC      *rpc.Endpoint
	Replicas *replicas.Set
	Alive    func(ids.Node) bool
	Accounts func() idmap.Map
	Flush    func(context.Context) error // commits this node's pending writes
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
	if err := sv.within(ctx, sv.cfg.Flush); err != nil {
		return errs.Wrap(err, "find files", "")
	}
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
	first := find.Start{Way: strings.FieldsFunc(below, func(r rune) bool { return r == '/' }), Name: string(req.Name)}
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
func (r *run) start(ctx context.Context, from find.Start) {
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

// searchVolume asks a volume's replicas in turn, and returns why its results are incomplete, if they are.
func (r *run) searchVolume(ctx context.Context, from find.Start) *problem {
	failure := newProblem(from.Path, errs.E(errs.Unavailable, "", "", "no node with a replica of this volume is known").WithRemedy("unum status"))
	for _, node := range r.sv.replicasOf(from.Volume) {
		var begun bool
		// A second replica would repeat the results of one that has begun.
		if begun, failure = r.ask(ctx, node, from); failure == nil || begun || failure.aboutPath() {
			break
		}
	}
	return failure
}

// replicasOf lists the nodes with a replica of a volume: this one first, and those that seem dead last.
func (sv *Service) replicasOf(v ids.Volume) []ids.Node {
	var own, alive, dead []ids.Node
	for _, n := range sv.cfg.Replicas.Holders(v) {
		switch {
		case n == sv.cfg.Self:
			own = append(own, n)
		case sv.cfg.Alive(n):
			alive = append(alive, n)
		default:
			dead = append(dead, n)
		}
	}
	return append(append(own, alive...), dead...)
}

// ask has one node search a volume. begun reports whether any of its results were passed on.
func (r *run) ask(ctx context.Context, node ids.Node, from find.Start) (begun bool, failure *problem) {
	lost := func(err error) *problem {
		return newProblem(from.Path, errs.E(errs.Unavailable, "", "", "node %s did not finish searching this volume: %v", node, err))
	}
	conn, err := r.sv.cfg.RPC.Dial(ctx, node, stream)
	if err != nil {
		return false, lost(err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	if err := wire.WriteFrame(conn, 0, wire.MustMarshal(request{r.user, r.query, from}), nil); err != nil {
		return false, lost(err)
	}
	for {
		var b batch
		f, err := wire.ReadFrame(conn, wire.MaxFrame)
		if err == nil {
			err = wire.Unmarshal(f.Header, &b)
		}
		if err != nil {
			return begun, lost(err)
		}
		begun = begun || b.results() > 0
		for _, next := range b.Volumes {
			r.start(ctx, next)
		}
		if len(b.Matches)+len(b.Problems) > 0 {
			r.send(&b)
		}
		if b.Last {
			return begun, b.Failure
		}
	}
}
