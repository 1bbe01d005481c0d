// Package servicecmd implements the subcommands service, app and apply.
package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// completeLimit bounds the question for names when the user presses Tab.
const completeLimit = time.Second

// Exit returns the error that ends the program with a code and no further message.
type Exit func(code int) error

// Commands returns the subcommands.
func Commands(exit Exit) []*cobra.Command {
	cmd := &cobra.Command{Use: "service", Short: "Keep servers running under a stable name",
		Long: `A service keeps a number of replicas of a command running, spread over the nodes. It replaces those that
crash, stay unhealthy or lose their node. Its public ports are open on every node and lead to a healthy
replica. A service with one replica never runs twice, so it can keep a database in /unum.`,
		Example: "  unum service create web --replicas 2 --port 8080:8000 --dir /unum/site -- python3 -m http.server 8000\n  unum service list web"}
	cmd.AddCommand(listCommand(exit), logsCommand(exit), scaleCommand(exit), updateCommand(exit), rollbackCommand(exit), removeCommand(exit))
	for _, sub := range cmd.Commands() {
		sub.ValidArgsFunction = names
	}
	cmd.AddCommand(createCommand(exit), execCommand(exit), volumesCommand(exit))
	return []*cobra.Command{cmd, applyCommand(exit), appCommand(exit)}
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
func run(exit Exit, f func(in *invocation, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := api.Dial(cmd.Context(), socket.Path())
		if err != nil {
			return err
		}
		defer c.Close()
		in := &invocation{ctx: cmd.Context(), daemon: c, out: cmd.OutOrStdout(), errOut: cmd.ErrOrStderr()}
		in.detach, _ = cmd.Flags().GetBool("detach") // only changes have it
		if err = f(in, args); errors.Is(err, errFailed) {
			return exit(1)
		}
		return err
	}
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

func names(cmd *cobra.Command, args []string, _ string) (out []cobra.Completion, _ cobra.ShellCompDirective) {
	for _, s := range completable(cmd, args) {
		out = append(out, cobra.CompletionWithDesc(s.Name, s.State))
	}
	return out, cobra.ShellCompDirectiveNoFileComp
}

// completable returns the services for completing a first argument. Without an answer, nothing is offered.
func completable(cmd *cobra.Command, args []string) []*api.Service {
	ctx, cancel := context.WithTimeout(cmd.Context(), completeLimit)
	defer cancel()
	if len(args) > 0 {
		return nil
	}
	c, err := api.Dial(ctx, socket.Path())
	if err != nil {
		return nil
	}
	defer c.Close()
	resp, _ := c.Services.List(ctx, &api.ListServicesRequest{})
	return resp.GetServices()
}
