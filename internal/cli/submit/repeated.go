package submit

import (
	"context"
	"fmt"
	"io"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// Repeated returns the request for a job that a schedule submits, and prints any remarks. As with cron, a script runs
// in place, and the job inherits only the basic variables. An empty dir means the current directory. The flags are names
// from the table of job options, with their values.
func Repeated(ctx context.Context, argv []string, dir string, flags [][2]string, dryRun bool, stderr io.Writer) (*api.SubmitRequest, error) {
	j := newJob(thisMachine())
	j.setArgv(argv)
	j.dir, j.cleanEnv, j.req.TestOnly = []byte(dir), true, dryRun
	j.applyFlags(jobopt.Schedule, flags)
	err := j.complete(ctx)
	for _, r := range j.remarks {
		fmt.Fprintln(stderr, "unum: "+printable.String(r))
	}
	return j.req, err
}
