package roll

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/api"
)

// wantError checks that err is nil if want is empty, and otherwise contains it.
func wantError(t *testing.T, what string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%s: %v, want %q", what, err, want)
	}
}

// fitCluster has the storage nodes n1 and n2, the witness n3, the compute-only node n4, and the absent client n5.
func fitCluster() *api.StatusResponse {
	st := &api.StatusResponse{Node: 1}
	for i, role := range []string{"store", "store", "witness", "store"} {
		m := &api.Member{Id: uint64(i + 1), Role: role, State: "member", Alive: true, Guest: i == 3, Version: "0.5.0",
			Self: &api.Self{Mounted: role == "store", Session: role == "store", Uptime: durationpb.New(time.Hour)}}
		if i < 3 {
			m.Self.Groups = []*api.Group{{Id: 1, Applied: 100, Voters: []uint64{1, 2, 3}}}
		}
		st.Members = append(st.Members, m)
	}
	st.Members = append(st.Members, &api.Member{Id: 5, Role: "client", State: "member"})
	return st
}

func TestCheckInstalled(t *testing.T) {
	for installed, want := range map[string]string{"0.6.1": "", "": "", "0.5.0": "n2 has version 0.5.0 installed"} {
		s := Survey{Nodes: []Node{{Member: &api.Member{Id: 1}}, {Member: &api.Member{Id: 2}, Info: &api.DaemonInfo{Running: "0.6.0", Installed: installed}}}}
		wantError(t, installed, s.CheckInstalled(), want)
	}
}

func TestCheckMembers(t *testing.T) {
	down := func(m *api.Member) { m.Alive, m.Self = false, nil }
	asleep := func(m *api.Member) { down(m); m.Power = "asleep" }
	for what, c := range map[string]struct {
		node, chosen uint64
		change       func(*api.Member)
		want         string
	}{
		"fit":                 {1, 1, func(*api.Member) {}, ""},
		"witness down":        {3, 1, down, "n3 is down"},
		"silent":              {2, 1, func(m *api.Member) { m.Self = nil }, "n2 does not answer"},
		"too old":             {2, 1, func(m *api.Member) { down(m); m.Version = "older" }, "upgrade the older"},
		"asleep, not chosen":  {4, 1, asleep, ""},
		"asleep and chosen":   {4, 4, asleep, "sudo unum power wake n4"},
		"leaving":             {2, 1, func(m *api.Member) { m.State = "leaving" }, "n2 is leaving"},
		"without a session":   {2, 1, func(m *api.Member) { m.Self.Session = false }, "does not serve"},
		"lacking blocks":      {2, 1, func(m *api.Member) { m.Behind = true }, "lacks blocks"},
		"changing its voters": {2, 1, func(m *api.Member) { m.Self.Groups[0].Joint = true }, "change of voters"},
		"crashing":            {2, 1, func(m *api.Member) { m.Self.Uptime = durationpb.New(time.Second) }, "just started"},
	} {
		st := fitCluster()
		c.change(member(st, c.node))
		wantError(t, what, checkMembers(st, []uint64{c.chosen}), c.want)
	}
}

func TestCheckReplicas(t *testing.T) {
	st := fitCluster()
	applied := func(node uint64) *uint64 { return &member(st, node).Self.Groups[0].Applied }
	*applied(1), *applied(2) = 200, 200
	earlier := furthestReplicas(proto.CloneOf(st))
	wantError(t, "a lagging voter", checkReplicas(st, earlier), "n3")
	*applied(1), *applied(3) = 300, 200
	wantError(t, "a busy group", checkReplicas(st, earlier), "")
	member(st, 4).Self.Groups = []*api.Group{{Id: 1, Applied: 7, Voters: []uint64{1, 2, 4}}}
	wantError(t, "a former voter", checkReplicas(st, earlier), "")
	member(st, 2).Self.Groups = nil
	wantError(t, "a missing replica", checkReplicas(st, earlier), "n2")
}

func TestConditions(t *testing.T) {
	warn := func(code, subject string) *api.Condition {
		return &api.Condition{Code: code, Severity: "warning", Subject: subject}
	}
	before := []*api.Condition{warn("service-degraded", "web"), warn("backup-overdue", "nas"), warn("changes-lost", "n2")}
	wantError(t, "harmless warnings", checkConditions(before), "")
	for what, c := range map[string]struct {
		added *api.Condition
		want  string
	}{
		"an error":               {&api.Condition{Code: "of-a-later-release", Severity: "error"}, "of-a-later-release"},
		"a loading disk":         {warn("disk-loading", "n2"), "disk-loading"},
		"lost changes in memory": {warn("disk-low", "n2"), "changes-lost"},
		"another failed service": {warn("service-degraded", "db"), "service-degraded"},
		"an unrelated warning":   {warn("clock-differs", "n2"), ""},
	} {
		wantError(t, what, checkNewConditions(append(before[:3:3], c.added), before), c.want)
	}
}

// upgradable returns the nodes of fitCluster, each with a newer program installed.
func upgradable() (nodes []Node) {
	for _, m := range fitCluster().Members[:4] {
		nodes = append(nodes, Node{Member: m, Info: &api.DaemonInfo{Running: "0.5.0", Installed: "0.6.0"}})
	}
	return nodes
}

func TestPlan(t *testing.T) {
	silent := func(n []Node) { n[2].Info, n[2].Unknown = nil, errs.E(errs.Timeout, "", "", "cannot be asked") }
	for what, c := range map[string]struct {
		change        func([]Node)
		options       Options
		want, refusal string
	}{
		"the local node is last": {func([]Node) {}, Options{}, "n2, n3, n1", ""},
		"current":                {func(n []Node) { n[1].Info.Current = true }, Options{}, "n3, n1", ""},
		"current, with --force":  {func(n []Node) { n[1].Info.Current = true }, Options{Force: true}, "n2, n3, n1", ""},
		"an obstacle":            {func(n []Node) { n[0].Info.Obstacle = "broken" }, Options{}, "", "n1: broken"},
		"an obstacle elsewhere":  {func(n []Node) { n[3].Info.Obstacle = "broken" }, Options{}, "n2, n3, n1", ""},
		"not inspected":          {silent, Options{}, "", "n3: cannot be asked"},
	} {
		nodes := upgradable()
		c.change(nodes)
		steps, err := plan(nodes, 1, []uint64{1, 2, 3}, c.options)
		if wantError(t, what, err, c.refusal); names(steps) != c.want {
			t.Errorf("%s: %s, want %s", what, names(steps), c.want)
		}
	}
}

func TestNextStep(t *testing.T) {
	s := &Survey{Version: clusterversion.Oldest - 1, Nodes: upgradable()}
	want := func(step string) {
		t.Helper()
		if got := s.NextStep(); !strings.HasPrefix(got, step) || step == "" && got != "" {
			t.Errorf("%q, want %q", got, step)
		}
	}
	want(clusterversion.RemedyTooOld)
	s.Version = clusterversion.Oldest
	want("sudo unum upgrade roll")
	s.Nodes[0].Info.Current = true
	want("install release 0.6 on n1,")
	for _, n := range s.Nodes {
		n.Member.Version, n.Info.Current = "0.6.0", true
	}
	want("sudo unum upgrade finalize")
	s.Nodes[3].Member.Self = nil
	want("start or wake n4")
	s.Version = clusterversion.Oldest - 1
	want("run sudo unum upgrade convert on n4,")
	s.Version = clusterversion.Newest
	want("")
}

func TestIsRestarted(t *testing.T) {
	up := func(d time.Duration) *api.Member { return &api.Member{Self: &api.Self{Uptime: durationpb.New(d)}} }
	if isRestarted(up(minUptime), up(minUptime+time.Minute-time.Second), time.Minute) {
		t.Error("a slow clock counts as a restart")
	}
	if !isRestarted(up(minUptime), up(time.Minute), time.Minute) {
		t.Error("a daemon that has already run longer than its predecessor counts as the predecessor")
	}
}

func TestCheckLease(t *testing.T) {
	now := time.Now()
	wantError(t, "another node's", checkLease(lease{Node: 2, Until: now.Add(time.Second)}, 1, now), "running on n2")
	wantError(t, "expired", checkLease(lease{Node: 2, Until: now.Add(-time.Second)}, 1, now), "")
	wantError(t, "a leftover", checkLease(lease{Node: 1, Until: now.Add(time.Hour)}, 1, now), "")
}
