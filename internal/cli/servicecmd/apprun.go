package servicecmd

import (
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/compose"
)

func appRunCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "run [flags] APP SERVICE [COMMAND [ARG...]]", Short: "Run a command once, in a new container of a service", Args: cobra.MinimumNArgs(1),
		Long: `Run a command in a new container with a service's image, variables, secrets, volumes, user and networks, as
docker compose run --rm does. The container has no published ports, and gets none of the service's traffic.
Stopped dependencies start first. The Compose files are not needed. Only the owner and root may do this.

The command gets the standard input, and a terminal if both input and output are one. It runs at most once.
With a terminal, Ctrl-C goes to the command. Any other interruption returns at once, without the command's further
output. The command then gets SIGINT, SIGHUP and SIGKILL, a second apart, as it does if the connection ends.

The exit code is the command's, 126 if it could not start, and 125 if Unum failed.`,
		Example: "  unum app run shop web ./manage.py migrate\n  unum app run --entrypoint sh -u root shop web\n  unum app run shop db psql -h db -U postgres < dump.sql"}
	start, f := new(api.ExecStart), cmd.Flags()
	f.SetInterspersed(false)
	f.StringVarP(&start.User, "user", "u", "", "run as `USER[:GROUP]` of the container")
	f.StringVarP(&start.Dir, "workdir", "w", "", "working `DIRECTORY`")
	env := f.StringArrayP("env", "e", nil, "set an environment variable, as `KEY=VALUE`, or as KEY to pass on yours; repeatable")
	entrypoint := f.String("entrypoint", "", "replace the entry point with this `COMMAND`; empty: none")
	f.BoolVar(&start.NoDependencies, "no-deps", false, "neither start the service's dependencies nor wait for them")
	noTTY := f.BoolP("no-tty", "T", false, "never give the command a terminal")
	interactive := f.BoolP("interactive", "i", true, "pass the standard input to the command")
	f.BoolP("tty", "t", false, "accepted for compatibility: a terminal is the default")
	f.Bool("rm", false, "accepted for compatibility: the container is always removed")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := f.Parse(args[1:]); err != nil { // flags may follow the application too
			return errs.E(errs.Invalid, "", "", "%w", err)
		} else if f.NArg() == 0 {
			return errs.E(errs.Invalid, "", "", "the service is missing").WithRemedy("unum app list %s", args[0])
		}
		name, service := args[0], f.Arg(0)
		if start.Argv = f.Args()[1:]; len(start.Argv) > 0 && start.Argv[0] == "--" {
			start.Argv = start.Argv[1:]
		}
		start.Env, start.Tty = completeEnv(*env), !*noTTY && term.IsTerminal(0)
		return runForCode(cmd, func(in *invocation) (_ int, err error) {
			if f.Changed("entrypoint") {
				if start.Entrypoint, err = compose.SplitEntrypoint(*entrypoint); err != nil {
					return 0, err
				}
			}
			if start.Service, err = in.user().PrepareRun(in.ctx, name, service, !start.NoDependencies); err != nil {
				return 0, err
			}
			return in.exec(in.daemon.Services.Run, start, *interactive)
		})
	}
	return cmd
}

// completeEnv gives each name without a value that of this process's variable, or drops the name if there is none.
func completeEnv(list []string) (pairs []string) {
	for _, text := range list {
		if strings.Contains(text, "=") {
			pairs = append(pairs, text)
		} else if value, set := os.LookupEnv(text); set {
			pairs = append(pairs, text+"="+value)
		}
	}
	return pairs
}
