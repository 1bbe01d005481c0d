package slurm

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/slurmopt"
	"github.com/unum-os/unum/internal/job/step"
	"github.com/unum-os/unum/internal/job/taskrunner"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	// firstLook is how soon a command looks at its pending job again. The pause doubles each time, up to longestLook.
	firstLook = 10 * time.Millisecond
	// longestLook bounds that pause, and so the time for which an allocation stays unused.
	longestLook = 500 * time.Millisecond
	// awayLimit is how long it waits for a daemon that does not answer, unless the patience is longer.
	awayLimit = time.Minute
	// leastImmediate is how long --immediate waits without a value: the scheduler needs a round.
	leastImmediate = 2 * time.Second
)

var (
	// waitOptions say how salloc and srun wait for their job.
	waitOptions = []option{
		{"immediate", 'I', "[SECONDS]", "give up if the job does not start within this time"},
		{"quiet", 'Q', "", "print only errors"},
	}
	sallocOptions = sortedOptions(jobOptions, waitOptions, []option{
		{"cpu-bind", 0, "TYPE", "no effect"},
		{"hint", 0, "TYPE", "no effect"},
		{"ntasks-per-core", 0, "N", "no effect"},
		{"threads-per-core", 0, "N", "no effect"},
	})
)

func sortedOptions(lists ...[]option) []option {
	return slices.SortedFunc(slices.Values(slices.Concat(lists...)), func(a, b option) int { return strings.Compare(a.name, b.name) })
}

func salloc(ctx context.Context, c *call) error {
	if err := c.applySallocVariables(); err != nil {
		return err
	}
	command, options := c.operands, slices.DeleteFunc(slices.Clone(c.options), func(o slurmopt.Found) bool { return o.Name == "immediate" })
	if len(command) == 0 {
		command, options = []string{cmp.Or(os.Getenv("SHELL"), "/bin/sh")}, slices.Insert(options, 0, slurmopt.Found{Name: "job-name", Value: "interactive"})
	}
	return c.runQueued(ctx, submit.Allocation{Options: options, Command: command}, true, command)
}

// srunQueued is srun outside a job. The job's command is another srun, which learns most options from the job's variables.
func (c *call) srunQueued(ctx context.Context) error {
	a, inner := submit.Allocation{Command: c.operands}, []string{taskrunner.Self, "slurm", "srun"}
	for _, o := range c.options {
		if among(jobOptions, o.Name) || o.Name == "quiet" {
			a.Options = append(a.Options, o)
		}
		if among(stepOptions, o.Name) || o.Name == "quiet" || o.Name == "job-name" {
			inner = append(inner, optionWord(o))
		}
	}
	return c.runQueued(ctx, a, c.has("pty"), slices.Concat(inner, []string{"--"}, c.operands))
}

func optionWord(o slurmopt.Found) string {
	if o.Value != "" || slices.ContainsFunc(srunOptions, func(p option) bool { return p.name == o.Name && p.value != "" && p.value[0] != '[' }) {
		return "--" + o.Name + "=" + o.Value
	}
	return "--" + o.Name
}

// runQueued submits an interactive job, and waits for its start. This process then becomes the front end of the job's
// command. The job ends with that command, and the command with its front end.
func (c *call) runQueued(ctx context.Context, a submit.Allocation, terminal bool, command []string) error {
	limit, err := c.immediate()
	if err != nil {
		return err
	}
	a.Name, a.Args, a.Given = c.Name, os.Args[min(3, len(os.Args)):], c.options
	id, err := submit.Allocate(ctx, a, c.errOut)
	if err != nil {
		return err
	}
	j, err := c.awaitStart(ctx, id, limit)
	if err == nil && j.finished() {
		return fmt.Errorf("job %d ended as %s", id, strings.TrimSuffix(j.state()+": "+j.Text, ": "))
	}
	var argv []string
	if err == nil {
		argv, err = step.Session(id, j.Nodes[0], terminal, command)
	}
	if err == nil && c.has("chdir") {
		err = os.Chdir(c.value("chdir"))
	}
	if err == nil {
		if c.Name == "salloc" {
			c.inform("Granted job allocation %d", id)
		}
		err = context.Cause(ctx)
	}
	if err == nil {
		err = &os.PathError{Op: "execute", Path: argv[0], Err: syscall.Exec(argv[0], argv, step.Environ())}
	}
	return c.abandon(ctx, id, err)
}

// immediate returns how long the job may be pending, or 0 for ever.
func (c *call) immediate() (time.Duration, error) {
	if !c.has("immediate") {
		return 0, nil
	}
	seconds, err := strconv.ParseUint(cmp.Or(c.value("immediate"), "0"), 10, 31)
	if err != nil {
		return 0, fmt.Errorf("--immediate: %q: want a number of seconds", c.value("immediate"))
	}
	return max(time.Duration(seconds)*time.Second, leastImmediate), nil
}

func (c *call) inform(format string, args ...any) {
	if !c.has("quiet") {
		fmt.Fprintf(c.errOut, c.Name+": "+format+"\n", args...)
	}
}

// awaitStart returns a job when it runs or has ended.
func (c *call) awaitStart(ctx context.Context, id uint64, limit time.Duration) (job, error) {
	began, answered, announced := time.Now(), time.Now(), false
	for pauses := backoff.New(firstLook, longestLook); ; {
		pause := pauses.Next()
		jobs, err := c.jobs(ctx, &filter{ids: []jobID{{job: id}}})
		if err == nil && len(jobs) != 1 {
			err = errs.E(errs.Unavailable, "", "", "the queue does not show job %d", id) // this node may be catching up
		}
		if err == nil {
			j := jobs[0]
			answered = time.Now()
			switch waits := j.pending() && j.Reason != "starting"; {
			case j.finished():
				return j, nil
			case j.State == api.QueueEntry_RUNNING && len(j.Nodes) > 0:
				if announced {
					c.inform("job %d has been allocated resources", id)
				}
				return j, nil
			case waits && limit > 0 && time.Since(began) > limit:
				return j, fmt.Errorf("unable to allocate resources: job %d did not start within %v", id, limit)
			case waits && !announced && pause == longestLook:
				c.inform("job %d queued and waiting for resources", id)
				announced = true
			}
		} else if time.Since(answered) > max(awayLimit, socket.Patience(socket.Path(), 0)) {
			return job{}, err
		}
		if !clock.Sleep(ctx, pause) {
			return job{}, context.Cause(ctx)
		}
	}
}

// abandon cancels a job that will get no command.
func (c *call) abandon(ctx context.Context, id uint64, cause error) error {
	sig, interrupted := signals.Ended(ctx)
	ctx = context.WithoutCancel(ctx)
	err := c.dial(ctx)
	if err == nil {
		err = c.cancel(ctx, &filter{}, []job{{QueueEntry: &api.QueueEntry{Job: id, Submission: id}}})
	}
	switch {
	case err != nil:
		return fmt.Errorf("%w\njob %d could not be cancelled: %s\ntry: scancel %[2]d", cause, id, errs.Line(err))
	case interrupted:
		fmt.Fprintf(c.errOut, "%s: job %d was cancelled\n", c.Name, id)
		return exitCode(jobapi.CodeSignal + int(sig))
	}
	return cause
}
