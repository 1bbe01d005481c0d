package queueserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/queue"
)

// maxParties bounds the users or groups of a partition or a reservation, each of which may cost a directory lookup.
const maxParties = 500

// Site implements api.QueueServer.
func (s *Server) Site(ctx context.Context, _ *api.SiteRequest) (*api.SiteResponse, error) {
	s.sync(ctx)
	resp := &api.SiteResponse{}
	return resp, s.cfg.State.Snapshot(func(v state.View) error {
		settings, _, err := v.QueueSettings()
		if err != nil {
			return err
		}
		q, err := s.queue.Read(v)
		resp.Mail = slices.ContainsFunc(q.Capacities, func(c queuestate.Capacity) bool { return c.Mail })
		hosts := func(has func(ids.Node) bool) (names []string) {
			for _, c := range q.Capacities {
				if has(c.Node) {
					names = append(names, api.Text(s.host(c.Node)))
				}
			}
			return names
		}
		for _, p := range settings.Partitions {
			resp.Partitions = append(resp.Partitions, &api.Partition{Name: p.Name, Nodes: hosts(p.Has), AllNodes: p.AllNodes, Default: p.Default,
				Down: p.Down, Closed: p.Closed, MaxTime: durationToAPI(p.MaxTime), DefaultTime: durationToAPI(p.DefaultTime), MaxNodes: p.MaxNodes, Groups: namesOf(p.Groups),
				Movable: p.Movable})
		}
		used := countsToAPI(queue.Licensed(&q))
		for _, l := range settings.Licenses {
			resp.Licenses = append(resp.Licenses, &api.License{Name: l.Name, Total: l.Count, Used: used[l.Name]})
		}
		for _, w := range settings.Reservations {
			r := &api.Reservation{Name: w.Name, Nodes: hosts(func(n ids.Node) bool { return slices.Contains(w.Nodes, n) }),
				Start: timeToAPI(w.Start), Users: namesOf(w.Users), Groups: namesOf(w.Groups)}
			if w.End != queuestate.MaxInstant {
				r.End = timeToAPI(w.End)
			}
			if w.End > s.now() {
				resp.Reservations = append(resp.Reservations, r)
			}
		}
		return err
	})
}

func namesOf(parties []queuestate.Party) (names []string) {
	for _, p := range parties {
		names = append(names, p.Name)
	}
	return names
}

// ChangeSite implements api.QueueServer.
func (s *Server) ChangeSite(ctx context.Context, req *api.ChangeSiteRequest) (*api.ChangeSiteResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, submitLimit)
	defer cancel()
	if err := s.cfg.RequireAdmin(ctx, "change partitions, licences or reservations"); err != nil {
		return nil, err
	}
	resp := &api.ChangeSiteResponse{}
	return resp, objects.Retry(ctx, s.cfg.DoAsCaller, func() (*state.ObjectChange, error) {
		if err := s.cfg.State.Sync(ctx); err != nil {
			return nil, err
		}
		e := &settingsEdit{op: req.Op, now: s.now()}
		c := &state.ObjectChange{Object: state.Object{Kind: state.QueueSettingsObject, Name: state.QueueSettingsName}}
		err := s.cfg.State.Snapshot(func(v state.View) (err error) {
			if e.settings, c.Object.Mod, err = v.QueueSettings(); err == nil {
				e.queue, err = s.queue.Read(v)
			}
			return err
		})
		if err == nil {
			err = s.edit(e, req)
		}
		if err != nil {
			return nil, err
		}
		c.Act, c.Object.Value, resp.Remarks = e.act, wire.MustMarshal(e.settings), e.remarks
		return c, nil
	})
}

// edit resolves the names in a request, and applies it.
func (s *Server) edit(e *settingsEdit, req *api.ChangeSiteRequest) error {
	var failed error
	if e.op == api.ChangeSiteRequest_DELETE { // what it lists may be gone
		req = nameOnly(req)
	}
	parties := func(k idmap.Kind, names []string, known []queuestate.Party) []queuestate.Party {
		list, err := s.parties(k, names, known)
		failed = cmp.Or(failed, err)
		return list
	}
	nodes := func(names []string, was []ids.Node) []ids.Node {
		// An edit sends back the names that it has read, and a host name among them may be another node's ID.
		listed := map[string]ids.Node{}
		for _, n := range was {
			if s.cfg.Cluster.Known()[n].State.Belongs() {
				listed[s.host(n)] = n
			}
		}
		names = slices.Clone(names)
		for i, name := range names {
			if n, ok := listed[name]; ok {
				names[i] = n.ExactName()
			}
		}
		list, err := s.resolve(names)
		failed = cmp.Or(failed, err)
		return list
	}
	e.settings.Reservations = slices.DeleteFunc(e.settings.Reservations, func(w queuestate.Reservation) bool { return w.End <= e.now })
	var apply func() error
	switch p, l, r := req.GetPartition(), req.GetLicense(), req.GetReservation(); {
	case p != nil:
		was := cmp.Or(e.settings.Partition(p.Name), &queuestate.Partition{})
		item := queuestate.Partition{Name: p.Name, Nodes: nodes(p.Nodes, was.Nodes), AllNodes: len(p.Nodes) == 0, Default: p.Default, Down: p.Down, Closed: p.Closed, Movable: p.Movable,
			MaxTime: int64(p.MaxTime.AsDuration()), DefaultTime: int64(p.DefaultTime.AsDuration()), MaxNodes: p.MaxNodes, Groups: parties(idmap.Group, p.Groups, was.Groups)}
		apply = func() error { return e.partition(item) }
	case l != nil:
		apply = func() error { return e.license(queuestate.Resource{Name: l.Name, Count: l.Total}) }
	case r != nil:
		was := cmp.Or(e.settings.Reservation(r.Name), &queuestate.Reservation{})
		item := queuestate.Reservation{Name: r.Name, Nodes: nodes(r.Nodes, was.Nodes), Start: cmp.Or(bound(r.Start), e.now), End: queuestate.MaxInstant,
			Users: parties(idmap.User, r.Users, was.Users), Groups: parties(idmap.Group, r.Groups, was.Groups)}
		if r.End != nil {
			item.End = min(bound(r.End), item.End)
		}
		for _, c := range e.queue.Capacities {
			if len(r.Nodes) == 0 {
				item.Nodes = append(item.Nodes, c.Node)
			}
		}
		apply = func() error { return e.reservation(item) }
	default:
		failed = errs.E(errs.Invalid, "", "", "the request names no partition, licence or reservation")
	}
	if failed != nil {
		return failed
	}
	return cmp.Or(apply(), e.settings.Check())
}

func nameOnly(req *api.ChangeSiteRequest) *api.ChangeSiteRequest {
	if p := req.GetPartition(); p != nil {
		return &api.ChangeSiteRequest{Item: &api.ChangeSiteRequest_Partition{Partition: &api.Partition{Name: p.Name}}}
	} else if r := req.GetReservation(); r != nil {
		return &api.ChangeSiteRequest{Item: &api.ChangeSiteRequest_Reservation{Reservation: &api.Reservation{Name: r.Name}}}
	}
	return req
}

// parties resolves names and numbers as this machine knows them. Those in known keep their meaning, so that an update of
// something else admits nobody new.
func (s *Server) parties(k idmap.Kind, names []string, known []queuestate.Party) (out []queuestate.Party, err error) {
	if len(names) > maxParties {
		return nil, errs.E(errs.TooLarge, "", "", "the list has %d %vs; the limit is %d", len(names), k, maxParties)
	}
	for _, name := range names {
		if i := slices.IndexFunc(known, func(p queuestate.Party) bool { return p.Name == name }); i >= 0 {
			out = append(out, known[i])
			continue
		}
		number := name
		if _, err := strconv.ParseUint(name, 10, 32); err != nil && k == idmap.Group {
			if number, err = passwd.GroupID(name); err != nil {
				return nil, err
			}
		} else if err != nil {
			a, err := passwd.ByName(name)
			if err != nil {
				return nil, err
			}
			number = a.Uid
		}
		local, err := strconv.ParseUint(number, 10, 32)
		if err != nil {
			return nil, errs.E(errs.Invalid, "", "", "%v %.80q has the invalid ID %.80q", k, name, number)
		}
		out = append(out, queuestate.Party{ID: s.cfg.People().ToTree.Of(k, uint32(local)), Name: name})
	}
	return out, nil
}

// settingsEdit is one change of the settings.
type settingsEdit struct {
	op       api.ChangeSiteRequest_Op
	now      int64
	settings queuestate.Settings
	queue    queuestate.Queue

	act     string // for the audit log
	remarks []string
}

// put applies the operation to a list that is sorted by name. needs reports whether a job cannot do without the item.
func put[T any](e *settingsEdit, what string, list *[]T, item T, nameOf func(T) string, needs func(*queuestate.Request) bool) error {
	name := nameOf(item)
	if err := queuestate.CheckName(what, name); err != nil {
		return err
	}
	i, found := slices.BinarySearchFunc(*list, name, func(x T, name string) int { return cmp.Compare(nameOf(x), name) })
	k := slices.IndexFunc(e.queue.Submissions, func(s queuestate.Submission) bool { return needs(&s.Request) })
	switch {
	case e.op == api.ChangeSiteRequest_CREATE && found:
		return errs.E(errs.Exists, "", "", "%s %s exists", what, name)
	case e.op == api.ChangeSiteRequest_CREATE:
		e.act, *list = "create", slices.Insert(*list, i, item)
		if k >= 0 {
			e.remarks = append(e.remarks, fmt.Sprintf("jobs that were admitted to an earlier %s %s, such as job %d, will use this one", what, name, e.queue.Submissions[k].ID))
		}
	case !found:
		return errs.E(errs.NotFound, "", "", "there is no %s %s", what, name)
	case e.op == api.ChangeSiteRequest_UPDATE:
		e.act, (*list)[i] = "update", item
	case e.op == api.ChangeSiteRequest_DELETE:
		if k >= 0 {
			return errs.E(errs.Busy, "", "", "%s %s is in use by unfinished jobs, such as job %d", what, name, e.queue.Submissions[k].ID).
				WithRemedy("wait for them, cancel them, or move them with scontrol update")
		}
		e.act, *list = "delete", slices.Delete(*list, i, i+1)
	default:
		return errs.E(errs.Invalid, "", "", "unknown operation %d", e.op)
	}
	e.act += " " + what + " " + name
	return nil
}

func (e *settingsEdit) partition(p queuestate.Partition) error {
	all := &e.settings.Partitions
	for i := range *all {
		(*all)[i].Default = (*all)[i].Default && (!p.Default || e.op == api.ChangeSiteRequest_DELETE)
	}
	err := put(e, "partition", all, p, func(p queuestate.Partition) string { return p.Name }, func(q *queuestate.Request) bool {
		other := func(name string) bool { return name != p.Name && e.settings.Partition(name) != nil }
		return slices.Contains(q.Partitions, p.Name) && !slices.ContainsFunc(q.Partitions, other)
	})
	if len(*all) > 0 && !slices.ContainsFunc(*all, func(p queuestate.Partition) bool { return p.Default }) {
		e.remarks = append(e.remarks, "no partition is the default, so each job must name one")
	}
	return err
}

func (e *settingsEdit) license(l queuestate.Resource) error {
	return put(e, "licence", &e.settings.Licenses, l, func(l queuestate.Resource) string { return l.Name }, func(q *queuestate.Request) bool {
		return slices.ContainsFunc(q.Licenses, func(r queuestate.Resource) bool { return r.Name == l.Name })
	})
}

func (e *settingsEdit) reservation(w queuestate.Reservation) error {
	if e.op != api.ChangeSiteRequest_DELETE {
		if w.End <= e.now {
			return errs.E(errs.Invalid, "", "", "the end of reservation %.80s has passed", w.Name)
		}
		e.warnOfOverlap(&w)
	}
	return put(e, "reservation", &e.settings.Reservations, w, func(w queuestate.Reservation) string { return w.Name },
		func(q *queuestate.Request) bool { return q.Reservation == w.Name })
}

// warnOfOverlap remarks on other jobs that may still have the nodes when a reservation begins. None is ended for it.
func (e *settingsEdit) warnOfOverlap(w *queuestate.Reservation) {
	var jobs []ids.Job
	for _, t := range e.queue.Tasks {
		i, found := slices.BinarySearchFunc(e.queue.Submissions, t.Submission, func(s queuestate.Submission, id ids.Job) int { return cmp.Compare(s.ID, id) })
		if !found || !overlap(t.Nodes, w.Nodes) {
			continue
		}
		if q := &e.queue.Submissions[i].Request; q.Reservation != w.Name && (q.Time == 0 || t.Want == queuestate.Suspend || t.Changed+q.Time-t.Ran > w.Start) {
			jobs = append(jobs, t.Job)
		}
	}
	for _, s := range e.queue.Submissions {
		if s.Promise != nil && len(s.Pending) > 0 && s.Request.Deadline > w.Start && overlap(s.Promise.Nodes, w.Nodes) {
			e.remarks = append(e.remarks, fmt.Sprintf("waiting jobs, such as job %d, were promised their deadlines on these nodes, and may now miss them", s.ID))
			break
		}
	}
	if len(jobs) > 0 {
		e.remarks = append(e.remarks, fmt.Sprintf("running jobs (%d, such as job %d) may still have these nodes when the reservation begins; they are not ended", len(jobs), jobs[0]))
	}
}
