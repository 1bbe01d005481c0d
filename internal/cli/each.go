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
	"github.com/unum-os/unum/internal/cli/each"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

func eachCommand() *cobra.Command {
	cfg := each.Config{}
	var bar, noBar bool
	var mem string
	cmd := &cobra.Command{
		Use:   "each [flags] [--] [COMMAND [ARGUMENT...]]",
		Short: "Run a command for each line of input, over the cluster",
		Long: `Run a command for each line of input, over the cluster. {} in its arguments stands
for the line; without a {} the line is its last argument. Without a COMMAND each line is
one, for a shell. Empty lines at the end are none; LF, CR LF and CR each end a line, and
a byte-order mark or UTF-16 changes nothing. With --null all is taken as it is.

Each runs where it costs least, as under unum run, in this directory and with this
environment; its input is empty. There run as many at once as the nodes have processors
that others leave free, one on each at least. What a command writes is printed when it has
ended, in one piece.

A command whose node dies is run again on another: it may then have run in part, and its
first output is not printed. With --resume FILE a sweep that was ended goes on where it
was: what ended with code 0 is not run again.

Exit code: 0 if all ended with 0, else that of the first line whose did not (as of unum
run); 128+n after signal n, which the commands get too, and a second one ends all at
once; 125 if Unum failed.`,
		Example: `  seq 500 | unum each -- ./fit --seed {} --out out/{}.csv
  ls *.wav | unum each --ordered --resume done flac -s
  unum each < commands`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if cfg.Jobs < 0 || cfg.Retries < 0 || cfg.Timeout < 0 || !(cfg.Demand.CPUs >= 0) {
				return errs.E(errs.Invalid, "", "", "--jobs, --retries, --timeout and --cpus are not negative")
			}
			if mem != "" {
				var err error
				if cfg.Demand.Memory, err = frontend.ParseSize(mem); err != nil {
					return errs.E(errs.Invalid, "", "", "--mem %v", err)
				}
				cfg.Demand.Fits = true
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
			return exit(n)
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.BoolVarP(&cfg.Ordered, "ordered", "k", false, "print in the order of the lines")
	f.BoolVar(&cfg.JSON, "json", false, "print an object for each command, on a line: line, input, node, code, signal, seconds, stdout, stderr, ...")
	f.IntVarP(&cfg.Jobs, "jobs", "j", 0, "so many at once, wherever it costs least (default: as the nodes have room)")
	f.IntVar(&cfg.Retries, "retries", 3, "how often a command is run again whose node was lost")
	f.DurationVar(&cfg.Timeout, "timeout", 0, "end each command after this time, as in 90s or 2h (code 124)")
	f.StringVar(&cfg.Resume, "resume", "", "note in this file what was done, and leave out what it says was done well")
	f.Float64Var(&cfg.Demand.CPUs, "cpus", 0, "each keeps so many processors busy (default 1)")
	f.StringVar(&mem, "mem", "", "each only where so much memory is free, as in 512MiB or 4GiB")
	f.StringSliceVar(&cfg.On, "on", nil, "on these nodes only (n2, or its host name)")
	f.StringSliceVar(&cfg.NotOn, "not-on", nil, "not on these")
	f.StringVar(&cfg.Root, "root", "", "whose files the commands see, as of unum run (default: chosen for each node by COMMAND; with --on, here)")
	f.BoolVarP(&cfg.Null, "null", "0", false, "lines end with a NUL, as find -print0 has them")
	f.BoolVar(&bar, "progress", false, "show how far it is (default: if stderr is a terminal)")
	f.BoolVar(&noBar, "no-progress", false, "do not show how far it is")
	return cmd
}
