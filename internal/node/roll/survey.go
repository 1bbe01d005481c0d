package roll

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/upgrade"
)

// maxInspections is how many daemons are inspected at once.
const maxInspections = 8

// Node is a member and its daemon.
type Node struct {
	Member  *api.Member
	Info    *api.DaemonInfo // nil if the daemon could not be inspected, and on a client node
	Unknown error           // why it could not
}

// name returns what people call a member.
func name(m *api.Member) string {
	id := ids.Node(m.Id).String()
	if m.Hostname == "" || m.Hostname == id {
		return id
	}
	return id + " (" + m.Hostname + ")"
}

func isClient(m *api.Member) bool { return m.Role == state.RoleClient.String() }

// member returns nil if there is none of that ID.
func member(st *api.StatusResponse, id uint64) *api.Member {
	if i := slices.IndexFunc(st.Members, func(m *api.Member) bool { return m.Id == id }); i >= 0 {
		return st.Members[i]
	}
	return nil
}

var errClientTooOld = fmt.Errorf("release %v refuses this client until it runs %v or later", clusterversion.Newest, clusterversion.Oldest)

// inspectAll describes all members.
func (m Machine) inspectAll(ctx context.Context, st *api.StatusResponse) []Node {
	nodes := make([]Node, len(st.Members))
	slots := make(chan struct{}, maxInspections)
	var wg sync.WaitGroup
	for i, mb := range st.Members {
		n := &nodes[i]
		switch n.Member = mb; {
		case isClient(mb):
			if release := upgrade.ReleaseOf(mb.Version); release != 0 && release < clusterversion.Oldest {
				n.Unknown = errClientTooOld
			}
		case mb.Self == nil:
			n.Unknown = absence(mb)
		case mb.Id != st.Node && member(st, st.Node).GetRole() != state.RoleStore.String():
			n.Unknown = errs.E(errs.Permission, "", "", "only a server node can ask other nodes")
		default:
			slots <- struct{}{}
			wg.Go(func() {
				defer func() { <-slots }()
				n.Info, n.Unknown = m.inspect(ctx, mb.Id)
			})
		}
	}
	wg.Wait()
	return nodes
}

// Survey is the state of an upgrade.
type Survey struct {
	Version    clusterversion.Version // of the cluster; 0 if this node does not know it
	Finalizing bool
	Blockers   []string // what keeps finalize from succeeding
	Nodes      []Node
}

// Survey asks all nodes.
func (m Machine) Survey(ctx context.Context) (*Survey, error) {
	st, err := m.status(ctx)
	if err != nil {
		return nil, err
	}
	r, err := m.upgradeStatus(ctx)
	if err != nil {
		return nil, err
	}
	s := &Survey{Version: clusterversion.Version(r.ClusterVersion), Finalizing: r.Finalizing, Blockers: r.Blockers}
	s.Nodes = m.inspectAll(ctx, st)
	return s, context.Cause(ctx)
}

// upgradeStatus asks the local daemon for the cluster's version.
func (m Machine) upgradeStatus(ctx context.Context) (r *api.UpgradeStatusResponse, err error) {
	err = m.ask(ctx, askLimit, func(ctx context.Context, c *api.Client) error {
		r, err = c.Upgrades.Status(ctx, &api.UpgradeStatusRequest{})
		return err
	})
	if errs.Has(err, errs.NotSupported) {
		return nil, errs.E(errs.NotSupported, "", "", "this node's daemon runs a release before %v", clusterversion.Oldest).WithRemedy("%s", clusterversion.RemedyTooOld)
	}
	return r, err
}

// Waiting returns the features that the cluster version does not allow yet.
func (s *Survey) Waiting() []clusterversion.Feature {
	return slices.DeleteFunc(slices.Clone(clusterversion.Features), func(f clusterversion.Feature) bool { return s.Version == 0 || s.Version.Has(f) })
}

// CheckInstalled refuses to finalize while a node runs the new release but has an earlier one installed, as when an
// administrator has begun to go back. That node could not start again.
func (s *Survey) CheckInstalled() error {
	for _, n := range s.Nodes {
		installed := upgrade.ReleaseOf(n.Info.GetInstalled())
		if installed != 0 && installed < clusterversion.Newest && upgrade.ReleaseOf(n.Info.Running) >= clusterversion.Newest {
			return errs.E(errs.Unavailable, "finalize the upgrade", "", "%s has version %s installed, which could not start afterwards", name(n.Member), n.Info.Installed).
				WithRemedy("install version %s there again", n.Info.Running)
		}
	}
	return nil
}

// NextStep says what the administrator should do; "" if nothing.
func (s *Survey) NextStep() string {
	var absent, blocked, stale, old, unknown []string
	converted := false // this release runs in a cluster that is too old only on converted data
	for _, n := range s.Nodes {
		isOld := upgrade.ReleaseOf(n.Member.Version) < clusterversion.Newest
		converted = converted || !isOld && !isClient(n.Member) && n.Member.Self != nil
		switch name := name(n.Member); {
		case isClient(n.Member):
		case n.Member.Self == nil:
			absent = append(absent, name)
		case n.Info == nil && isOld:
			unknown = append(unknown, name)
		case n.Info == nil:
		case n.Info.Current && isOld:
			old = append(old, name)
		case n.Info.Current:
		case n.Info.Obstacle != "":
			blocked = append(blocked, name)
		default:
			stale = append(stale, name)
		}
	}
	list := func(names []string) string { return strings.Join(names, ", ") }
	switch {
	case s.Version != 0 && s.Version < clusterversion.Oldest && converted && len(absent) > 0:
		return "run sudo unum upgrade convert on " + list(absent) + ", and then sudo unum up -d"
	case s.Version != 0 && s.Version < clusterversion.Oldest:
		return clusterversion.RemedyTooOld
	case len(absent) > 0 && (s.Version < clusterversion.Newest || len(blocked)+len(stale) > 0):
		return "start or wake " + list(absent)
	case len(blocked) > 0:
		return "remove what keeps " + list(blocked) + " from restarting"
	case len(unknown) > 0:
		return "run sudo unum upgrade on a server node, to see what is installed on " + list(unknown)
	case len(old) > 0:
		return fmt.Sprintf("install release %v on %s, then run sudo unum upgrade roll", clusterversion.Newest, list(old))
	case len(stale) > 0:
		return "sudo unum upgrade roll"
	case s.Version == 0:
		return "run unum upgrade on a server node, to see the cluster version"
	case s.Version < clusterversion.Newest:
		return "sudo unum upgrade finalize, once you no longer need the way back to release " + s.Version.String()
	}
	return ""
}
