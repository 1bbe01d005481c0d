package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func waitCommand() *cobra.Command {
	return &cobra.Command{Use: "wait ID...", Short: "Wait for jobs to end", Example: "  id=$(unum run --detach make); unum wait $id\n  unum wait $a $b\n  unum wait 12_3", Args: cobra.MinimumNArgs(1),
		Long: `Wait until all the named jobs have ended. Like a shell's wait, the command exits with the exit
code of the last job named, as unum run would report it. It never exits with 0 if a job is unknown.

A submitted job may still be in the queue. If one does not complete, the command fails even though
the last job succeeds. For an array, the command waits for all tasks, and the code is that of the
first task that did not complete. 12_3 is the task with index 3 of array 12.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Exit(runWait(cmd.Context(), socket.Path(), os.Stderr, args))
		}}
}

// runWait waits for all jobs and returns the last one's code, as a shell's wait does. If that is 0, it returns the
// code of the first job that was submitted and failed, or whose outcome is unknown.
func runWait(ctx context.Context, sock string, errOut io.Writer, jobs []string) int {
	code, failed := 0, 0
	for i, job := range jobs {
		var ended bool
		outages := watchOutages(ctx, sock, errOut, "wait", job)
		code, ended = await(ctx, sock, errOut, "wait", job)
		if outages.stop(); ctx.Err() != nil {
			break
		}
		if code == 0 || i == len(jobs)-1 {
			continue
		}
		if !ended {
			failed = cmp.Or(failed, code)
		} else if submitted, err := wasSubmitted(ctx, sock, job); err != nil {
			failed = cmp.Or(failed, fail(errOut, "wait", fmt.Errorf("job %s failed with exit code %d, and the queue cannot be read: %w", job, code, err)))
		} else if submitted {
			fmt.Fprintf(errOut, "unum: wait: job %s failed with exit code %d\n", job, code)
			failed = cmp.Or(failed, code)
		}
	}
	return cmp.Or(code, failed)
}

// wasSubmitted reports whether the queue knows a job.
func wasSubmitted(ctx context.Context, sock, job string) (known bool, err error) {
	ref, err := parseQueueRef(job)
	if err != nil {
		return false, err
	}
	err = persist(ctx, sock, func(c *api.Client) error {
		entries, err := queueLister(ctx, c)(ref.Job)
		known = len(entries) > 0
		return err
	})
	if errs.Has(err, errs.NotSupported) { // a node without a queue knows none
		return false, nil
	}
	return known, err
}

// await waits for a job, for a verb, and returns its code. If it cannot learn how the job ended, ended is false.
func await(ctx context.Context, sock string, errOut io.Writer, verb, job string) (code int, ended bool) {
	ref, err := parseQueueRef(job)
	if err != nil {
		return fail(errOut, verb, err), false
	}
	var w *api.WaitResponse
	if err := persist(ctx, sock, func(c *api.Client) error {
		id, err := ref.Resolve(queueLister(ctx, c))
		if err == nil {
			w, err = c.Jobs.Wait(ctx, &api.WaitRequest{Job: id})
		}
		return err
	}); ctx.Err() != nil {
		return jobapi.CodeFailed, false // the caller knows which signal it was
	} else if err != nil {
		return fail(errOut, verb, err), false
	}
	r := view.RecordOf(w.Job)
	if r.Past != "" {
		fmt.Fprintf(errOut, "unum: %s: job %v was scheduled again after an earlier attempt: %s\n", verb, ref, r.Past)
	}
	switch {
	case r.State == jobstate.Lost:
		fmt.Fprintf(errOut, "unum: %s: job %v is lost: %s\n", verb, ref, r.Text)
	case r.State == jobstate.Killed && r.Text != "":
		fmt.Fprintf(errOut, "unum: %s: job %v was ended by Unum: %s\n", verb, ref, r.Text)
	case r.Text != "":
		fmt.Fprintf(errOut, "unum: %s: job %v: %s\n", verb, ref, r.Text)
	}
	return r.ExitCode(), true
}
