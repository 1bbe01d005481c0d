package cli

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

// processJSON is a process as --json shows it.
type processJSON struct {
	Job     uint64  `json:"job"`
	Node    string  `json:"node"`
	PID     uint32  `json:"pid"`
	Parent  uint32  `json:"ppid"`
	State   string  `json:"state"`
	CPU     float64 `json:"cpu_seconds"`
	RSS     int64   `json:"rss_bytes"`
	Command string  `json:"command"`
}

// forJobsOrAll is forEachJob with each job's ID. Without jobs it calls do once, with 0.
func forJobsOrAll(ctx context.Context, sock string, errOut io.Writer, subcommand string, jobs []string, do func(context.Context, *api.Client, uint64) error) int {
	if len(jobs) > 0 {
		return forEachJob(ctx, sock, errOut, subcommand, jobs, func(ctx context.Context, c *api.Client, ref queueview.Ref) error {
			id, err := ref.Resolve(queueLister(ctx, c))
			if err != nil {
				return err
			}
			return do(ctx, c, id)
		})
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	err := api.Connect(ctx, sock, func(c *api.Client) error { return do(ctx, c, 0) })
	if err == nil {
		return 0
	} else if code := fail(errOut, subcommand, err); errs.Unanswered(err) {
		return code
	}
	return 1
}

// runProcesses is `unum ps ID...` and `unum ps --processes`. An incomplete list is a failure, unless it is watched.
func runProcesses(ctx context.Context, sock string, out, errOut io.Writer, asJSON, watched bool, jobs []string) int {
	rows, incomplete := []processJSON{}, false
	code := forJobsOrAll(ctx, sock, errOut, "ps", jobs, func(ctx context.Context, c *api.Client, job uint64) error {
		parts, err := c.Processes.List(ctx, &api.ListProcessesRequest{Job: job})
		for err == nil {
			var j *api.JobProcesses
			if j, err = parts.Recv(); j.GetProblem() != "" {
				incomplete = true
				fmt.Fprintf(errOut, "unum: ps: the list is incomplete: %s\n", printable.String(j.Problem))
			}
			for _, p := range j.GetProcesses() {
				rows = append(rows, processJSON{j.Job, ids.Node(j.Node).String(), p.Pid, p.Parent, p.State, p.Cpu.AsDuration().Seconds(), p.RssBytes, view.Command(p.Argv)})
			}
		}
		if err == io.EOF {
			return nil
		}
		return err
	})
	if code != 0 && len(rows) == 0 {
		return code
	}
	if err := printProcesses(out, rows, asJSON); err != nil {
		return fail(errOut, "ps", err)
	} else if incomplete && !watched {
		return jobapi.CodeFailed
	}
	return code
}

func printProcesses(out io.Writer, rows []processJSON, asJSON bool) error {
	if asJSON {
		return cmdenv.JSON(out, rows)
	}
	tw := table.New(out)
	fmt.Fprintln(tw, "JOB\tNODE\tPID\tPPID\tSTATE\tCPU\tRSS\tCOMMAND")
	for _, p := range rows {
		fmt.Fprintf(tw, "%d\t%s\t%d\t%d\t%s\t%s\t%s\t%s\n", p.Job, p.Node, p.PID, p.Parent, p.State, cpuTime(p.CPU), units.Short(p.RSS), shortCommand(p.Command))
	}
	return tw.Flush()
}

// runKillProcess is `unum kill --pid PID [ID]`, with the exit codes of runKill.
func runKillProcess(ctx context.Context, sock string, errOut io.Writer, signal, pidText string, jobs []string) int {
	sig, err := signals.Parse(signal)
	if err != nil {
		return fail(errOut, "kill", err)
	}
	pid, err := strconv.ParseUint(strings.TrimSpace(textfile.Decode(pidText)), 10, 31) // it often comes from a file
	if err != nil || pid == 0 {
		return fail(errOut, "kill", errs.E(errs.Invalid, "", "", "--pid %.40q: want one number above 0, as unum ps --processes shows them", pidText))
	}
	return forJobsOrAll(ctx, sock, errOut, "kill", jobs, func(ctx context.Context, c *api.Client, job uint64) error {
		_, err := c.Processes.Kill(ctx, &api.KillProcessRequest{Pid: uint32(pid), Signal: int32(sig), Job: job})
		return err
	})
}
