package queuestate

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Bounds of single values. They keep records small, and sums and products far from overflow.
const (
	MaxText      = 255                              // bytes of a name, a label or a reason
	MaxPath      = 4096                             // bytes of a directory, a file pattern or a tag's value
	MaxLabels    = 64                               // labels, tags or named resources, each
	MaxNodes     = 1024                             // nodes of a gang, or in a list
	MaxGPUs      = 1024                             // numbered GPUs of one task on one node
	MaxCPUs      = 1_000_000 * CPU                  // on one node
	MaxMemory    = 1 << 50                          // bytes on one node
	MaxTime      = int64(10 * 365 * 24 * time.Hour) // time limit of a run
	MaxInstant   = 1 << 62                          // a time of day, in the year 2116
	MaxRetries   = 1000                             // of one task
	MaxFragments = 4 * MaxRanges                    // ranges in Pending and Dropped together
	MaxLayouts   = 15                               // alternatives of one request
	MaxLayoutEnv = 1 << 10                          // bytes of the variables of one
)

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

// atMost checks the length of a list or a text.
func atMost(n, limit int, what string) error {
	if n > limit {
		return errs.E(errs.TooLarge, "", "", "too many %s: %d, and the limit is %d", what, n, limit)
	}
	return nil
}

// Check returns an error of class Invalid or TooLarge unless the ranges are well formed and at most MaxRanges.
func (rs Ranges) Check() error {
	for i, r := range rs {
		switch {
		case r.Step == 0:
			return invalid("the range %d-%d has the step 0", r.First, r.Last)
		case r.Last < r.First:
			return invalid("the range %d-%d ends before it begins", r.First, r.Last)
		case (r.Last-r.First)%r.Step != 0:
			return invalid("steps of %d from %d do not reach %d", r.Step, r.First, r.Last)
		case i > 0 && r.First <= rs[i-1].Last:
			return invalid("the range that begins with %d overlaps or precedes the one that ends with %d", r.First, rs[i-1].Last)
		}
	}
	return atMost(len(rs), MaxRanges, "ranges of indexes")
}

// Check returns an error of class Invalid or TooLarge if the amount is negative, absurd or malformed.
func (a *Amount) Check() error {
	switch {
	case a.CPUs < 0 || a.CPUs > MaxCPUs:
		return invalid("the number of CPUs must be between 0 and %d", MaxCPUs/CPU)
	case a.Memory < 0 || a.Memory > MaxMemory:
		return invalid("the amount of memory must be between 0 and 1 PiB")
	}
	for i, r := range a.Resources {
		switch {
		case r.Name == "" || len(r.Name) > MaxText:
			return invalid("the name of a resource must have 1 to %d bytes", MaxText)
		case i > 0 && r.Name <= a.Resources[i-1].Name:
			return invalid("the resource %q is repeated or out of order", r.Name)
		}
	}
	return atMost(len(a.Resources), MaxLabels, "named resources")
}

func checkLabels(labels []jobstate.Label, what string, maxValue int) error {
	for _, l := range labels {
		if l.Key == "" || len(l.Key) > MaxText {
			return invalid("the name of a %s must have 1 to %d bytes", what, MaxText)
		}
		if len(l.Value) > maxValue {
			return errs.E(errs.TooLarge, "", "", "the %s %q has %d bytes, and the limit is %d", what, l.Key, len(l.Value), maxValue)
		}
	}
	return atMost(len(labels), MaxLabels, what+"s")
}

func (r *Request) check() error {
	switch {
	case r.Each.CPUs <= 0:
		return invalid("a job must ask for more than 0 CPUs")
	case r.Nodes == 0 || r.Nodes > MaxNodes:
		return invalid("a job must ask for 1 to %d nodes, not %d", MaxNodes, r.Nodes)
	case r.Time < 0 || r.Time > MaxTime:
		return invalid("the time limit must be between 0 and 10 years")
	case min(r.Begin, r.Deadline) < 0 || max(r.Begin, r.Deadline) > MaxInstant:
		return invalid("a start time or a deadline must be between the years 1970 and 2115")
	case r.Deadline != 0 && r.Time == 0:
		return invalid("a deadline needs a time limit")
	case r.Retries > MaxRetries:
		return invalid("a job may have at most %d retries, not %d", MaxRetries, r.Retries)
	case slices.ContainsFunc(r.After, func(d Dependency) bool { return d.When > AfterCorresponding }):
		return invalid("a dependency has an unknown condition")
	case slices.ContainsFunc(r.After, func(d Dependency) bool {
		return d.Delay < 0 || d.Delay > MaxTime || d.Delay > 0 && d.When != AfterStart
	}):
		return invalid("only a dependency on a job's start can have a delay, of up to 10 years")
	case slices.ContainsFunc(r.Partitions, func(p string) bool { return p == "" || len(p) > MaxName }), len(r.Reservation) > MaxName:
		return invalid("the name of a partition or a reservation must have 1 to %d bytes", MaxName)
	}
	return cmp.Or(
		r.Each.Check(),
		checkLabels(r.Labels, "label", MaxText),
		atMost(len(r.On), MaxNodes, "nodes to choose from"),
		atMost(len(r.NotOn), MaxNodes, "excluded nodes"),
		atMost(len(r.Processor), MaxText, "bytes in the name of the architecture"),
		atMost(len(r.After), MaxAfter, "dependencies"),
		atMost(len(r.Partitions), MaxChoices, "partitions to choose from"),
		(&Amount{Resources: r.Licenses}).Check(),
		r.checkLayouts(),
		atMost(len(strings.Join(r.Sites, ",")), MaxPath, "bytes in the names of the sites"),
	)
}

func (r *Request) checkLayouts() error {
	if s := r.Split; s != nil && (s.Count < r.Nodes || s.CPUs <= 0 || s.CPUs%CPU != 0 || s.Memory < 0 || s.Nodes > MaxNodes || r.Exclusive || len(r.Each.Resources) > 0 ||
		r.Each.CPUs/s.CPUs != CPUs((s.Count-1)/r.Nodes+1) || s.Memory > 0 && r.Each.Memory/s.Memory != int64(r.Each.CPUs/s.CPUs)) {
		return invalid("the tasks of a job must have whole CPUs and make up its first layout, which must have no named resources")
	}
	nodes := r.Nodes
	for _, l := range r.Layouts {
		if l.Nodes <= nodes || l.Nodes > MaxNodes || l.Each.CPUs <= 0 {
			return invalid("each layout needs CPUs, and more nodes than the one before, up to %d", MaxNodes)
		}
		size := 0
		for _, e := range l.Env {
			if size += len(e); strings.IndexByte(e, '=') < 1 || strings.IndexByte(e, 0) >= 0 {
				return invalid("a variable of a layout must have the form KEY=value")
			}
		}
		if err := cmp.Or(l.Each.Check(), atMost(size, MaxLayoutEnv, "bytes in the variables of a layout")); err != nil {
			return err
		}
		nodes = l.Nodes
	}
	return atMost(len(r.Layouts), MaxLayouts, "layouts")
}

// Check returns the error, of class Invalid or TooLarge, with which the state machine refuses a malformed submission.
// It ignores the fields that the state machine sets.
func (s *Submission) Check() error {
	if err := cmp.Or(s.Request.check(), s.Array.Check()); err != nil {
		return err
	}
	if n := s.Array.Count(); n > MaxArray {
		return errs.E(errs.TooLarge, "", "", "the array has %d tasks, and the limit is %d", n, MaxArray)
	}
	if p := s.Promise; p != nil && (s.Request.Deadline == 0 || len(p.Nodes) > MaxNodes || p.Start < 0 || p.Start > MaxInstant) {
		return invalid("a promise needs a deadline, a valid start and at most %d nodes", MaxNodes)
	}
	argv := 0
	for _, a := range s.Argv {
		argv += len(a) + 1
	}
	return cmp.Or(
		atMost(len(s.Name), MaxText, "bytes in the job's name"),
		atMost(argv, ShownArgv, "bytes in the displayed command line"),
		atMost(len(s.Cwd), MaxPath, "bytes in the working directory"),
		atMost(len(s.Script), MaxPath, "bytes in the name of the script"),
		atMost(max(len(s.Output[0]), len(s.Output[1])), MaxPath, "bytes in the name of an output file"),
		checkLabels(s.Tags, "tag", MaxPath),
		atMost(len(s.Mail.To), MaxText, "bytes in the mail addresses"),
	)
}

func (d *Decision) check() error {
	if err := atMost(max(len(d.Orders), len(d.Starts), len(d.Failures), len(d.Departures)), MaxDecision, "entries in a decision"); err != nil {
		return err
	}
	for _, o := range d.Orders {
		if o.Want > Move || (o.Want == Move) != (o.Move != nil) {
			return invalid("the scheduler cannot give job %d the order %d", o.Job, o.Want)
		}
	}
	for _, s := range d.Starts {
		if n := len(s.Nodes); n == 0 || n > MaxNodes || !distinct(s.Nodes) {
			return invalid("job %d must start on 1 to %d different nodes", s.Job, MaxNodes)
		}
		if len(s.Shares) > 0 && len(s.Shares) != len(s.Nodes) ||
			slices.ContainsFunc(s.Shares, func(h Share) bool { return h.CPUs <= 0 || (&Amount{CPUs: h.CPUs, Memory: h.Memory}).Check() != nil }) {
			return invalid("job %d must have no shares, or a valid one for each node", s.Job)
		}
		if len(s.GPUs) > len(s.Nodes) || slices.ContainsFunc(s.GPUs, func(g []uint32) bool { return len(g) > MaxGPUs }) {
			return invalid("job %d may have one list of at most %d GPUs for each node", s.Job, MaxGPUs)
		}
		if err := cmp.Or(s.Each.Check(), atMost(len(s.Partition), MaxName, "bytes in the name of a partition")); err != nil {
			return err
		}
	}
	for _, f := range d.Failures {
		if f.Tasks.Check() != nil || slices.ContainsFunc(f.Tasks, func(r Range) bool { return r.Step != 1 || r.Last >= MaxArray }) {
			return invalid("the failed tasks of job %d are malformed", f.Job)
		}
	}
	return nil
}

func distinct(nodes []ids.Node) bool {
	return len(slices.Compact(slices.Sorted(slices.Values(nodes)))) == len(nodes)
}

// Check returns an error of class Invalid or TooLarge if the command is malformed. Reasons and receipts that are too
// long are not errors: the state machine shortens or omits them.
func (c *Command) Check() error {
	kinds := 0
	for _, is := range []bool{c.Submit != nil, c.Change != nil, c.Decision != nil, c.Capacity != nil, c.Restore != nil, c.Update != nil, c.Mailed != 0, len(c.News) > 0} {
		if is {
			kinds++
		}
	}
	switch {
	case kinds != 1:
		return invalid("a queue command must have one part, not %d", kinds)
	case c.Submit != nil && len(c.Submit.Launch) == 0:
		return invalid("the submission has no launch specification")
	case c.Submit != nil:
		return c.Submit.Submission.Check()
	case c.Update != nil, c.Mailed != 0: // Submission.Update checks its result
		return nil
	case len(c.News) > 0:
		return atMost(len(c.News), MaxDecision, "reports of a site")
	case c.Restore != nil:
		return c.Restore.check()
	case c.Decision != nil:
		return c.Decision.check()
	case c.Capacity != nil:
		return cmp.Or(c.Capacity.Amount.Check(), atMost(len(c.Capacity.Processor), MaxText, "bytes in the name of the architecture"))
	case c.Change.Op < OpHold || c.Change.Op > OpUnmovable:
		return invalid("unknown change %d of job %d", c.Change.Op, c.Change.Job)
	}
	return c.Change.Indexes.Check()
}
