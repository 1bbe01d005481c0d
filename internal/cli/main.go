package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/alertcmd"
	"github.com/unum-os/unum/internal/cli/backupcmd"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/findcmd"
	_ "github.com/unum-os/unum/internal/cli/gopath" // before others look into the caller's home
	"github.com/unum-os/unum/internal/cli/httpscmd"
	"github.com/unum-os/unum/internal/cli/imagecmd"
	"github.com/unum-os/unum/internal/cli/messagecmd"
	"github.com/unum-os/unum/internal/cli/noticecmd"
	"github.com/unum-os/unum/internal/cli/offlinecmd"
	"github.com/unum-os/unum/internal/cli/powercmd"
	"github.com/unum-os/unum/internal/cli/publishcmd"
	"github.com/unum-os/unum/internal/cli/reliabilitycmd"
	"github.com/unum-os/unum/internal/cli/schedulecmd"
	"github.com/unum-os/unum/internal/cli/secretcmd"
	"github.com/unum-os/unum/internal/cli/servicecmd"
	"github.com/unum-os/unum/internal/cli/sitecmd"
	"github.com/unum-os/unum/internal/cli/ssocmd"
	"github.com/unum-os/unum/internal/cli/txcmd"
	"github.com/unum-os/unum/internal/cli/vmcmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/driver/wasm/wasi"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/lab"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/fdstore"
	"github.com/unum-os/unum/internal/sys/proctitle"
	"github.com/unum-os/unum/internal/sys/signals"
)

// Main runs the subcommand that os.Args names and exits. UNUM_EXE must hold the path of
// the unum program.
func Main() {
	proctitle.Set()
	fdstore.KeeperMain()
	fusefs.GuardMain(func(dir string) { process.KillShims(process.ShimMount, dir) })
	lab.InitMain()
	wasi.Main()
	frontend.Program = os.Getenv("UNUM_EXE")
	ctx := signals.Context(context.Background())
	root := rootCommand()
	root.SetArgs(findcmd.Arguments(imagecmd.Arguments(signalFlag(os.Args[1:]))))
	end(ctx, code(ctx, root.ExecuteContext(ctx)))
}

// end ends the program with a code; or by the signal for which that stands, if it is one
// by which shells and make give up what they are at and this process has got it.
func end(ctx context.Context, n int) {
	if s := syscall.Signal(n - 128); (s == syscall.SIGINT || s == syscall.SIGQUIT) && signals.Heard(ctx, s) {
		frontend.Raise(s, false)
	}
	os.Exit(n)
}

// rootCommand is the tree of all commands.
func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:     "unum",
		Short:   "Out of many machines, one computer",
		Version: version(),
		Long: `Unum turns a set of Linux machines into one computer, with one shared file system, /unum,
and one process table. Each machine is a node. A job is a command that Unum runs, normally on
the cheapest node: the one where it is slowed least and slows other jobs least.`,
		Example: `  unum up -d                       # start a one-node cluster in the background
  unum token                       # print the command to run on the next machine
  unum join -d alpha:7400 TOKEN    # make this machine a node
  cd /unum && unum run make -j8    # run a command on the cheapest node
  unum lab up --nodes 3            # try a cluster on one machine`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	group := func(id, title string, cmds ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title + ":"})
		for _, c := range cmds {
			c.GroupID = id
		}
		root.AddCommand(cmds...)
	}
	group("cluster", "Set up a cluster", upCommand(), tokenCommand(), joinCommand(), witnessCommand(), allowOldDaemon(downCommand()),
		leaveCommand(), removeCommand(), fenceCommand(), rekeyCommand(), recoverCommand(), patienceCommand(), maintenanceCommand(), allowOldDaemon(upgradeCommand()), diskCommand(),
		allowOldDaemon(lab.Command(labHooks())))
	group("jobs", "Run and control jobs", append(lightCommands(), eachCommand(), psCommand(), logsCommand(),
		attachCommand(), waitCommand(), killCommand(), checkpointCommand(), restoreCommand(), imagecmd.Command())...)
	group("queue", "Queue jobs", slices.Concat(submitCommands(), queueCommands(), slurmCommands())...)
	group("services", "Keep services running", append(servicecmd.Commands(), vmcmd.Command(),
		schedulecmd.Command(), secretcmd.Command(), httpscmd.Command())...)
	group("placement", "Place and move jobs", append(priceCommands(), whyCommand(), migrateCommand(), drainCommand(), undrainCommand(),
		balanceCommand(), powercmd.Command(), policyCommand(), simCommand())...)
	group("files", "Manage files and volumes", volumeCommand(), backupcmd.Command(), txcmd.Command(), dfCommand(), duCommand(), findcmd.Command(),
		fsckCommand(), reliabilitycmd.Command(), lostCommand())
	group("messages", "Send messages to programs and users", append(messagecmd.Commands(), noticecmd.Commands()...)...)
	group("offline", "Work without a network", offlinecmd.Commands()...)
	group("sharing", "Reach the cluster from other machines", shareCommand(), keyCommand(), consoleCommand(), sitecmd.Command(), sitecmd.EndorseCommand(),
		publishcmd.Publish(), publishcmd.Fetch())
	group("users", "Manage users", userCommand(), ssocmd.Command(), loginCommand(), logoutCommand(), whoamiCommand(), auditCommand())
	group("inspect", "Inspect the cluster", statusCommand(), nodesCommand(), topCommand(), eventsCommand(), alertcmd.Command(), doctorCommand(),
		configCommand(), recordCommand())
	root.AddCommand(versionCommand(), manCommand())
	root.InitDefaultCompletionCmd()
	showHelp := root.HelpFunc()
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		showSwitchesPlainly(c)
		showHelp(c, args)
	})
	offer(root)
	byPath(root)
	strict(root)
	root.SetFlagErrorFunc(misset)
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) // of what is no verb there is none
	help.Args = func(_ *cobra.Command, args []string) error {
		if c, rest, _ := root.Find(args); c.HasSubCommands() {
			return known(c, rest)
		}
		return nil
	}
	return root
}

// allowOldDaemon lets a command and its subcommands reach a daemon that all others refuse as too old.
func allowOldDaemon(cmd *cobra.Command) *cobra.Command {
	cmd.PersistentPreRun = func(c *cobra.Command, _ []string) { c.SetContext(api.AllowOldDaemon(c.Context())) }
	return cmd
}

// lightCommands stand for the subcommands that the front end serves before the core
// starts, so that help, completion and manual know them.
func lightCommands() []*cobra.Command {
	light := func(name, use, short string) *cobra.Command {
		long, example, _ := strings.Cut(frontend.Usage(name), "\nExamples:\n")
		_, long, _ = strings.Cut(long, "\n\n")                    // the first line is the usage
		long = strings.Replace(long, "Flags:\n", "Flags:\n\n", 1) // so that the manual leaves the lines as they are
		if name == "sh" {
			example = "  make -j8 SHELL=\"unum sh\"\n  xargs -P8 -I{} unum sh -c '{}' < commands"
		}
		return &cobra.Command{Use: use, Short: short, Long: long, Example: strings.TrimRight(example, "\n"), DisableFlagParsing: true,
			RunE: func(*cobra.Command, []string) error {
				return fmt.Errorf("%s is implemented by the unum program, not by its core", name)
			}}
	}
	return []*cobra.Command{
		light("run", "run [flags] CMD [ARG...]", "Run a command on the cheapest node"),
		light("sh", "sh [-c STRING]", "Run shell commands on the cluster, for make SHELL= and xargs"),
	}
}

// code says what is to be said of err and returns the exit code: 128+n after
// signal n, of which its sender knows.
func code(ctx context.Context, err error) int {
	if err == nil {
		return 0
	}
	n := 125
	var c cmdenv.Code
	var e *lab.ExitError
	switch s, hit := signals.Ended(ctx); {
	case errors.As(err, &e): // it hears signals itself
		n, err = e.Code, e.Err
	case errors.Is(err, node.ErrLeft):
		n = codeLeft
	case errors.As(err, &c) && (!hit || c != 125):
		return int(c)
	case hit:
		n = 128 + int(s)
		if errs.Has(err, errs.Interrupted) || errors.As(err, &c) {
			return n
		}
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "unum: %v\n", err)
	}
	return n
}
