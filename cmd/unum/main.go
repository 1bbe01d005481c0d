// Command unum is the program that users run.
//
// It handles run, sh and the shim itself, and passes every other subcommand to the core
// (package cli). A plain go build links the core in. With the tag embedcore, which the
// Makefile sets, the core is a separate program that is embedded and executed from memory,
// so that run and sh start in about a millisecond (decision 0008).
//
// Under the name of one of Slurm's commands, such as sbatch, it runs unum slurm NAME.
package main

import (
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/cli/slurm/links"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/job/spread"
	"github.com/unum-os/unum/internal/job/taskrunner"
	"github.com/unum-os/unum/internal/sys/proctitle"
)

func main() {
	frontend.Program = "/proc/self/exe"
	if len(os.Args) > 0 {
		switch name := filepath.Base(os.Args[0]); {
		case os.Args[0] == taskrunner.Name:
			proctitle.Set()
			os.Exit(taskrunner.Work())
		case os.Args[0] == monitor.Name:
			proctitle.Set()
			os.Exit(monitor.Main())
		case os.Args[0] == spread.StandInName:
			os.Exit(frontend.StandIn())
		case os.Args[0] == spread.WatcherName:
			os.Exit(spread.Watch())
		case os.Args[0] == batch.Name:
			os.Exit(batch.Launch())
		case os.Args[0] == jobapi.WasmName:
			os.Args = append([]string{"unum", jobapi.WasmArg}, os.Args[1:]...)
		case name == "sh", name == "bash":
			os.Exit(frontend.Sh(name, os.Args[1:]))
		default:
			if command, ok := links.Command(name); ok {
				os.Args = append([]string{"unum", "slurm", command}, os.Args[1:]...)
			}
		}
	}
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "run":
			os.Exit(frontend.Run(os.Args[2:]))
		case "sh":
			os.Exit(frontend.Sh("sh", os.Args[2:]))
		case shim.Arg:
			shim.Main()
		case shim.ToolArg:
			shim.ToolMain(os.Args[2:])
		}
	}
	os.Exit(core())
}
