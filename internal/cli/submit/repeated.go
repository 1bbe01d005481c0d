package submit

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
)

// onceOnly are the flags that make no sense for a job that a schedule submits, or that the schedule defines itself.
var onceOnly = []string{"name", "after", "after-any", "after-failure", "begin", "deadline", "hold", "wait", "dry-run", "json"}

// AddRepeatedFlags defines the flags of a job that a schedule submits. The result returns the names and values given.
func AddRepeatedFlags(fs *pflag.FlagSet) func() [][2]string {
	var c Command
	var all pflag.FlagSet
	c.AddFlags(&all)
	all.VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(onceOnly, f.Name) {
			fs.AddFlag(f)
		}
	})
	return func() (flags [][2]string) {
		for _, f := range c.given {
			flags = append(flags, [2]string{f.Name, f.Value})
		}
		return flags
	}
}

// Repeated returns the request for such a job, and prints any remarks. As with cron, a script runs in place, and the job
// inherits only the basic variables. An empty dir means the current directory.
func Repeated(ctx context.Context, argv []string, dir string, flags [][2]string, dryRun bool, stderr io.Writer) (*api.SubmitRequest, error) {
	j := newJob(thisMachine())
	j.setArgv(argv)
	j.dir, j.cleanEnv, j.req.TestOnly = []byte(dir), true, dryRun
	for _, f := range flags {
		if err := j.setFlag(f[0], f[1]); err != nil {
			j.fault(fmt.Errorf("--%s %w", f[0], err))
		}
	}
	err := j.complete(ctx)
	for _, r := range j.remarks {
		fmt.Fprintln(stderr, "unum: "+printable.String(r))
	}
	return j.req, err
}
