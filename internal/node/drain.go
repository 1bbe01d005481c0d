package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/sched/policy"
)

// A node is drained while the record has the key drainedSetting with its name behind it. With the
// value forShutdown the node has written that itself, and takes it back when it runs again; any
// other value stays until somebody removes the key.
const (
	drainedSetting = "settings/drained/"
	forShutdown    = "until it is back"
	byHand         = "until unum undrain"
)

// Methods of the endpoint, both nothing -> nothing.
const (
	methodHeed  = "node.heed"  // the answer comes when the node goes by all settings made before
	methodYield = "node.yield" // it kills the jobs that then run again elsewhere
)

const (
	// markLimit bounds the telling of the record that a node is drained, or is so no more: longer
	// than an election, and not long for a machine that shuts down after all others.
	markLimit = 10 * time.Second
	// shutdownLimit bounds the moves of a machine that shuts down. With markLimit it leaves the
	// node half a minute to stop in, of TimeoutStopSec in packaging/unum.service.
	shutdownLimit = 50 * time.Second
	// backEvery is how often a node looks whether it is still drained for a shutdown that is over.
	backEvery = time.Second
	// drainedPage is how many marks of drained nodes are read at a time.
	drainedPage = 1000
)

// drainedNodes reads which nodes are drained.
func drainedNodes(v state.View) (nodes []ids.Node, err error) {
	for from, more := "", true; more; {
		var keys []state.Key
		if keys, more, err = v.List(drainedSetting, from, drainedPage); err != nil {
			return nil, err
		}
		for _, k := range keys {
			if p, err := ids.ParseNode(strings.TrimPrefix(k.Key, drainedSetting)); err == nil && k.Key == drainedKey(p) {
				nodes = append(nodes, p)
			}
			from = k.Key
		}
	}
	return nodes, nil
}

func drainedKey(p ids.Node) string { return drainedSetting + p.String() }

// drained reports whether a node is, as far as this one knows.
func (n *Node) drained(p ids.Node) bool {
	nodes := n.drains.Load()
	return nodes != nil && slices.Contains(*nodes, p)
}

func (n *Node) serveHeed(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
	if _, err := n.rec.ReadIndex(ctx); err != nil {
		return nil, nil, err
	}
	return nil, nil, n.refreshMembers()
}

func (n *Node) serveYield(context.Context, ids.Node, []byte, []byte) (any, []byte, error) {
	n.manager.Yield("it is drained")
	return nil, nil, nil
}

// spread waits for a moment until the nodes that run commands go by a setting that was just made.
// Who does not answer has it from the record a little later.
func (n *Node) spread(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, selfLimit)
	defer cancel()
	var wg sync.WaitGroup
	for _, p := range n.running() {
		wg.Go(func() {
			if _, err := n.ep.Call(ctx, p, methodHeed, nil, nil, nil); err != nil {
				n.cfg.Log.Debug("cannot notify a member of a changed setting", "member", p.String(), "err", err)
			}
		})
	}
	wg.Wait()
}

// runsJobs refuses what takes a node that stores.
func (n *Node) runsJobs() error {
	if n.disk.Role != state.RoleStore {
		return errs.E(errs.NotSupported, "", "", "this node does not run or move jobs").WithRemedy("run the command on a storage node (unum nodes lists them)")
	}
	return nil
}

// drainable finds a node that runs commands by its name.
func (n *Node) drainable(name string) (ids.Node, error) {
	if err := n.runsJobs(); err != nil {
		return 0, err
	}
	p, err := n.byName(name)
	if m := (*n.known.Load())[p]; err == nil && m.Role != state.RoleStore {
		return 0, errs.E(errs.Invalid, "", "", "%v is a %s node: it runs no jobs", p, m.Role)
	}
	return p, err
}

// mark has the caller write or remove the mark of a node.
func (n *Node) mark(ctx context.Context, c state.Command) error {
	mctx, cancel := context.WithTimeout(ctx, markLimit)
	defer cancel()
	_, err := n.tell(mctx, c)
	if err == nil {
		n.spread(ctx)
	}
	return err
}

func (a *nodeAPI) Drain(req *api.DrainRequest, out grpc.ServerStreamingServer[api.DrainResponse]) error {
	n, ctx := a.n, out.Context()
	p, err := n.drainable(req.Node)
	if err != nil {
		return err
	}
	if req.Timeout.AsDuration() < 0 {
		return errs.E(errs.Invalid, "", "", "the timeout is negative")
	}
	if err := n.mark(ctx, state.Command{Put: &state.Put{Key: drainedKey(p), Value: []byte(byHand)}}); err != nil {
		return errs.Wrap(err, "drain", p.String())
	}
	say := func(line string) { out.Send(&api.DrainResponse{Text: api.Text(plainText(line))}) } // a caller that went away ends ctx
	say(fmt.Sprintf("%v accepts no new jobs until unum undrain %[1]v", p))
	if !n.alive(p) {
		return errs.E(errs.Unavailable, "move the jobs of", p.String(), "it does not answer").WithRemedy("repeat this command when the node is back, if it still has jobs")
	}
	ctx, end := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer end(nil)
	undone := errs.E(errs.Busy, "drain", p.String(), "the node was undrained in the meantime")
	wg.Go(func() {
		for was := false; ctx.Err() == nil; pause(ctx, againPause) {
			is := n.drained(p)
			if was && !is {
				end(undone)
			}
			was = is
		}
	})
	left, err := n.home.Drain(ctx, agent.Drain{Node: p, Reason: "that node was drained", Spare: ids.Job(req.Spare),
		Timeout: req.Timeout.AsDuration(), Kill: req.Kill, Tied: req.Kill, Say: say,
		Yield: func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, selfLimit)
			defer cancel()
			_, err := n.ep.Call(ctx, p, methodYield, nil, nil, nil)
			return err
		}})
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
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
	last.Text = fmt.Sprintf("timed out; still on %v: %s", p, strings.Trim(fmt.Sprint(last.Left), "[]"))
	return out.Send(last)
}

func (a *nodeAPI) Undrain(ctx context.Context, req *api.UndrainRequest) (*api.UndrainResponse, error) {
	p, err := a.n.drainable(req.Node)
	if err != nil {
		return nil, err
	}
	err = a.n.mark(ctx, state.Command{Delete: &state.Delete{Key: drainedKey(p)}})
	if errs.Has(err, errs.NotFound) {
		return &api.UndrainResponse{Node: uint64(p)}, nil
	}
	return &api.UndrainResponse{Node: uint64(p), WasDrained: true}, errs.Wrap(err, "undrain", p.String())
}

// canShed reports whether this node has jobs, and another one could take them.
func (n *Node) canShed() bool {
	return n.disk.Role == state.RoleStore && len(n.manager.Jobs()) > 0 &&
		slices.ContainsFunc(n.takers(clock.Now()), func(l policy.Load) bool { return l.Node != n.id && l.Runs() == n.processor })
}

// ShutDown drains this node, whose daemon is about to end, until it runs again; one that somebody has
// drained stays so. It returns when what can move has, after a minute at most. The caller then ends Run.
func (n *Node) ShutDown(ctx context.Context, reason string) error {
	if !n.canShed() {
		return nil
	}
	n.shutsDown.Store(true)
	mctx, cancel := context.WithTimeout(ctx, markLimit)
	defer cancel()
	if !n.drained(n.id) {
		_, err := n.record.do(mctx, state.Command{Who: principal.Principal{Node: n.id}, Put: &state.Put{Key: drainedKey(n.id), Value: []byte(forShutdown), Expect: new(uint64)}})
		if err != nil && !n.drained(n.id) { // without the record nothing moves
			return errs.Wrap(err, "drain", n.id.String())
		}
	}
	n.spread(mctx)
	ctx, cancel = context.WithTimeout(ctx, shutdownLimit)
	defer cancel()
	_, err := n.home.Drain(ctx, agent.Drain{Node: n.id, Reason: reason, Going: true, Tied: true,
		Say: func(line string) { n.cfg.Log.Info("moving jobs before the daemon stops", "drain", line) }})
	return err
}

// comeBack ends the drain of a shutdown that is over. It goes on looking: this node's replica may
// hear of the mark only after its start.
func (n *Node) comeBack(ctx context.Context) error {
	for ; ctx.Err() == nil; pause(ctx, backEvery) {
		if !n.drained(n.id) {
			continue
		}
		k, err := n.record.view().Get(drainedKey(n.id))
		if err != nil || string(k.Value) != forShutdown || n.shutsDown.Load() {
			continue
		}
		c, cancel := context.WithTimeout(ctx, markLimit)
		_, err = n.record.do(c, state.Command{Who: principal.Principal{Node: n.id}, Delete: &state.Delete{Key: k.Key, Expect: &k.Mod}})
		cancel()
		n.cfg.Log.Info("ending the drain from the last shutdown", "err", err)
	}
	return nil
}

// shed moves the jobs that can move off this node, which is about to leave. That is done before
// it says so: from then on its replica of the record may hear nothing more.
func (n *Node) shed(ctx context.Context, say func(string)) {
	if !n.canShed() || (*n.known.Load())[n.id].State != state.Active {
		return
	}
	d := agent.Drain{Node: n.id, Reason: "that node has left the cluster", Going: true, Say: func(line string) { say(plainText(line)) }}
	if _, err := n.home.Drain(ctx, d); err != nil && ctx.Err() == nil {
		say("not all jobs have moved: " + errs.Line(err))
	}
}
