package cli

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

func queueChangeCommands() []*cobra.Command {
	command := func(verb string, op api.ChangeQueueRequest_Op, short, long, example string) *cobra.Command {
		return &cobra.Command{Use: verb + " ID...", Short: short, Long: long, Example: example, Args: cobra.MinimumNArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				return cmdenv.Exit(forEachJob(cmd.Context(), socket.Path(), os.Stderr, verb, args, func(ctx context.Context, c *api.Client, ref queueview.Ref) error {
					return changeQueued(ctx, c, op, ref)
				}))
			}}
	}
	return []*cobra.Command{
		command("hold", api.ChangeQueueRequest_HOLD, "Keep submitted jobs from starting",
			`Keep submitted jobs from starting until unum release. A hold applies to a whole job or array.
Tasks that already run continue.`, "  unum hold 12\n  unum hold 12 15"),
		command("release", api.ChangeQueueRequest_RELEASE, "Let held jobs start", "", "  unum release 12"),
		command("requeue", api.ChangeQueueRequest_REQUEUE, "End running jobs and queue them again",
			`End the current run of submitted jobs and queue them again under the same IDs. A job gets TERM,
and KILL after a grace period. An ID is a job, an array, or tasks of an array as in 12_3 or
12_[4-9]. To keep a job from starting again at once, run unum hold first.`, "  unum requeue 15\n  unum requeue 12_3"),
	}
}

// forEachJob calls do for each named job. It returns 1 if a call failed, and 125 if a node was unavailable.
func forEachJob(ctx context.Context, sock string, errOut io.Writer, verb string, jobs []string, do func(context.Context, *api.Client, queueview.Ref) error) (code int) {
	err := api.Connect(ctx, sock, func(c *api.Client) error {
		for _, job := range jobs {
			ref, err := parseQueueRef(job)
			if err == nil {
				ctx, cancel := context.WithTimeout(ctx, askTimeout)
				err = do(ctx, c, ref)
				cancel()
			}
			if err != nil {
				if n := fail(errOut, verb, err); errs.Has(err, errs.Unavailable) {
					code = n
				}
				code = max(code, 1)
			}
		}
		return nil
	})
	if err != nil {
		return fail(errOut, verb, err)
	}
	return code
}

// changeQueued applies op to a submitted job, an array or some of its tasks.
func changeQueued(ctx context.Context, c *api.Client, op api.ChangeQueueRequest_Op, ref queueview.Ref) (err error) {
	req, list := &api.ChangeQueueRequest{Op: op, Job: ref.Job}, queueLister(ctx, c)
	switch {
	case ref.Indexes != nil && (op == api.ChangeQueueRequest_HOLD || op == api.ChangeQueueRequest_RELEASE):
		err = errs.E(errs.Invalid, "", "", "job %v: a hold applies to a whole array, so name %d", ref, ref.Job)
	case ref.Several():
		var entries []*api.QueueEntry
		if entries, err = list(ref.Job); err == nil {
			_, err = ref.Select(entries)
		}
		req.Indexes = ref.IndexRanges()
	default:
		req.Job, err = ref.Resolve(list)
	}
	if err == nil {
		_, err = c.Queue.Change(ctx, req)
	}
	return err
}
