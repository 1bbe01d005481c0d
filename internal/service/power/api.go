package power

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/control/api"
	rules "github.com/unum-os/unum/internal/sched/power"
)

const byHand = "an administrator asked for it"

// Status returns each node's state, and what automatic mode would do at the present load.
func (s *Service) Status(ctx context.Context, _ *api.PowerStatusRequest) (*api.PowerStatusResponse, error) {
	if err := s.cfg.Callers.RequireAdmin(ctx, "show power management"); err != nil { // the reasons describe users' jobs
		return nil, err
	}
	rs, err := s.readLatest(ctx)
	if err != nil {
		return nil, err
	}
	in, err := s.inputs(ctx, rs, true)
	if err != nil {
		return nil, err
	}
	text := func(s string) string { return api.Text(printable.String(s)) }
	out := &api.PowerStatusResponse{Auto: in.Auto, Idle: durationpb.New(in.Idle), Timeout: durationpb.New(in.Timeout)}
	for _, d := range rules.Advise(*in) {
		r := rs.of(d.Node)
		n := &api.PowerNode{Id: uint64(d.Node), Hostname: text(s.cfg.Cluster.Known()[d.Node].Hostname), State: text(r.Phase.String()),
			Reason: text(d.Reason), Failure: text(r.Failure)}
		if r.Since != 0 {
			n.Since = timestamppb.New(time.Unix(0, r.Since))
		}
		switch d.Phase {
		case r.Phase:
		case rules.Draining:
			n.Advice = "sleep"
		default:
			n.Advice = "wake"
		}
		out.Nodes = append(out.Nodes, n)
	}
	return out, nil
}

// Set changes the settings and clears all failures.
func (s *Service) Set(ctx context.Context, req *api.SetPowerRequest) (*api.PowerResponse, error) {
	act := map[bool]string{true: "power auto", false: "power off"}[req.Auto]
	if err := s.cfg.Callers.RequireAdmin(ctx, act); err != nil {
		return nil, err
	}
	return &api.PowerResponse{}, s.update(ctx, func(rs *records) error {
		set := rs.settings
		if set.Auto = req.Auto; req.Idle != nil {
			set.Idle = req.Idle.AsDuration()
		}
		if req.Timeout != nil {
			set.Timeout = req.Timeout.AsDuration()
		}
		err := checkSettings(set)
		if err == nil {
			err = settingsStore.Put(ctx, s.propose, act, &objects.Record[rules.Settings]{Name: settingsName, Mod: rs.settingsMod, Value: set})
		}
		for _, r := range rs.nodes {
			if r.Failure != "" && err == nil {
				r.Failure = ""
				err = nodeStore.Put(ctx, s.propose, "", r.stored())
			}
		}
		return err
	})
}

// changeNode calls change for the node that an administrator names, and returns that node.
func (s *Service) changeNode(ctx context.Context, act, name string, change func(*rules.Node, record) error) (n rules.Node, err error) {
	if err := s.cfg.Callers.RequireAdmin(ctx, act); err != nil {
		return n, err
	}
	id, err := s.cfg.Cluster.ByName(name)
	if err != nil {
		return n, err
	}
	err = s.update(ctx, func(rs *records) error {
		nodes, err := s.nodes(rs)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(nodes, func(n rules.Node) bool { return n.ID == id })
		if i < 0 {
			return errs.E(errs.Invalid, "", "", "it is a client or a witness")
		}
		n = nodes[i]
		return change(&n, rs.of(id))
	})
	return n, errs.Wrap(err, act, id.String())
}

// Sleep empties and suspends a node, and waits until it is silent.
func (s *Service) Sleep(ctx context.Context, req *api.PowerNodeRequest) (*api.PowerResponse, error) {
	const act = "suspend"
	n, err := s.changeNode(ctx, act, req.Node, func(n *rules.Node, r record) error {
		switch {
		case r.Phase == rules.Waking:
			return errs.E(errs.Busy, "", "", "it is waking")
		case r.Phase != rules.Awake:
			r.Manual = true
			return nodeStore.Put(ctx, s.propose, act, r.stored())
		case n.Exempt() != "":
			return errs.E(errs.Invalid, "", "", "%s", n.Exempt())
		case n.ID == s.cfg.Self:
			return errs.E(errs.Invalid, "", "", "a node cannot confirm its own sleep").WithRemedy("run the command on another node")
		}
		if why := s.askObstacle(ctx, n.ID); why != "" { // before the drain, which would replace its replicas
			return errs.E(errs.Busy, "", "", "%s", printable.String(why))
		}
		r.Manual, r.Failure = true, ""
		return s.enter(ctx, r, rules.Draining, byHand, act)
	})
	if err != nil {
		return nil, err
	}
	r, err := s.await(ctx, n.ID, drainLimit, func(r record) bool {
		return r.Phase != rules.Draining && (r.Phase != rules.Asleep || !s.cfg.Peers.Alive(n.ID))
	})
	if err == nil && r.Phase != rules.Asleep {
		err = errs.E(errs.Busy, "", "", "%s", printable.String(r.Reason))
	}
	return &api.PowerResponse{}, errs.Wrap(err, act, n.ID.String())
}

// Wake wakes a node and waits for it.
func (s *Service) Wake(ctx context.Context, req *api.PowerNodeRequest) (*api.PowerResponse, error) {
	const act = "wake"
	n, err := s.changeNode(ctx, act, req.Node, func(n *rules.Node, r record) error {
		switch {
		case r.Phase != rules.Awake || s.answers(ctx, n.ID):
			return s.rouse(ctx, r, byHand, act)
		case !r.Target.Addr.IsValid():
			return errs.E(errs.NotFound, "", "", "it does not answer, and Unum has never suspended it, so it does not know how to wake it")
		}
		return s.enter(ctx, r, rules.Waking, byHand, act) // somebody else has suspended it
	})
	if err != nil {
		return nil, err
	}
	return &api.PowerResponse{}, s.awaitAwake(ctx, n.ID)
}

// answers asks the node itself, because gossip takes seconds to notice that it sleeps.
func (s *Service) answers(ctx context.Context, n ids.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	_, err := s.cfg.RPC.Call(ctx, n, methodSees, nil, nil, new(bool))
	return err == nil
}
