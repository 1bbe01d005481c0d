// Command unum is the program people type. It is light on purpose: `unum run` and
// `unum sh` stand in for other commands, thousands of times in a make, and the
// shim stands under every program; they must start in a millisecond. Everything
// else, the daemon included, is the core, a program of its own carried inside
// and started from memory when one of its verbs is asked for.
//
// Nothing here does better with fewer processors than there are, and to read the limits of
// its control groups would cost the runtime a tenth of its start.
//
//go:debug containermaxprocs=0
//go:debug updatemaxprocs=0
package main

import (
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/shim"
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
		case name == "sh", name == "bash":
			os.Exit(frontend.Sh(name, os.Args[1:]))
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
