package slurm

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// filter selects jobs. An empty part admits all.
type filter struct {
	ids          []jobID
	uids         []uint32
	strangers    []string // users who have no account on this node
	names        []string
	partitions   []string
	reservations []string
	licenses     []string
	hosts        []string
	tags         map[string][]string
	states       map[api.QueueEntry_State]bool
	since        time.Time // finished jobs must have ended from then on
	steps        bool      // load the jobs' steps too
}

// set takes an option that selects jobs, which squeue, sacct and scancel name alike.
func (f *filter) set(o slurmopt.Found) (err error) {
	list := commaList(o.Value)
	switch o.Name {
	case "me":
		f.uids = append(f.uids, uint32(os.Getuid()))
		return nil
	case "clusters": // there is only one, whatever its users call it
		return nil
	}
	if len(list) == 0 { // as from an unset variable, which must not select every job
		return fmt.Errorf("option --%s needs a value", o.Name)
	}
	switch o.Name {
	case "jobs":
		var ids []jobID
		ids, err = parseJobIDs(o.Value)
		f.ids = append(f.ids, ids...)
	case "user", "users", "uid":
		for _, name := range list {
			f.addUser(name)
		}
	case "name", "jobname":
		f.names = append(append(f.names, list...), o.Value) // a name may contain a comma
	case "partition":
		f.partitions = append(f.partitions, list...)
	case "reservation":
		f.reservations = append(f.reservations, list...)
	case "licenses":
		f.licenses = append(f.licenses, list...)
	case "nodelist":
		var hosts []string
		hosts, err = slurmopt.ParseHosts(o.Value)
		f.hosts = append(f.hosts, hosts...)
	case "state", "states":
		if f.states == nil {
			f.states = map[api.QueueEntry_State]bool{}
		}
		err = parseStates(f.states, list)
	default: // account, accounts, qos and wckey
		if f.tags == nil {
			f.tags = map[string][]string{}
		}
		name := strings.Replace(o.Name, "accounts", "account", 1)
		f.tags[name] = append(f.tags[name], list...)
	}
	return err
}

func (f *filter) addUser(name string) {
	id := name
	if u, err := user.Lookup(name); err == nil {
		id = u.Uid
	} else if name == os.Getenv("USER") { // an account from a directory service is not in /etc/passwd
		id = number(os.Getuid())
	}
	if uid, err := strconv.ParseUint(id, 10, 32); err == nil {
		f.uids = append(f.uids, uint32(uid))
	} else {
		f.strangers = append(f.strangers, name)
	}
}

func (f *filter) hasUsers() bool { return len(f.uids)+len(f.strangers) > 0 }

// preferOwn limits the filter to the caller's jobs, unless it names jobs or users, or the caller is root.
func (f *filter) preferOwn() {
	if uid := os.Getuid(); uid != 0 && len(f.ids) == 0 && !f.hasUsers() {
		f.uids = []uint32{uint32(uid)}
	}
}

// load returns the jobs that the filter's IDs name or, without IDs, a superset of those that it admits.
func (f *filter) load(ctx context.Context, c *api.Client) ([]job, error) {
	req := &api.ListQueueRequest{Steps: f.steps}
	whole, parts := map[uint64]bool{}, map[uint64][]*api.IndexRange{}
	for _, id := range f.ids {
		req.Jobs = append(req.Jobs, id.job)
		whole[id.job] = whole[id.job] || len(id.indexes) == 0
		parts[id.job] = append(parts[id.job], id.indexes...)
	}
	for id, ranges := range parts {
		parts[id], _ = union(ranges) // they have no steps
	}
	slices.Sort(req.Jobs)
	if req.Jobs = slices.Compact(req.Jobs); len(f.ids) == 0 && len(f.strangers) == 0 {
		req.Uids = f.uids
	}
	if len(f.ids) == 0 && !f.since.IsZero() {
		req.Since = timestamppb.New(f.since)
	}
	entries, err := list(ctx, c, req)
	if err != nil {
		return nil, err
	}
	for _, name := range f.strangers {
		if !slices.ContainsFunc(entries, func(e *api.QueueEntry) bool { return e.User == name }) {
			return nil, fmt.Errorf("invalid user %q: this node has no such account, and no job has that owner", name)
		}
	}
	jobs := make([]job, 0, len(entries))
	for _, e := range entries {
		j, named := job{QueueEntry: e, task: e.Index, tasks: e.Indexes}, len(f.ids) == 0 || whole[e.Job] || whole[e.Submission]
		if !named {
			j, named = j.narrow(parts[e.Submission])
		}
		if named && !(j.finished() && j.End != nil && j.End.AsTime().Before(f.since)) {
			jobs = append(jobs, j)
		}
	}
	return jobs, nil
}

// apply removes the jobs that the filter does not admit.
func (f *filter) apply(jobs []job) []job {
	return slices.DeleteFunc(jobs, func(j job) bool { return !f.admits(j) })
}

func (f *filter) admits(j job) bool {
	for name, values := range f.tags {
		value := j.Tags[name]
		if name == "qos" {
			value = cmp.Or(value, defaultQOS)
		}
		if !slices.Contains(values, value) {
			return false
		}
	}
	return (f.states == nil || f.states[j.State]) &&
		(!f.hasUsers() || slices.Contains(f.uids, j.Uid) || slices.Contains(f.strangers, j.User)) &&
		(f.names == nil || slices.Contains(f.names, j.Name)) &&
		(f.hosts == nil || overlap(f.hosts, j.Nodes)) &&
		(f.partitions == nil || overlap(f.partitions, commaList(j.partition()))) &&
		(f.reservations == nil || slices.Contains(f.reservations, j.Reservation)) &&
		(f.licenses == nil || slices.ContainsFunc(f.licenses, func(name string) bool { return j.Licenses[name] > 0 }))
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) })
}

// list reads entries of the queue, and names the owners whom the cluster knows only by number.
func list(ctx context.Context, c *api.Client, req *api.ListQueueRequest) ([]*api.QueueEntry, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	stream, err := c.Queue.List(ctx, req)
	var entries []*api.QueueEntry
	for err == nil {
		var part *api.ListQueueResponse
		part, err = stream.Recv()
		entries = append(entries, part.GetEntries()...)
	}
	if err != io.EOF {
		return nil, err
	}
	names := map[uint32]string{}
	for _, e := range entries {
		if e.User != "" {
			continue
		}
		if names[e.Uid] == "" {
			names[e.Uid] = number(e.Uid)
			if u, err := user.LookupId(number(e.Uid)); err == nil {
				names[e.Uid] = u.Username
			}
		}
		e.User = names[e.Uid]
	}
	return entries, nil
}
