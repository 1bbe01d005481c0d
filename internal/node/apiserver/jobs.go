package apiserver

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/dispatch"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

func (a *nodeAPI) Balance(req *api.BalanceRequest, out grpc.ServerStreamingServer[api.BalanceResponse]) error {
	if err := a.runsJobs(); err != nil {
		return err
	}
	if p := a.cfg.Catalog.Policy().Known(); !p.Moves() {
		return errs.E(errs.NotSupported, "balance", "", "the policy %s does not move jobs", p).WithRemedy("sudo unum policy set %s", policy.Unum)
	}
	nodes := a.cfg.Tracker.Running()
	slices.Sort(nodes)
	for _, p := range nodes {
		text, err := a.cfg.Balancer.Request(out.Context(), p, req.DryRun)
		if err != nil {
			text = errs.Line(err)
		}
		if err := out.Send(&api.BalanceResponse{Node: uint64(p), Text: api.Text(printable.String(text)), Failed: err != nil}); err != nil {
			return err
		}
	}
	return nil
}

// runsJobs refuses a request that needs a storage node.
func (a *nodeAPI) runsJobs() error {
	if a.cfg.Role != state.RoleStore {
		return errs.E(errs.NotSupported, "", "", "this node does not run or move jobs").WithRemedy("run the command on a server node (unum nodes lists them)")
	}
	return nil
}

// drainable finds a node that runs commands by its name.
func (a *nodeAPI) drainable(name string) (ids.Node, error) {
	if err := a.runsJobs(); err != nil {
		return 0, err
	}
	p, err := a.cfg.Catalog.ByName(name)
	if m := a.cfg.Catalog.Known()[p]; err == nil && m.Role != state.RoleStore {
		return 0, errs.E(errs.Invalid, "", "", "%v is a %s node: it runs no jobs", p, m.Role)
	}
	return p, err
}

// mark writes or removes a node's drain mark in the caller's name, and propagates the change.
func (a *nodeAPI) mark(ctx context.Context, c state.Command) error {
	mctx, cancel := context.WithTimeout(ctx, dispatch.MarkLimit)
	defer cancel()
	_, err := a.cfg.Callers.Do(mctx, c)
	if err == nil {
		a.cfg.Drainer.Propagate(ctx)
	}
	return err
}

func (a *nodeAPI) Drain(req *api.DrainRequest, out grpc.ServerStreamingServer[api.DrainResponse]) error {
	ctx := out.Context()
	p, err := a.drainable(req.Node)
	if err != nil {
		return err
	}
	if req.Timeout.AsDuration() < 0 {
		return errs.E(errs.Invalid, "", "", "the timeout is negative")
	}
	if err := a.mark(ctx, state.Command{Put: &state.Put{Key: jobstate.DrainKey(p), Value: []byte(dispatch.UntilUndrain)}}); err != nil {
		return errs.Wrap(err, "drain", p.String())
	}
	say := func(line string) { out.Send(&api.DrainResponse{Text: api.Text(printable.String(line))}) } // a caller that went away ends ctx
	say(fmt.Sprintf("%v accepts no new jobs until unum undrain %[1]v", p))
	if !a.cfg.Tracker.Alive(p) {
		return errs.E(errs.Unavailable, "move the jobs of", p.String(), "it does not answer").WithRemedy("repeat this command when the node is back, if it still has jobs")
	}
	left, err := a.cfg.Drainer.Drain(ctx, home.Drain{Node: p, Reason: "that node was drained", Spare: ids.Job(req.Spare),
		Timeout: req.Timeout.AsDuration(), Kill: req.Kill, Tied: req.Kill, Say: say})
	switch {
	case err != nil:
		return err
	case len(left) == 0:
		say(fmt.Sprintf("%v is drained", p))
		return nil
	}
	last := &api.DrainResponse{}
	for _, id := range left {
		last.Left = append(last.Left, uint64(id))
	}
	last.Text = fmt.Sprintf("timed out; jobs still on %v: %s", p, strings.Trim(fmt.Sprint(last.Left), "[]"))
	return out.Send(last)
}

func (a *nodeAPI) Undrain(ctx context.Context, req *api.UndrainRequest) (*api.UndrainResponse, error) {
	p, err := a.drainable(req.Node)
	if err != nil {
		return nil, err
	}
	err = a.mark(ctx, state.Command{Delete: &state.Delete{Key: jobstate.DrainKey(p)}})
	if errs.Has(err, errs.NotFound) {
		return &api.UndrainResponse{Node: uint64(p)}, nil
	}
	return &api.UndrainResponse{Node: uint64(p), WasDrained: true}, errs.Wrap(err, "undrain", p.String())
}

func (a *nodeAPI) Loads(context.Context, *api.LoadsRequest) (*api.LoadsResponse, error) {
	if a.cfg.Role != state.RoleStore {
		return nil, errs.E(errs.NotSupported, "", "", "this node runs no jobs and has no load information").WithRemedy("run the command on a server node (unum nodes lists them)")
	}
	r := &api.LoadsResponse{Node: uint64(a.cfg.Self), Limit: a.cfg.Tracker.Loads().Limit(), Loads: load.ToAPI(a.cfg.Scheduler.OwnCandidates(clock.Now())), Policy: string(a.cfg.Catalog.Policy())}
	for _, p := range a.cfg.Catalog.DrainedNodes() {
		r.Drained = append(r.Drained, uint64(p))
	}
	return r, nil
}
