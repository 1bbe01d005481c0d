// Command unum-slurm is unum slurm without the rest of the core, so that it starts several times as fast. The front end
// gets it from the daemon for the commands that scripts call in loops (decision 0105).
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/unum-os/unum/internal/cli/slurm"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/proctitle"
	"github.com/unum-os/unum/internal/sys/signals"
)

func main() {
	proctitle.Set()
	frontend.Program = os.Getenv("UNUM_EXE")
	for _, c := range slurm.Commands() {
		if len(os.Args) > 2 && os.Args[2] == c.Name {
			os.Exit(c.Run(signals.Context(context.Background()), os.Args[3:], os.Stdout, os.Stderr))
		}
	}
	fmt.Fprintln(os.Stderr, "unum: want slurm COMMAND [ARGUMENT...]")
	os.Exit(jobapi.CodeFailed)
}
