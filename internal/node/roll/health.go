package roll

import (
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/health"
)

// minUptime is how long every daemon must have run. It exposes a daemon that keeps crashing, and gives the conditions
// of a new one time to appear.
const minUptime = 3 * time.Second

// worsened are the warnings that a restart would make worse: the cluster has less redundancy than it seems, or a daemon
// might not come back. Errors always count.
var worsened = []health.Code{
	health.Leaving, health.MemberDead, health.OtherVersion, health.Unreachable, health.FewVoters, health.NoReplacement, health.BlocksMissing,
	health.DiskLoading, health.ReplicaBehind, health.ReserveUsed, health.CertificateEnds,
}

// causedByRestart are the warnings that do not keep a roll from starting, but that no restart may leave behind.
var causedByRestart = []health.Code{
	health.BlocksLost, health.ChangesLost, health.Unpublished, health.DiskFailed, health.NoAuthority, health.MetricsOff, health.LeaderFailing,
	health.ShareDown, health.ServiceDegraded, health.ServicePort, health.NamesDown,
}

func conditionError(c *api.Condition) error {
	return errs.E(errs.Unavailable, "", "", "%s (%s)", c.Text, c.Code).WithRemedy("%s", c.Remedy)
}

// checkConditions returns the first condition that forbids a restart.
func checkConditions(conditions []*api.Condition) error {
	for _, c := range conditions {
		if health.Severity(c.Severity) == health.Error || slices.Contains(worsened, health.Code(c.Code)) {
			return conditionError(c)
		}
		// A node with a full disk keeps lost changes in memory only.
		if health.Code(c.Code) == health.ChangesLost && slices.ContainsFunc(conditions, func(d *api.Condition) bool {
			return health.Code(d.Code) == health.DiskLow && d.Subject == c.Subject
		}) {
			return conditionError(c)
		}
	}
	return nil
}

// checkNewConditions is checkConditions, and also refuses what a restart has added to the conditions from before.
func checkNewConditions(conditions, before []*api.Condition) error {
	for _, c := range conditions {
		known := slices.ContainsFunc(before, func(b *api.Condition) bool { return b.Code == c.Code && b.Subject == c.Subject })
		if !known && slices.Contains(causedByRestart, health.Code(c.Code)) {
			return conditionError(c)
		}
	}
	return checkConditions(conditions)
}

// absence says why a member has not reported.
func absence(m *api.Member) error {
	switch {
	case m.Power != "":
		return errs.E(errs.Unavailable, "", "", "%s is %s", name(m), m.Power).WithRemedy("sudo unum power wake %v; or name the nodes to restart", ids.Node(m.Id))
	case m.Version == "older" || m.Version == "newer":
		return errs.E(errs.Unavailable, "", "", "%s runs a release that cannot communicate with this node's", name(m)).
			WithRemedy("upgrade the older of the two; sudo unum upgrade convert --help says how, if its data is too old")
	case !m.Alive:
		return errs.E(errs.Unavailable, "", "", "%s is down", name(m)).WithRemedy("start it, or remove it with sudo unum remove if it will not return")
	}
	return errs.E(errs.Unavailable, "", "", "%s does not answer", name(m))
}

// checkMembers returns an error unless every member that matters is fit. A compute-only node has neither votes nor
// blocks, so it matters only if it is among the chosen.
func checkMembers(st *api.StatusResponse, chosen []uint64) error {
	matter := slices.DeleteFunc(slices.Clone(st.Members), func(m *api.Member) bool {
		return isClient(m) || m.Guest && !slices.Contains(chosen, m.Id)
	})
	for _, m := range matter { // first, because an absent node makes others look unfit
		if m.Self == nil || m.Power != "" {
			return absence(m)
		}
	}
	for _, m := range matter {
		why := ""
		switch {
		case m.State != state.Active.String():
			why = "is " + m.State
		case m.Role == state.RoleStore.String() && !(m.Self.Mounted && m.Self.Session):
			why = "does not serve the shared file system"
		case m.Behind:
			why = "lacks blocks that it should store"
		case slices.ContainsFunc(m.Self.Groups, func(g *api.Group) bool { return g.Joint }):
			why = "takes part in a change of voters"
		case m.Self.Uptime.AsDuration() < minUptime:
			why = "has only just started"
		default:
			continue
		}
		return errs.E(errs.Unavailable, "", "", "%s %s", name(m), why).WithRemedy("unum status")
	}
	return nil
}

// furthestReplicas returns, for each group, the replica that has applied the most.
func furthestReplicas(st *api.StatusResponse) map[uint64]*api.Group {
	furthest := map[uint64]*api.Group{}
	for _, m := range st.Members {
		for _, g := range m.GetSelf().GetGroups() {
			if f := furthest[g.Id]; f == nil || g.Applied > f.Applied {
				furthest[g.Id] = g
			}
		}
	}
	return furthest
}

// checkReplicas returns an error unless every voter has applied what the furthest replica of its group had applied at
// an earlier moment. The replicas of a busy group are never level at the same moment.
func checkReplicas(st *api.StatusResponse, earlier map[uint64]*api.Group) error {
	now := furthestReplicas(st)
	for _, m := range st.Members {
		applied := map[uint64]uint64{}
		for _, g := range m.GetSelf().GetGroups() {
			applied[g.Id] = g.Applied
		}
		for id, g := range now {
			if slices.Contains(g.Voters, m.Id) && applied[id] < earlier[id].GetApplied() {
				return errs.E(errs.Unavailable, "", "", "the replicas of %s have not caught up", name(m)).WithRemedy("unum status")
			}
		}
	}
	return nil
}
