package power

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	rules "github.com/unum-os/unum/internal/sched/power"
	"github.com/unum-os/unum/internal/sys/wol"
)

const (
	// packetEvery is the pause between two magic packets. One may be lost, or arrive before the machine sleeps.
	packetEvery = time.Second
	// commandEvery is the pause between two runs of wake-command, and commandLimit bounds one.
	commandEvery = 30 * time.Second
	commandLimit = 30 * time.Second
)

type signalRequest struct {
	Node   ids.Node     `cbor:"1,keyasint"`
	Target rules.Target `cbor:"2,keyasint"`
	Check  bool         `cbor:"3,keyasint,omitempty"` // only say whether it could be done
}

// target returns how this node is woken, once a storage node has confirmed that it could do that.
func (s *Service) target(ctx context.Context) (t rules.Target, err error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	host, _, _ := net.SplitHostPort(s.cfg.Cluster.Known()[s.cfg.Self].Addr)
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return t, err
	}
	switch t.Addr = addrs[0].Unmap(); s.cfg.Wake {
	case "command":
	case "lan":
		ifi, err := wol.Interface(t.Addr)
		if err != nil {
			return t, err
		}
		if !wol.Enabled(ifi) {
			return t, errs.E(errs.NotSupported, "", "", "Wake-on-LAN is not enabled on %s", ifi.Name)
		}
		t.MAC = ifi.HardwareAddr.String()
	default:
		t.MAC = s.cfg.Wake
	}
	return t, s.signal(ctx, signalRequest{Node: s.cfg.Self, Target: t, Check: true}, 0)
}

// signal asks the live storage nodes, which never sleep, until one succeeds. Each turn begins with another.
func (s *Service) signal(ctx context.Context, req signalRequest, turn int) (err error) {
	members := s.cfg.Cluster.Members()
	err = errs.E(errs.Unavailable, "", "", "no storage node answers")
	for i := range members {
		m := &members[(turn+i)%len(members)]
		if !m.Keeps() || !s.cfg.Peers.Alive(m.ID) {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, commandLimit)
		_, failed := s.cfg.RPC.Call(ctx, m.ID, methodSignal, req, nil, nil)
		if cancel(); failed == nil {
			return nil
		} else if !errs.Has(err, errs.IO) { // a failed command says more than a missing one
			err = errs.Wrap(failed, "", "storage node "+m.ID.String())
		}
	}
	return err
}

func (s *Service) serveSignal(ctx context.Context, _ ids.Node, b, _ []byte) (any, []byte, error) {
	var req signalRequest
	if err := wire.Unmarshal(b, &req); err != nil {
		return nil, nil, err
	}
	switch t := req.Target; {
	case t.MAC != "":
		mac, err := wol.ParseMAC(t.MAC)
		if err != nil {
			return nil, nil, err
		}
		ifi, err := wol.Interface(t.Addr)
		if err != nil || req.Check {
			return nil, nil, err
		}
		return nil, nil, wol.Send(ifi, mac)
	case s.cfg.WakeCommand == "":
		return nil, nil, errs.E(errs.NotFound, "", "", "it has no setting wake-command")
	case req.Check:
		return nil, nil, nil
	}
	return nil, nil, runSetting(ctx, s.cfg.Log, "wake-command", s.cfg.WakeCommand, "UNUM_WAKE_NODE="+req.Node.String(),
		"UNUM_WAKE_HOST="+s.cfg.Cluster.Known()[req.Node].Hostname, "UNUM_WAKE_ADDR="+req.Target.Addr.String())
}

// signalUntilAwake repeats the packet or the command while a node is waking. A command waits until the node has fallen silent.
func (s *Service) signalUntilAwake(ctx context.Context, r record) {
	var next time.Time
	for turn := 0; clock.Sleep(ctx, pollEvery) && s.cfg.Cluster.Power(r.node).Phase == rules.Waking; {
		byCommand := r.Target.MAC == ""
		if time.Now().Before(next) || byCommand && s.cfg.Peers.Alive(r.node) {
			continue
		}
		if err := s.signal(ctx, signalRequest{Node: r.node, Target: r.Target}, turn); err != nil && turn == 0 {
			s.cfg.Log.Warn("cannot wake a node", "member", r.node.String(), "err", err)
		}
		turn++
		if next = time.Now().Add(packetEvery); byCommand {
			next = time.Now().Add(commandEvery)
		}
	}
}

// Resting reports whether a node is going to sleep, asleep or waking.
func (s *Service) Resting(n ids.Node) bool { return s.cfg.Cluster.Power(n).Phase != rules.Awake }

// wakeable returns the resting nodes that a job may wake.
func (s *Service) wakeable() []rules.Node {
	rs, err := read(s.cfg.State.View())
	if err != nil || !rs.settings.Auto {
		return nil
	}
	nodes, _ := s.nodes(rs) // without capacities, fewer nodes suit
	return slices.DeleteFunc(nodes, func(n rules.Node) bool { return !s.Resting(n.ID) || n.Withdrawn || n.Failure != "" })
}

// Wakeable lists the resting nodes that a job may wake.
func (s *Service) Wakeable() (nodes []ids.Node) {
	for _, n := range s.wakeable() {
		nodes = append(nodes, n.ID)
	}
	return nodes
}

// Rouse cancels a node's drain, or has the controller wake it.
func (s *Service) Rouse(ctx context.Context, n ids.Node, why string) error {
	return s.update(ctx, func(rs *records) error { return s.rouse(ctx, rs.of(n), why, "") })
}

func (s *Service) rouse(ctx context.Context, r record, why, act string) error {
	switch r.Phase {
	case rules.Draining:
		return s.enter(ctx, r, rules.Awake, why, act)
	case rules.Asleep:
		return s.enter(ctx, r, rules.Waking, why, act)
	}
	return nil
}

// WakeNode wakes a node that a command names, and waits for it.
func (s *Service) WakeNode(ctx context.Context, n ids.Node) error {
	if !s.Resting(n) {
		return nil
	}
	if !slices.Contains(s.Wakeable(), n) && s.Resting(n) {
		return errs.E(errs.Unavailable, "", "", "node %v is asleep", n).WithRemedy("sudo unum power wake %v", n)
	}
	if err := s.Rouse(ctx, n, "a command needs it"); err != nil {
		return err
	}
	return s.awaitAwake(ctx, n)
}

// WakeFor wakes a node that suits a command, and waits for it. If it does not wake, the next is tried.
func (s *Service) WakeFor(ctx context.Context, d jobstate.Demand) {
	for _, n := range s.wakeable() {
		if n.Suits(&d) && s.WakeNode(ctx, n.ID) == nil {
			return
		}
	}
}

// awaitAwake waits until a node that was roused takes jobs, or is given up.
func (s *Service) awaitAwake(ctx context.Context, n ids.Node) error {
	r, err := s.await(ctx, n, 0, func(r record) bool { return r.Phase != rules.Waking && (r.Phase != rules.Awake || s.sees(n)) })
	if err == nil && r.Phase != rules.Awake {
		err = errs.E(errs.Unavailable, "", "", "%s", r.Reason).WithRemedy("switch the machine on by hand")
	}
	if err == nil {
		s.cfg.Drainer.Propagate(ctx)
	}
	return errs.Wrap(err, "wake", n.String())
}

// await returns a node's record once it passes a test. It waits longer than the controller, and extra on top.
func (s *Service) await(ctx context.Context, n ids.Node, extra time.Duration, done func(record) bool) (record, error) {
	rs, err := s.readLatest(ctx)
	for began := time.Now(); err == nil; rs, err = read(s.cfg.State.View()) {
		switch r := rs.of(n); {
		case done(r):
			return r, nil
		case time.Since(began)-extra-settleLimit > rs.settings.Timeout:
			return r, errs.E(errs.Timeout, "", "", "timed out in the state %v", r.Phase).WithRemedy("sudo unum power status")
		case !clock.Sleep(ctx, pollEvery):
			return r, ctx.Err()
		}
	}
	return record{}, err
}
