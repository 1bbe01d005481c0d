package roll

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/upgrade"
)

const (
	// pollEvery is the pause between two looks at the cluster.
	pollEvery = 250 * time.Millisecond
	// tellEvery is how long a wait lasts before its reason is printed, and then the least time between two reasons.
	tellEvery = 5 * time.Second
	// passingLimit is how long a roll waits for a cluster to become fit before it refuses to restart a node.
	passingLimit = 15 * time.Second
)

// Options say what a roll does.
type Options struct {
	Nodes   []string      // IDs, host names or "."; empty: all server nodes and witnesses
	Force   bool          // also restart the daemons that run their installed program
	Wait    time.Duration // for a new daemon to answer
	Timeout time.Duration // for the cluster to recover from a restart
	Out     io.Writer     // progress
}

// roller is one roll.
type roller struct {
	Machine
	Options
	self   uint64
	lock   *clusterLock
	before []*api.Condition // of all nodes, before the first restart
}

// Roll restarts daemons one at a time, and stops at the first failure.
func (m Machine) Roll(ctx context.Context, o Options) error {
	if os.Geteuid() != 0 {
		return errs.E(errs.Permission, "", "", "only root can restart daemons").WithRemedy("sudo unum upgrade roll")
	}
	if os.Getenv("UNUM_JOB") != "" {
		return errs.E(errs.NotSupported, "", "", "a job cannot restart the daemons, on which it depends").WithRemedy("run the command in a login session")
	}
	if err := os.Chdir("/"); err != nil { // the mount may go away
		return err
	}
	r := &roller{Machine: m, Options: o}
	st, err := m.status(ctx)
	if err != nil {
		return err
	}
	held, err := m.lockMachine()
	if err != nil {
		return errs.Wrap(err, "no daemon was restarted", "")
	}
	defer held.Close()
	defer func() { r.lock.release(ctx) }()
	steps, err := r.prepare(ctx, st)
	if err != nil {
		return errs.Wrap(err, "no daemon was restarted", "")
	}
	for i, n := range steps {
		s := &step{roller: r, node: n, prefix: fmt.Sprintf("[%d/%d] %s: ", i+1, len(steps), name(n.Member))}
		if err := s.run(ctx); err != nil {
			if i+1 < len(steps) {
				r.say("left alone: %s", names(steps[i+1:]))
			}
			return errs.Wrap(err, "the roll stopped at", name(n.Member))
		}
	}
	return nil
}

func (r *roller) say(format string, args ...any) { fmt.Fprintf(r.Out, format+"\n", args...) }

func names(nodes []Node) string {
	var all []string
	for _, n := range nodes {
		all = append(all, name(n.Member))
	}
	return strings.Join(all, ", ")
}

// prepare checks the cluster and all chosen nodes, takes the cluster's lock, and returns the nodes to restart.
func (r *roller) prepare(ctx context.Context, st *api.StatusResponse) (steps []Node, err error) {
	r.self = st.Node
	if _, err := r.upgradeStatus(ctx); err != nil {
		return nil, err
	}
	switch member(st, r.self).GetRole() {
	case state.RoleStore.String():
		if r.lock, err = r.readClusterLock(ctx, ids.Node(r.self)); err != nil {
			return nil, err
		}
	case state.RoleClient.String():
		return nil, errs.E(errs.NotSupported, "", "", "this is a client node").WithRemedy("run the command on a server node; to restart this daemon, sudo systemctl restart unum")
	}
	chosen, err := r.choose(ctx, st)
	if err != nil {
		return nil, err
	}
	if st, err = r.awaitFit(ctx, passingLimit, "", chosen, func(st *api.StatusResponse) error { return checkConditions(st.Conditions) }); err != nil {
		return nil, err
	}
	nodes := r.inspectAll(ctx, st)
	r.before = st.Conditions
	for _, n := range nodes {
		if err := checkConditions(n.Info.GetConditions()); err != nil && (!n.Member.Guest || slices.Contains(chosen, n.Member.Id)) {
			return nil, err
		}
		r.before = append(r.before, n.Info.GetConditions()...)
	}
	if steps, err = plan(nodes, r.self, chosen, r.Options); err != nil {
		return nil, err
	}
	if r.lock != nil && r.lock.revision != 0 { // a killed roll has left its lease, which this one then releases
		if err := r.holdLock(ctx); err != nil {
			return nil, err
		}
	}
	if len(steps) == 0 {
		r.say("nothing to restart: the daemons run their installed programs")
		return nil, nil
	}
	for _, n := range nodes {
		if errors.Is(n.Unknown, errClientTooOld) {
			r.say("%s: %v", name(n.Member), n.Unknown)
		}
	}
	r.say("restarting %s", names(steps))
	if voters := len(furthestReplicas(st)[uint64(ids.RecordGroup)].GetVoters()); voters < 3 {
		r.say("with fewer than three voters, the whole cluster pauses while one of them restarts")
	}
	return steps, nil
}

// choose returns the IDs of the nodes that the options name.
func (r *roller) choose(ctx context.Context, st *api.StatusResponse) (chosen []uint64, err error) {
	if len(r.Nodes) == 0 {
		for _, m := range st.Members {
			if !isClient(m) {
				chosen = append(chosen, m.Id)
			}
		}
		return chosen, nil
	}
	err = r.ask(ctx, askLimit, func(ctx context.Context, c *api.Client) error {
		found, err := c.Node.Resolve(ctx, &api.ResolveRequest{Names: r.Nodes})
		chosen = found.GetNodes()
		return err
	})
	for _, id := range chosen {
		if m := member(st, id); m == nil || isClient(m) {
			return nil, errs.E(errs.Invalid, "", "", "%v is neither a server node nor a witness", ids.Node(id))
		}
	}
	return chosen, err
}

// holdLock takes the cluster's lock for the longest time that one node can take.
func (r *roller) holdLock(ctx context.Context) error {
	return r.lock.hold(ctx, 2*(r.Wait+r.Timeout)+3*upgrade.InspectLimit)
}

// hopelessError marks a reason for which further waiting is useless.
type hopelessError struct{ error }

// await repeats check until it returns nil, and prints now and then what it waits for. After the limit it returns the
// last reason.
func (r *roller) await(ctx context.Context, limit time.Duration, prefix string, check func() error) error {
	began := time.Now()
	for told, last := began, ""; ; clock.Sleep(ctx, pollEvery) {
		err := check()
		var hopeless hopelessError
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.As(err, &hopeless):
			return hopeless.error
		case time.Since(began) > limit:
			return err
		case time.Since(told) > tellEvery && errs.Line(err) != last:
			told, last = time.Now(), errs.Line(err)
			r.say("%swaiting: %s", prefix, last)
		}
	}
}

// awaitFit waits until the members are fit, their replicas have caught up, and check agrees. It returns the last status.
func (r *roller) awaitFit(ctx context.Context, limit time.Duration, prefix string, chosen []uint64, check func(*api.StatusResponse) error) (st *api.StatusResponse, err error) {
	var target map[uint64]*api.Group
	err = r.await(ctx, limit, prefix, func() error {
		if st, err = r.status(ctx); err != nil {
			return err
		}
		if err := checkMembers(st, chosen); err != nil {
			target = nil
			return err
		}
		if target == nil {
			target = furthestReplicas(st)
		}
		if err := checkReplicas(st, target); err != nil {
			return err
		}
		return check(st)
	})
	return st, err
}
