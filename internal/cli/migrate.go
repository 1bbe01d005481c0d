package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate"
)

func migrateCommand() *cobra.Command {
	var asJSON bool
	var to, method string
	cmd := &cobra.Command{Use: "migrate ID [NODE]", Short: "Move a running job to another node", Args: cobra.RangeArgs(1, 2),
		Long: `Move a running job to another node, with all its processes, open files, locks and streams.
The job pauses briefly and then continues. If the new node fails before it starts the job, the
job continues on its old node.
unum ps shows which jobs can move, and unum why explains why one cannot.

If the move may change the job's result, for example because a lock on a temporary file would no
longer exclude other programs, the command moves the job and prints a warning. In a lab, every
move warns about the device number of /unum, which differs between nodes that share a kernel.`,
		Example: "  unum migrate 41 n3\n  unum migrate 41 --to cheapest\n  unum migrate --json 41 gamma",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 && to != "" {
				return errs.E(errs.Invalid, "migrate", "", "give either a node or --to, not both")
			}
			if len(args) == 1 && to == "" {
				return errs.E(errs.Invalid, "migrate", "", "no destination: give a node, or --to cheapest").WithRemedy("unum migrate %s --to cheapest", args[0])
			}
			if len(args) == 2 {
				to = args[1]
			}
			return cmdenv.Exit(runMigrate(cmd.Context(), socket.Path(), os.Stdout, os.Stderr, asJSON, args[0], to, method))
		}}
	cmd.Flags().StringVar(&to, "to", "", "the destination node, or cheapest for the cheapest other node")
	cmd.Flags().StringVar(&method, "method", "", "precopy copies most memory while the job runs; straight (stop-and-copy) copies it while the job is paused; lazy (post-copy) copies it after the job resumes, and a failure then loses the job (default: precopy or straight, by size)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// MovedJSON is a move as `unum migrate --json` prints it.
type MovedJSON struct {
	Job         uint64   `json:"job"`
	From        string   `json:"from"`
	To          string   `json:"to"`
	Incarnation uint64   `json:"incarnation"`
	Method      string   `json:"method"`
	Why         string   `json:"why"` // that method
	Freeze      float64  `json:"freeze_ms"`
	Total       float64  `json:"total_ms"`
	Bytes       int64    `json:"bytes"`
	Warnings    []string `json:"warnings,omitempty"` // how the move may change the job's result
}

// runMigrate is `unum migrate JOB NODE`. Its code is 1 when the job is as it was, 125 when that is not known.
func runMigrate(ctx context.Context, sock string, out, errOut io.Writer, asJSON bool, job, to, method string) int {
	id, err := parseJob(job)
	if err != nil {
		return fail(errOut, "migrate", err)
	}
	if to == "cheapest" {
		to = ""
	}
	var m *api.MigrateResponse
	err = api.Connect(ctx, sock, func(c *api.Client) (err error) {
		m, err = c.Jobs.Migrate(ctx, &api.MigrateRequest{Job: uint64(id), To: to, Method: method})
		return err
	})
	if ctx.Err() != nil {
		fmt.Fprintf(errOut, "unum: migrate: a move that has begun continues; unum ps shows where job %d is\n", id)
		return jobapi.CodeFailed
	}
	if err != nil {
		return failOrRefuse(errOut, "migrate", err)
	}
	warn(errOut, uint64(id), m.Warnings)
	return say(out, errOut, "migrate", asJSON, MovedJSON{uint64(id), ids.Node(m.From).String(), ids.Node(m.To).String(), m.Incarnation, m.Method, m.Why,
		millis(m.Freeze.AsDuration()), millis(m.Total.AsDuration()), m.Bytes, m.Warnings}, describeMove(id, m))
}

// warn prints how a move or a restore may change a job's result.
func warn(errOut io.Writer, job uint64, warnings []string) {
	for _, w := range warnings {
		fmt.Fprintf(errOut, "unum: warning: job %d: %s\n", job, w)
	}
}

// describeMove says in a line how a job has moved.
func describeMove(id ids.Job, m *api.MigrateResponse) string {
	if m.Method == string(migrate.Unmoved) {
		return fmt.Sprintf("job %d already runs on %v", id, ids.Node(m.To))
	}
	line := fmt.Sprintf("job %d moved from %v to %v: it was frozen for %v", id, ids.Node(m.From), ids.Node(m.To), m.Freeze.AsDuration().Round(time.Millisecond))
	if m.Method == string(migrate.Lazy) {
		line += fmt.Sprintf(", and its memory (%s) had followed after %v", units.Short(m.Bytes), m.Total.AsDuration().Round(10*time.Millisecond))
	} else if m.Method == string(migrate.PreCopy) {
		line += fmt.Sprintf(", after its memory (%s) was copied while it ran", units.Short(m.Bytes))
	} else {
		line += fmt.Sprintf(", during which %s were transferred", units.Short(m.Bytes))
	}
	if m.Needs != 0 {
		line += fmt.Sprintf("; it uses the files of %v, and ends if that node goes away", ids.Node(m.Needs))
	}
	return line
}
