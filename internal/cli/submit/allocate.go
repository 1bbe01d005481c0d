package submit

import (
	"context"
	"errors"
	"io"

	"github.com/unum-os/unum/internal/job/slurmopt"
)

// placeholder is the script of an interactive job, which only holds the allocation.
const placeholder = "#!/bin/sh\nexec sleep 2147483647\n"

// Allocation asks for an interactive job, whose work its caller starts later.
type Allocation struct {
	Name    string           // salloc or srun
	Args    []string         // its command line, for display
	Given   []slurmopt.Found // all options in Args
	Options []slurmopt.Found // those that apply to the job, by the names that sbatch has for them
	Command []string         // for display
}

// Allocate submits an interactive job and returns its ID. It prints remarks to stderr.
func Allocate(ctx context.Context, a Allocation, stderr io.Writer) (uint64, error) {
	j := newJob(thisMachine())
	j.setArgv(a.Command)
	j.req.Script, j.req.Tags[LineTag] = []byte(placeholder), submitLine(a.Name, a.Args, a.Given)
	j.req.SlurmVariables, j.req.Interactive, j.req.NoRestart = true, true, true
	if j.applySlurm(a.Options); len(j.faults) > 0 {
		return 0, errors.Join(j.faults...)
	}
	return j.submit(ctx, stderr, a.Name+": ")
}
