package submit

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
)

// addLicenses reads a list of NAME[:COUNT] or NAME=COUNT.
func (j *job) addLicenses(v string) (err error) {
	for item := range strings.SplitSeq(api.Text(v), ",") {
		name, n := item, int64(1)
		if i := strings.IndexAny(item, ":="); i >= 0 {
			name = item[:i]
			n, err = parseCount(item[i+1:])
		}
		if err != nil || name == "" || strings.Contains(name, "|") {
			return fmt.Errorf("%q: want NAME[:COUNT], such as matlab:2", item)
		}
		if j.req.Licenses == nil {
			j.req.Licenses = map[string]uint32{}
		}
		j.req.Licenses[name] = uint32(min(int64(j.req.Licenses[name])+n, maxCount))
	}
	return nil
}

// AddMailEvents adds a list of Slurm's mail types to m, and returns those for which Unum sends nothing. NONE removes all.
func AddMailEvents(m *api.Mail, list string) (unsent []string, err error) {
	for event := range strings.SplitSeq(strings.ToUpper(list), ",") {
		switch event {
		case "NONE":
			m.Begin, m.End, m.Fail, m.Requeue, m.TimeLimit, m.EachTask = false, false, false, false, false, false
		case "ALL":
			m.Begin, m.End, m.Fail, m.Requeue = true, true, true, true
		case "BEGIN":
			m.Begin = true
		case "END":
			m.End = true
		case "FAIL", "INVALID_DEPEND":
			m.Fail = true
		case "REQUEUE":
			m.Requeue = true
		case "TIME_LIMIT":
			m.TimeLimit = true
		case "ARRAY_TASKS":
			m.EachTask = true
		case "STAGE_OUT", "TIME_LIMIT_90", "TIME_LIMIT_80", "TIME_LIMIT_50":
			unsent = append(unsent, event)
		default:
			return nil, fmt.Errorf("%q: want NONE, ALL, BEGIN, END, FAIL, REQUEUE, TIME_LIMIT or ARRAY_TASKS", event)
		}
	}
	return unsent, nil
}

// MailEvents lists the mail types of m.
func MailEvents(m *api.Mail) string {
	var events []string
	for i, on := range []bool{m.GetBegin(), m.GetEnd(), m.GetFail(), m.GetRequeue(), m.GetTimeLimit(), m.GetEachTask()} {
		if on {
			events = append(events, []string{"BEGIN", "END", "FAIL", "REQUEUE", "TIME_LIMIT", "ARRAY_TASKS"}[i])
		}
	}
	return strings.Join(events, ",")
}

func (j *job) mail() *api.Mail {
	if j.req.Mail == nil {
		j.req.Mail = new(api.Mail)
	}
	return j.req.Mail
}

func (j *job) addMailEvents(list string) error {
	unsent, err := AddMailEvents(j.mail(), list)
	if j.mailEvents = true; len(unsent) > 0 {
		j.remark("no mail is sent for %s", strings.Join(unsent, ", "))
	}
	return err
}

// resolveGPUType decides whether the type that the job names restricts it. While no node declares one, any GPU will do.
func (j *job) resolveGPUType(ctx context.Context) error {
	types := slices.Compact(slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(j.gpuTypes))...))))
	if len(types) == 0 {
		return nil
	}
	nodes, err := j.daemon.listNodes(ctx)
	if err != nil {
		return err
	}
	var declared []string
	for _, n := range nodes {
		for name := range n.Capacity.GetResources() {
			if kind, typed := strings.CutPrefix(name, queuestate.GPU+":"); typed {
				declared = append(declared, kind)
			}
		}
	}
	slices.Sort(declared)
	switch {
	case len(declared) == 0:
		j.remark("the type %s is ignored, because no node declares one: the job may get any GPU", strings.Join(types, ", "))
	case len(types) > 1:
		return errs.E(errs.Invalid, "", "", "the job asks for the GPU types %s, but can have only one", strings.Join(types, " and "))
	case !slices.Contains(declared, types[0]):
		return errs.E(errs.Invalid, "", "", "no node has GPUs of the type %s; the types are %s", types[0], strings.Join(slices.Compact(declared), ", "))
	default:
		j.shape.gpuType = types[0]
	}
	return nil
}

// usableNodes returns the nodes that the job's options, partitions and reservation allow.
func (j *job) usableNodes(ctx context.Context) ([]*api.QueueNode, error) {
	nodes, err := j.daemon.listNodes(ctx)
	if err != nil {
		return nil, err
	}
	site, err := j.daemon.site(ctx)
	if err != nil {
		return nil, err
	}
	// A name that is not defined restricts nothing here; the queue refuses or explains it.
	var inPartition, reserved []string
	named := j.req.Tags["partition"]
	for _, p := range site.GetPartitions() {
		if named == "" && p.Default || slices.Contains(strings.Split(named, ","), p.Name) {
			inPartition = append(inPartition, p.Nodes...)
		}
	}
	for _, r := range site.GetReservations() {
		if r.Name == j.req.Reservation {
			reserved = r.Nodes
		}
	}
	outside := func(hosts []string, n *api.QueueNode) bool { return len(hosts) > 0 && !slices.Contains(hosts, n.Host) }
	return slices.DeleteFunc(slices.Clone(nodes), func(n *api.QueueNode) bool {
		return !j.allows(n) || outside(inPartition, n) || outside(reserved, n)
	}), nil
}

// completeMail gives an address without events the default events. The address stays even without any, for a later update.
func (j *job) completeMail() {
	if !j.mailEvents && j.defaultMail != "" {
		j.addMailEvents(j.defaultMail)
	}
	if MailEvents(j.req.Mail) == "" && j.req.Mail.GetTo() == "" {
		j.req.Mail = nil
	}
}
