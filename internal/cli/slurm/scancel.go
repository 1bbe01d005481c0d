package slurm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sys/signals"
)

// changesAtOnce is how many requests scancel has under way, so that they share writes to the cluster state's log.
const changesAtOnce = 16

var scancelOptions = []option{
	{"account", 'A', "LIST", "only jobs of these accounts"},
	{"batch", 'b', "", "signal only the script"},
	{"clusters", 'M', "NAME", "no effect: there is one cluster"},
	{"full", 'f', "", "signal the script, its commands and its steps"},
	{"jobname", 0, "NAME", "the same as --name"},
	{"me", 0, "", "only your jobs"},
	{"name", 'n', "NAME", "only jobs with this name"},
	{"nodelist", 'w', "HOSTS", "only jobs on these nodes"},
	{"partition", 'p', "LIST", "only jobs that named these partitions"},
	{"qos", 'q', "LIST", "only jobs that named these QOS"},
	{"quiet", 'Q', "", "do not report unknown jobs"},
	{"signal", 's', "SIGNAL", "send this signal to the steps, instead of cancelling"},
	{"state", 't', "LIST", "only jobs in these states"},
	{"user", 'u', "LIST", "only jobs of these users"},
	{"wckey", 0, "LIST", "only jobs with these keys"},
}

func scancel(ctx context.Context, c *call) error {
	var f filter
	sig, selected := 0, len(c.operands) > 0
	for _, o := range c.options {
		var err error
		switch o.Name {
		case "signal":
			sig, err = signals.Parse(o.Value)
		case "batch", "clusters", "full", "quiet":
		case "name", "jobname": // one name, which may contain a comma
			f.names, selected = append(f.names, o.Value), true
			if o.Value == "" {
				err = errors.New("option --name needs a value")
			}
		default:
			selected, err = true, f.set(o)
		}
		if err != nil {
			return err
		}
	}
	if !selected {
		return errors.New("no job identification provided")
	}
	if !c.has("signal") {
		sig = int(syscall.SIGKILL)
	}
	var steps []jobID
	for _, list := range c.operands {
		ids, err := parseJobIDs(list)
		if err != nil {
			return err
		}
		for _, id := range ids {
			if id.stepName == "" {
				f.ids = append(f.ids, id)
			} else {
				steps = append(steps, id)
			}
		}
	}
	var faults []error
	if len(f.ids) > 0 || len(steps) == 0 {
		faults = append(faults, c.cancelOrSignal(ctx, f, c.wholeTarget(sig)))
	}
	for _, id := range steps {
		req, err := stepTarget(id, sig)
		if f.ids = []jobID{id}; err == nil {
			err = c.cancelOrSignal(ctx, f, req)
		}
		faults = append(faults, err)
	}
	return errors.Join(faults...)
}

// wholeTarget returns the request for jobs that are named without a step. It is nil if they are only cancelled.
func (c *call) wholeTarget(sig int) *api.KillRequest {
	req := &api.KillRequest{Signal: int32(sig), Target: api.KillRequest_STEPS}
	switch {
	case !c.has("signal"):
		return nil
	case sig == int(syscall.SIGKILL):
		req.Target = api.KillRequest_DEFAULT
	case c.has("full"):
		req.Target = api.KillRequest_ALL
	case c.has("batch"):
		req.Target = api.KillRequest_SCRIPT
	}
	return req
}

func stepTarget(id jobID, sig int) (*api.KillRequest, error) {
	if id.stepName == "batch" {
		return &api.KillRequest{Signal: int32(sig), Target: api.KillRequest_SCRIPT}, nil
	}
	step, err := strconv.ParseUint(id.stepName, 10, 32)
	if err != nil {
		return nil, fmt.Errorf("job %s: %s", id.text, invalidJob)
	}
	return &api.KillRequest{Signal: int32(sig), Target: api.KillRequest_STEP, Step: uint32(step)}, nil
}

// cancelOrSignal sends req for each job that f selects and that runs. It first cancels them, unless req has a target.
func (c *call) cancelOrSignal(ctx context.Context, f filter, req *api.KillRequest) error {
	f.preferOwn()
	jobs, err := c.jobs(ctx, &f)
	if err != nil {
		return err
	}
	var faults []error
	if !c.has("quiet") {
		faults = unknownJobs(f.ids, jobs)
	}
	if req == nil { // as in Slurm, that is no failure: scripts cancel jobs that may have been forgotten
		for _, unknown := range faults {
			c.warn(unknown.Error())
		}
		faults = nil
	}
	// Like Slurm, say nothing about jobs that have ended: workflow tools cancel them when they clean up.
	jobs = slices.DeleteFunc(f.apply(jobs), job.finished)
	placed := slices.DeleteFunc(slices.Clone(jobs), job.pending)
	if req.GetTarget() == api.KillRequest_DEFAULT {
		faults = append(faults, c.cancel(ctx, &f, jobs))
	} else if len(placed) == 0 && len(jobs) > 0 {
		faults = append(faults, fmt.Errorf("job %s is pending and cannot be signalled", jobs[0].id()))
	}
	if req != nil {
		faults = append(faults, c.forEach(ctx, placed, func(ctx context.Context, j job) error {
			_, err := c.client.Jobs.Kill(ctx, &api.KillRequest{Job: j.Job, Signal: req.Signal, Target: req.Target, Step: req.Step})
			return err
		}))
	}
	return errors.Join(faults...)
}

// wholeJobs reads the IDs of jobs that are to be changed.
func wholeJobs(operands []string) (all []jobID, err error) {
	for _, list := range operands {
		ids, err := parseJobIDs(list)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(ids, func(id jobID) bool { return id.step }); i >= 0 {
			return nil, fmt.Errorf("%s is a step, and only jobs can be changed", ids[i].text)
		}
		all = append(all, ids...)
	}
	return all, nil
}

// unknownJobs returns an error for each ID that names none of the jobs.
func unknownJobs(ids []jobID, jobs []job) (faults []error) {
	known, indexes := map[uint64]bool{}, map[uint64][]*api.IndexRange{}
	for _, j := range jobs {
		known[j.Job], known[j.Submission] = true, true
		indexes[j.Submission] = append(indexes[j.Submission], j.indexes()...)
	}
	for id, ranges := range indexes {
		indexes[id], _ = union(ranges) // an array is not too large for that
	}
	for _, id := range ids {
		if !known[id.job] || len(id.indexes) > 0 && len(intersect(id.indexes, indexes[id.job])) == 0 {
			faults = append(faults, fmt.Errorf("job %s: %s", id.text, invalidJob))
		}
	}
	return faults
}

func (j job) indexes() []*api.IndexRange {
	if j.task != nil {
		return []*api.IndexRange{{First: *j.task, Last: *j.task}}
	}
	return j.tasks
}

// cancel cancels the jobs that f has selected.
func (c *call) cancel(ctx context.Context, f *filter, jobs []job) error {
	named := map[uint64]bool{}
	for _, id := range f.ids {
		named[id.job] = named[id.job] || len(id.indexes) == 0
	}
	// Pending jobs go first, the latest first, so that the end of one job does not start another that is to be cancelled.
	var pending, placed []job
	seen := map[uint64]bool{}
	for _, j := range slices.Backward(jobs) {
		if f.states == nil && f.hosts == nil && (len(f.ids) == 0 || named[j.Submission]) {
			if seen[j.Submission] {
				continue
			}
			// One request for a whole array also covers the tasks that have started since the list was made.
			seen[j.Submission], j = true, job{QueueEntry: &api.QueueEntry{Job: j.Submission, Submission: j.Submission, State: j.State}}
		}
		if j.pending() {
			pending = append(pending, j)
		} else {
			placed = append(placed, j)
		}
	}
	request := func(ctx context.Context, j job) error {
		if j.Job != j.Submission {
			return c.change(ctx, api.ChangeQueueRequest_CANCEL, j.Job, nil)
		}
		return c.change(ctx, api.ChangeQueueRequest_CANCEL, j.Job, j.indexes())
	}
	return errors.Join(c.forEach(ctx, pending, request), c.forEach(ctx, placed, request))
}

// change changes a job, or the given tasks of an array.
func (c *call) change(ctx context.Context, op api.ChangeQueueRequest_Op, id uint64, indexes []*api.IndexRange) error {
	for {
		n := min(len(indexes), queuestate.MaxRanges)
		_, err := c.client.Queue.Change(ctx, &api.ChangeQueueRequest{Op: op, Job: id, Indexes: indexes[:n]})
		if indexes = indexes[n:]; err != nil || len(indexes) == 0 {
			return err
		}
	}
}

// changeContext lets a request finish after a signal, because a job that cancels or requeues itself gets TERM before
// the answer.
func changeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), askTimeout)
}

// forEach makes a request for each job. It ignores the failure for a job that has ended meanwhile.
func (c *call) forEach(ctx context.Context, jobs []job, request func(context.Context, job) error) error {
	faults, turns := make([]error, len(jobs)), make(chan struct{}, changesAtOnce)
	var wg sync.WaitGroup
	for i := range jobs {
		turns <- struct{}{}
		if faults[i] = context.Cause(ctx); faults[i] != nil {
			break
		}
		wg.Go(func() {
			defer func() { <-turns }()
			ctx, cancel := changeContext(ctx)
			defer cancel()
			if err := request(ctx, jobs[i]); err != nil && !c.ended(ctx, jobs[i]) {
				faults[i] = fmt.Errorf("job %s: %w", jobs[i].id(), err)
			}
		})
	}
	wg.Wait()
	return errors.Join(faults...)
}

func (c *call) ended(ctx context.Context, j job) bool {
	f := filter{ids: []jobID{{job: j.Job}}}
	if j.Job == j.Submission {
		f.ids[0].indexes = j.indexes()
	}
	now, err := f.load(ctx, c.client)
	return err == nil && len(now) > 0 && !slices.ContainsFunc(now, func(j job) bool { return !j.finished() })
}
