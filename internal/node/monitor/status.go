package monitor

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sched/power"
	"github.com/unum-os/unum/internal/store/block"
)

// Member describes one member, which it asks for a report.
func (mo *Monitor) Member(ctx context.Context, m state.Member) *api.Member {
	p := mo.member(m)
	mo.addReport(ctx, p)
	mo.addSilence(p)
	return p
}

// Report returns this node's status.
func (mo *Monitor) Report() members.Report {
	s := members.Report{Node: mo.cfg.Self, Build: mo.cfg.Build, Mounted: mo.cfg.Mounted(), UptimeNs: int64(mo.cfg.Tracker.Uptime()), WallNs: mo.cfg.Clock.Wall().UnixNano()}
	s.Newest, s.Oldest = clusterversion.Newest, mo.cfg.File.Info().ClusterVersion()
	for _, g := range mo.cfg.Replicas.All() { // before Whole, which is then true of what is applied
		st := g.Status()
		s.Groups = append(s.Groups, members.GroupStatus{Group: g.ID(), Role: st.Role.String(), Leader: st.Leader, Term: st.Term, Applied: st.Applied,
			Voters: st.Voters, Learners: st.Learners, Joint: st.Joint})
	}
	if mo.cfg.Role == state.RoleStore {
		s.Placement, s.Behind = mo.cfg.Layout.Current().Sum, mo.cfg.Repair.Behind()
		s.Session, s.Missing, s.Whole, s.Jobs = mo.cfg.Files.Ready(), mo.cfg.Repair.Missing(), mo.cfg.Repair.Whole(), len(mo.cfg.Manager.Jobs())
		if r := mo.cfg.Repair.Restoring(); r != (block.Restore{}) {
			s.Restore, s.Missing = &r, max(s.Missing, int(r.Blocks))
		}
		s.Free, _ = mo.cfg.Segments.Free()
		s.Requests, s.Read, s.Written = mo.cfg.FUSE.Traffic()
		s.Signs = mo.cfg.Authority.Signs()
	}
	if mo.cfg.UserMount != nil {
		if stack := mo.cfg.UserMount.Stack(); stack != nil {
			s.Mounted, s.Session = true, stack.Files.Ready()
			s.Requests, s.Read, s.Written = stack.Mount.Traffic()
		}
	}
	return s
}

// ToAPI converts conditions for the control API.
func ToAPI(cs []health.Condition) (out []*api.Condition) {
	for _, c := range cs {
		out = append(out, &api.Condition{Code: string(c.Code), Severity: string(c.Severity), Subject: api.Text(c.Subject), Text: api.Text(c.Text), Remedy: api.Text(c.Remedy)})
	}
	return out
}

// statusLimit bounds the asking of all members for one status, which a person
// waits for; of those that have not answered less is shown.
const statusLimit = time.Second

// clientStatusLimit replaces statusLimit for another node that is a client, which may just have left the network.
const clientStatusLimit = 250 * time.Millisecond

// Status describes the cluster, asking all live members for their reports.
func (mo *Monitor) Status(ctx context.Context) *api.StatusResponse {
	st := &api.StatusResponse{Node: uint64(mo.cfg.Self), Cluster: api.Text(mo.cfg.File.Cluster), Mount: api.Text(mo.cfg.Mount), Addr: api.Text(mo.cfg.File.Addr()),
		Departing: mo.cfg.Leaver.Underway()}
	if um := mo.cfg.UserMount; um != nil {
		if u := um.Owner(); u != nil && um.Stack() != nil {
			st.User = api.Text(u.Name)
		}
	}
	var wg sync.WaitGroup
	for _, m := range mo.cfg.Catalog.Members() {
		p := mo.member(m)
		st.Members = append(st.Members, p)
		wg.Go(func() { mo.addReport(ctx, p) })
	}
	wg.Wait()
	for _, p := range st.Members { // asking may have shown that another answers in its place
		mo.addSilence(p)
	}
	conditions := mo.Conditions()
	st.Conditions = ToAPI(conditions)
	if err := problem(mo.cfg.Self, conditions); err != nil {
		st.Problem = api.Text(err.Error())
	}
	return st
}

// member is a member as the control API shows it, but for what addReport and judge add.
func (mo *Monitor) member(m state.Member) *api.Member {
	p := &api.Member{Id: uint64(m.ID), Hostname: api.Text(m.Hostname), Addr: api.Text(m.Addr), State: m.State.String(), Role: m.Role.String(), Guest: m.ComputeOnly(),
		Alive: mo.cfg.Tracker.Alive(m.ID), Drained: slices.Contains(mo.cfg.Catalog.DrainedNodes(), m.ID),
		Power: api.Text(string(mo.cfg.Catalog.Power(m.ID).Phase)), Labels: map[string]string{}}
	for k, v := range m.Labels {
		p.Labels[api.Text(k)] = api.Text(v)
	}
	if end := mo.cfg.Tracker.Maintenance(m.ID); !end.IsZero() {
		p.MaintenanceUntil = timestamppb.New(end)
	}
	if l, ok := mo.cfg.Tracker.Load(m.ID); ok {
		p.LoadPerCpu, p.Cpus, p.Reserved = l.PerCPU(), l.CPUs, p.Alive && l.Reclaimed
		p.Labels[jobapi.LabelProcessor] = cmp.Or(p.Labels[jobapi.LabelProcessor], api.Text(l.Runs()))
	}
	return p
}

// addReport has a member that is alive say how it is, for a moment.
func (mo *Monitor) addReport(ctx context.Context, p *api.Member) {
	var answer *members.Report
	defer func() { mo.cfg.Finalizer.RecordReport(ids.Node(p.Id), answer) }()
	if !p.Alive || p.Power == string(power.Asleep) {
		return // judge says for how long
	}
	limit := statusLimit
	if p.Role == state.RoleClient.String() && ids.Node(p.Id) != mo.cfg.Self {
		limit = clientStatusLimit
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var s members.Report
	if _, err := mo.cfg.RPC.Call(ctx, ids.Node(p.Id), members.MethodReport, struct{}{}, nil, &s); err == nil {
		answer, p.Self, p.Version = &s, reportToAPI(&s), api.Text(s.Build)
	}
	if p.Role == state.RoleStore.String() && !p.Guest {
		p.Behind = p.Self == nil || s.Behind ||
			mo.cfg.Role == state.RoleStore && (mo.cfg.Layout.Outdated() || s.Placement != mo.cfg.Layout.Current().Sum)
	}
}

// addSilence says for how long a member is silent that is not alive.
func (mo *Monitor) addSilence(p *api.Member) {
	if p.Alive = p.Alive && mo.cfg.Tracker.Alive(ids.Node(p.Id)); !p.Alive {
		ago, never := mo.cfg.Tracker.Silence(ids.Node(p.Id))
		p.Silent, p.Unheard = durationpb.New(ago), never
		var other *rpc.OtherVersion
		if f, failing := mo.cfg.RPC.Failing(ids.Node(p.Id)); failing && errors.As(f.Err, &other) {
			p.Version = map[bool]string{true: "older", false: "newer"}[other.Older()]
		}
	}
}

// reportToAPI is what a node says of itself as the control API shows it.
func reportToAPI(s *members.Report) *api.Self {
	p := &api.Self{Mounted: s.Mounted, Session: s.Session, MissingBlocks: int64(s.Missing), FreeBytes: s.Free, Jobs: int64(s.Jobs),
		Whole: s.Whole, Uptime: durationpb.New(time.Duration(s.UptimeNs)), Clock: timestamppb.New(time.Unix(0, s.WallNs)),
		TreeRequests: s.Requests, TreeReadBytes: s.Read, TreeWrittenBytes: s.Written}
	if r := s.Restore; r != nil {
		p.Restore = &api.Restore{Blocks: r.Blocks, Bytes: r.Bytes, CameBytes: r.Got, Rate: r.Rate, RestoredBytes: r.Restored}
		if r.For > 0 {
			p.Restore.Since = durationpb.New(r.For)
		}
		if r.Ago > 0 {
			p.Restore.Over, p.Restore.Took = durationpb.New(r.Ago), durationpb.New(r.Took)
		}
	}
	for _, g := range s.Groups {
		q := &api.Group{Id: uint64(g.Group), Role: api.Text(g.Role), Leader: uint64(g.Leader), Term: g.Term, Applied: g.Applied, Joint: g.Joint}
		for _, v := range g.Voters {
			q.Voters = append(q.Voters, uint64(v))
		}
		for _, l := range g.Learners {
			q.Learners = append(q.Learners, uint64(l))
		}
		p.Groups = append(p.Groups, q)
	}
	return p
}
