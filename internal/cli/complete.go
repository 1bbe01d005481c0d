package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// jobNames offers jobs, the newest first: those that run, or all.
func jobNames(all bool) cobra.CompletionFunc {
	return cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
		theJobs, _, _, err := clusterJobs(ctx, c, all)
		for _, j := range theJobs {
			out = append([]cobra.Completion{cobra.CompletionWithDesc(fmt.Sprint(j.Id), view.Command(j.Argv))}, out...)
		}
		return out, err
	})
}

// queuedNames offers the submitted jobs and arrays that are unfinished, the newest first.
var queuedNames = cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	entries, err := queueEntries(ctx, c, &api.ListQueueRequest{})
	slices.SortFunc(entries, queueview.Compare)
	for _, e := range slices.Backward(entries) {
		out = append(out, cobra.CompletionWithDesc(fmt.Sprint(e.Submission), printable.String(queueview.Name(e))))
	}
	return slices.Compact(out), err
})

// orQueued offers what jobs does, and then the other submitted jobs.
func orQueued(jobs cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		placed, directive := jobs(cmd, args, typed)
		queued, _ := queuedNames(cmd, args, typed)
		seen := map[string]bool{}
		return slices.DeleteFunc(append(placed, queued...), func(c cobra.Completion) bool {
			id, _, _ := strings.Cut(c, "\t")
			repeated := seen[id]
			seen[id] = true
			return repeated
		}), directive
	}
}

// offer has the shells offer nodes and jobs where verbs take them.
func offer(root *cobra.Command) {
	for path, f := range map[string]cobra.CompletionFunc{
		"remove": cmdenv.Nodes, "kill": orQueued(jobNames(false)), "attach": orQueued(jobNames(false)),
		"wait": orQueued(jobNames(true)), "logs": orQueued(jobNames(true)), "why": orQueued(jobNames(true)),
		"queue": queuedNames, "hold": queuedNames, "release": queuedNames, "requeue": queuedNames,
		"ps": jobNames(true), "run": ofRun, "migrate": ofMigrate, "checkpoint": jobNames(false), "drain": cmdenv.Nodes, "undrain": cmdenv.Nodes, "maintenance": cmdenv.Nodes,
	} {
		c, _, _ := root.Find([]string{path})
		c.ValidArgsFunction = f
	}
	each, _, _ := root.Find([]string{"each"})
	for _, flag := range []string{"on", "not-on"} {
		if err := each.RegisterFlagCompletionFunc(flag, cmdenv.Nodes); err != nil {
			panic(err) // there is no such flag
		}
	}
}

// ofMigrate completes unum migrate: a job, then a node.
func ofMigrate(cmd *cobra.Command, args []string, word string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) == 0 {
		return jobNames(false)(cmd, args, word)
	}
	return cmdenv.Nodes(cmd, args, word)
}

// ofRun completes unum run, whose flags the front end reads: nodes after --on and --not-on,
// commands and files elsewhere.
func ofRun(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
	flag := ""
	if len(args) > 0 {
		flag = args[len(args)-1]
	}
	if name, _, is := strings.Cut(typed, "="); is {
		flag = name
	}
	if flag != "--on" && flag != "--not-on" {
		return nil, cobra.ShellCompDirectiveDefault
	}
	return cmdenv.Nodes(cmd, args, typed) // the shells put them behind a --on=
}
