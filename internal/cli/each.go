package cli

import (
	"cmp"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/jobflags"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/each"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobopt"
	"github.com/unum-os/unum/internal/sys/signals"
)

// eachRetries is how often unum each retries a command by default. The help of --retries repeats it.
const eachRetries = 3

func eachCommand() *cobra.Command {
	cfg := each.Config{Retries: eachRetries}
	var bar, noBar bool
	cmd := &cobra.Command{
		Use:   "each [flags] [--] [COMMAND [ARGUMENT...]]",
		Short: "Run a command for each line of input, across the cluster",
		Long: `Run a command for each line of input, across the cluster. {} in the arguments is replaced
by the line; without {} the line becomes the last argument. Without COMMAND, each line is run as
a shell command. Lines may end with LF, CR LF or CR, and the input may be UTF-16 or have a
byte-order mark. Trailing empty lines are ignored. With --null, NUL separates the items and
nothing is converted.

Each command runs on the cheapest node, as with unum run, in the current directory and
environment, with empty input. Each node runs as many commands at once as it has idle CPUs,
and at least one. A command's output is printed in one piece when it ends.

If a node dies, its commands run again on another node. They may already have run in part, and
the output of that attempt is discarded. With --resume FILE, an interrupted run continues where it
stopped: commands that exited with 0 are not run again.

Exit code: 0 if all commands exited with 0, otherwise the code of the first failed line in input
order, as unum run reports it; 125 if Unum failed; 128+n after signal n. The signal is forwarded
to the commands, and a second signal ends them all immediately.`,
		Example: `  seq 500 | unum each -- ./fit --seed {} --out out/{}.csv
  ls *.wav | unum each --ordered --resume done.log -- flac -s
  unum each < commands`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if cfg.Jobs < 0 {
				return errs.E(errs.Invalid, "each", "", "--jobs must not be negative")
			}
			cfg.Argv, cfg.Input, cfg.Out, cfg.Err = args, os.Stdin, os.Stdout, os.Stderr
			if len(cfg.On) > 0 {
				cfg.Root = cmp.Or(cfg.Root, jobapi.RootHere)
			}
			// The face has put these there for the core.
			cfg.Env = slices.DeleteFunc(os.Environ(), func(e string) bool {
				return strings.HasPrefix(e, "UNUM_EXE=") || strings.HasPrefix(e, socket.ImageEnv+"=")
			})
			out, err1 := os.Stdout.Stat()
			errOut, err2 := os.Stderr.Stat()
			cfg.Same = err1 == nil && err2 == nil && os.SameFile(out, errOut)
			if bar || !noBar && term.IsTerminal(2) {
				cfg.Progress = os.Stderr
			}
			ctx, heard := signals.Take(cmd.Context(), syscall.SIGQUIT)
			first := make(chan os.Signal, 1)
			go func() {
				first <- <-heard
				end(cmd.Context(), 128+int((<-heard).(syscall.Signal))) // the daemon ends what has no caller
			}()
			stops := make(chan os.Signal, 1)
			signal.Notify(stops, syscall.SIGTSTP)
			cfg.Signals, cfg.Stops = first, stops
			n, err := each.Run(ctx, cfg)
			if err != nil {
				return errs.Wrap(err, "each", "")
			}
			return cmdenv.Exit(n)
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.BoolVarP(&cfg.Ordered, "ordered", "k", false, "print output in the order of the input lines")
	f.BoolVar(&cfg.JSON, "json", false, "print each command's result as one line of JSON, with the keys line, input, node, code, signal, error, seconds, cpu_seconds, tries, stdout and stderr")
	f.IntVarP(&cfg.Jobs, "jobs", "j", 0, "run this many commands at once, on the cheapest nodes (default: as many as the idle CPUs allow)")
	f.StringVar(&cfg.Resume, "resume", "", "record progress in this file, and skip the commands that it lists as successful")
	f.BoolVarP(&cfg.Null, "null", "0", false, "lines end with NUL, as from find -print0")
	f.BoolVar(&bar, "progress", false, "show progress (default: if stderr is a terminal)")
	f.BoolVar(&noBar, "no-progress", false, "do not show progress")
	jobflags.Add(f, jobopt.Each, func(v jobopt.Value) error { return setEachOption(&cfg, v) })
	return cmd
}

func setEachOption(cfg *each.Config, v jobopt.Value) error {
	switch v.Name {
	case "cpus":
		cfg.Demand.CPUs = v.Number
	case "mem":
		cfg.Demand.Memory, cfg.Demand.Fits = v.Bytes, v.Bytes > 0
	case "time":
		cfg.Timeout = v.Duration
	case "on":
		cfg.On = append(cfg.On, v.Items...)
	case "not-on":
		cfg.NotOn = append(cfg.NotOn, v.Items...)
	case "retries":
		cfg.Retries = v.Count
	case "patience":
		cfg.Patience = v.Patience
	case "root":
		cfg.Root = v.Text
	default:
		return jobopt.ErrUnhandled
	}
	return nil
}
