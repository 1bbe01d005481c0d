package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func psCommand() *cobra.Command {
	var asJSON, all, watch, forget, processes bool
	cmd := &cobra.Command{Use: "ps [ID...]", Short: "List the jobs of all nodes, or their processes",
		Example: "  unum ps\n  unum ps 41\n  unum ps --watch\n  unum ps --all --json\n  unum ps --forget 41 42",
		Args: func(cmd *cobra.Command, args []string) error {
			if forget {
				return cobra.MinimumNArgs(1)(cmd, args)
			}
			return nil
		},
		Long: `List the jobs of all nodes, newest last. Jobs started by a running job are listed below it.
A number after the state, as in running(2), counts the runs of a restarted job (unum run
--restart). A failed job shows its exit code or signal, as in exited:3 and exited:SIGTERM.
Submitted jobs appear once they have been placed on a node; unum queue lists them all.

NODE is where a job runs, and HOME is the node from which it was started. CPU is the processor
time that it has used, RSS its resident memory, and MOVABLE whether unum migrate can move it.

--json prints an array of objects, ordered by ID, with the keys id, parent, node, home, state,
stopped, incarnation, user, name, command, cpu_seconds, rss_bytes, started, ended, detached,
exit_code and past. Each restart or migration begins a new incarnation, and past says how the
previous one ended. The keys parent, name, ended, exit_code, past and stopped appear only where
they apply.

With IDs, list the processes of those jobs, and with --processes those of all your jobs. Root
sees every user's. PIDs are the ones that the job sees. --json then has the keys job, node, pid,
ppid, state, cpu_seconds, rss_bytes and command.

--forget deletes ended jobs and their output (unum logs). Otherwise they are deleted after
30 days, or sooner if their node is low on space or 1,000 later detached jobs have ended there.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if forget {
				return cmdenv.Exit(runForget(cmd.Context(), socket.Path(), os.Stderr, args))
			}
			show := func(out, errOut io.Writer) int { return runPS(cmd.Context(), socket.Path(), out, errOut, asJSON, all) }
			if processes || len(args) > 0 {
				if all {
					return refuse(cmd, "--all lists ended jobs, which have no processes")
				}
				show = func(out, errOut io.Writer) int {
					return runProcesses(cmd.Context(), socket.Path(), out, errOut, asJSON, watch, args)
				}
			}
			if watch {
				return cmdenv.Exit(watchPage(cmd.Context(), os.Stdout, os.Stderr, term.IsTerminal(1), show))
			}
			return cmdenv.Exit(show(os.Stdout, os.Stderr))
		}}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.Flags().BoolVar(&all, "all", false, "include ended jobs")
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every second")
	cmd.Flags().BoolVar(&forget, "forget", false, "delete these ended jobs and their output")
	cmd.Flags().BoolVar(&processes, "processes", false, "list the processes of your jobs")
	return cmd
}

// watchEvery is how often --watch refreshes a list.
const watchEvery = time.Second

// watchPage calls show until it fails or ctx ends. On a terminal each page replaces the last.
func watchPage(ctx context.Context, out, errOut io.Writer, terminal bool, show func(out, errOut io.Writer) int) int {
	t := time.NewTicker(watchEvery)
	defer t.Stop()
	for {
		var page, said bytes.Buffer
		code := show(&page, &said)
		if ctx.Err() != nil {
			return jobapi.CodeFailed // the caller knows which signal it was
		}
		if terminal {
			io.WriteString(out, "\x1b[H\x1b[2J")
		}
		errOut.Write(said.Bytes())
		if _, err := out.Write(page.Bytes()); err != nil || code != 0 {
			return max(code, jobapi.CodeFailed)
		}
		select {
		case <-t.C:
		case <-ctx.Done():
		}
	}
}

// runPS is `unum ps`: the jobs of the whole cluster, with all also the ended ones. The newest
// is the last; as JSON they stand in the order of their numbers, each before those it started.
func runPS(ctx context.Context, sock string, out, errOut io.Writer, asJSON, all bool) int {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var jobs []*api.Job
	var depth []int
	var last *api.ListJobsResponse
	err := api.Connect(ctx, sock, func(c *api.Client) (err error) {
		jobs, depth, last, err = listJobs(ctx, c, &api.ListJobsRequest{All: all, Moves: true})
		return err
	})
	if err != nil {
		return fail(errOut, "ps", err)
	}
	if !asJSON {
		jobs, depth = jobTree(newestLast(jobs))
	}
	names := map[uint32]string{}
	rows := make([]view.JobJSON, 0, len(jobs))
	for _, j := range jobs {
		if rows = append(rows, view.ToJobJSON(j, names)); j.Unsaved != "" && !asJSON {
			fmt.Fprintf(errOut, "unum: ps: job %d gets no checkpoint: %s\n", j.Id, j.Unsaved)
		}
		if j.Stranded != "" && j.End == nil && !asJSON {
			fmt.Fprintf(errOut, "unum: ps: no other node could resume job %d from its checkpoint: %s\n", j.Id, j.Stranded)
		}
	}
	for _, n := range last.GetSilent() {
		fmt.Fprintf(errOut, "unum: ps: node %v does not answer: its running jobs are shown as the cluster state last saw them\n", ids.Node(n))
	}
	if p := last.GetRecordProblem(); p != "" {
		fmt.Fprintf(errOut, "unum: ps: the cluster state cannot be read, so ended and lost jobs are missing: %s\n", p)
	}
	if asJSON {
		if err := cmdenv.JSON(out, rows); err != nil {
			return fail(errOut, "ps", err)
		}
		return 0
	}
	tw := table.New(out)
	address := func(string) string { return "" } // the column appears only if it is needed
	if slices.ContainsFunc(rows, func(w view.JobJSON) bool { return w.Address != "" }) {
		address = func(cell string) string { return cmp.Or(cell, "-") + "\t" }
	}
	fmt.Fprintln(tw, "ID\tNODE\tHOME\tSTATE\tUSER\tCPU\tRSS\tSTARTED\tMOVABLE\t"+address("ADDRESS")+"COMMAND")
	for i, w := range rows {
		if depth[i] > 0 {
			w.Command = strings.Repeat("  ", depth[i]-1) + `\_ ` + w.Command
		}
		if w.Stopped {
			w.State = "stopped"
		}
		if w.Moving != "" {
			w.State = "moving"
		}
		if runs := w.Incarnation - w.Moves; runs > 1 {
			w.State += fmt.Sprintf("(%d)", runs)
		}
		w.State += ending(jobs[i])
		if w.Node == "" {
			w.Node = "-"
		}
		fmt.Fprintf(tw, "%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", w.ID, w.Node, w.Home, w.State, w.User,
			cpuTime(w.CPU), units.Short(w.RSS), since(jobs[i].Start.AsTime()), movable(&w), address(w.Address)+shortCommand(w.Command))
	}
	if err := tw.Flush(); err != nil {
		return fail(errOut, "ps", err)
	}
	return 0
}

func movable(j *view.JobJSON) string {
	switch {
	case j.Movable == nil || j.Moving != "":
		return "-"
	case *j.Movable:
		return "yes"
	}
	return "no"
}

// ending is what stands behind the state of a job that did not end well: the signal that
// ended it, or its exit code.
func ending(j *api.Job) string {
	switch name := unix.SignalName(syscall.Signal(j.Signal)); {
	case name != "":
		return ":" + name
	case j.Signal != 0: // of the real-time ones, which have no names
		return fmt.Sprintf(":signal-%d", j.Signal)
	case j.Code != 0:
		return fmt.Sprintf(":%d", j.Code)
	}
	return ""
}

// jobUser returns the name of a job's user, or his number.
func jobUser(j *api.Job) string { return view.User(map[uint32]string{}, j) }

func shortCommand(s string) string {
	const most = 60 // leaves room for the other columns on a line of 132
	r := []rune(s)
	if len(r) <= most {
		return s
	}
	return string(r[:most-1]) + "…"
}

func since(t time.Time) string {
	t = t.Local()
	if time.Since(t) < 20*time.Hour {
		return t.Format("15:04:05")
	}
	return t.Format("Jan 02 15:04")
}

func cpuTime(s float64) string {
	if s < 60 {
		return fmt.Sprintf("%.2fs", s)
	}
	return time.Duration(s * 1e9).Round(time.Second).String()
}

// runForget is `unum ps --forget JOB...`: each job, which must have ended, and what it has
// printed is forgotten. Its code is 1 when at least one was not.
func runForget(ctx context.Context, sock string, errOut io.Writer, jobs []string) int {
	code := 0
	err := api.Connect(ctx, sock, func(a *api.Client) error {
		for _, s := range jobs {
			id, err := parseJob(s)
			if err == nil {
				c, cancel := context.WithTimeout(ctx, askTimeout)
				_, err = a.Jobs.Forget(c, &api.ForgetRequest{Job: uint64(id)})
				cancel()
			}
			if err != nil {
				fail(errOut, "ps --forget", err)
				code = 1
			}
		}
		return nil
	})
	if err != nil {
		return fail(errOut, "ps --forget", err)
	}
	return code
}
