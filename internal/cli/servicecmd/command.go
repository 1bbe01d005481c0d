// Package servicecmd implements the subcommands service, app and apply.
package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// Commands returns the subcommands.
func Commands() []*cobra.Command {
	cmd := &cobra.Command{Use: "service", Short: "Keep servers running under a stable name",
		Long: `A service keeps a number of replicas of a command running, spread over the nodes. It replaces those that
crash, stay unhealthy or lose their node. Its public ports are open on every node and lead to a healthy
replica. A service with one replica never runs twice, so it can keep a database in /unum.`,
		Example: "  unum service create web --replicas 2 --port 8080:8000 --dir /unum/www -- python3 -m http.server 8000\n  unum service list web"}
	cmd.AddCommand(listCommand(), logsCommand(), scaleCommand(), updateCommand(), rollbackCommand(), removeCommand())
	for _, sub := range cmd.Commands() {
		sub.ValidArgsFunction = names
	}
	cmd.AddCommand(createCommand(), execCommand(), volumesCommand())
	return []*cobra.Command{cmd, applyCommand(), appCommand()}
}

// invocation is one run of a subcommand.
type invocation struct {
	ctx         context.Context
	daemon      *api.Client
	out, errOut io.Writer
	detach      bool
}

// errFailed says that a service has not reached the wanted state, and that the user has been told why.
var errFailed = errors.New("the service has failed")

// run connects a subcommand to the daemon.
func run(f func(in *invocation, args []string) error) func(*cobra.Command, []string) error {
	return cmdenv.Run(func(cmd *cobra.Command, c *api.Client, args []string) error {
		in := &invocation{ctx: cmd.Context(), daemon: c, out: cmd.OutOrStdout(), errOut: cmd.ErrOrStderr()}
		in.detach, _ = cmd.Flags().GetBool("detach") // only changes have it
		err := f(in, args)
		if errors.Is(err, errFailed) {
			return cmdenv.Exit(1)
		}
		return err
	})
}

// waiting adds the flag --detach.
func waiting(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolP("detach", "d", false, "return once the change is recorded, without waiting for the replicas")
	return cmd
}

// printf is fmt.Fprintf with printable arguments.
func printf(w io.Writer, format string, args ...any) {
	for i, arg := range args {
		if s, ok := arg.(string); ok {
			args[i] = printable.String(s)
		}
	}
	fmt.Fprintf(w, format, args...)
}

func (in *invocation) get(name string, output bool) (*api.Service, error) {
	if name == "" { // the daemon would list all
		return nil, errNoName
	}
	resp, err := in.daemon.Services.List(in.ctx, &api.ListServicesRequest{Name: name, Output: output})
	if err != nil {
		return nil, err
	}
	if resp.Stale {
		return nil, errs.E(errs.NoQuorum, "", "", "too few storage nodes answer").WithRemedy("unum status")
	}
	return resp.Services[0], nil
}

var errNoName = errs.E(errs.Invalid, "", "", "the service's name is empty")

var names = cmdenv.CompleteFirst(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	resp, err := c.Services.List(ctx, &api.ListServicesRequest{})
	for _, s := range resp.GetServices() {
		out = append(out, cobra.CompletionWithDesc(s.Name, s.State))
	}
	return out, err
})
