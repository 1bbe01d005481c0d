package cli

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func consoleCommand() *cobra.Command {
	return &cobra.Command{
		Use: "console", Short: "Print a link that logs you in to the web console", Args: cobra.NoArgs,
		Long: `Print a link that logs you in to the web console of this server node. The link works once and
for five minutes. Whoever opens it acts with your rights, so do not pass it on.

The console listens only while a link or a session exists, by default on 127.0.0.1:7404. To reach
it from another machine, forward that port with ssh -L, or change the daemon's setting
console-addr. A session ends when you log out, after an hour without use, after twelve hours in
any case, and when the daemon stops.`,
		Example: "  unum console\n  sudo unum console   # also lets you drain nodes",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Console.Login(ctx, &api.ConsoleLoginRequest{})
				if err != nil {
					return err
				}
				if _, err := fmt.Println(r.Url); err != nil {
					return err
				}
				return explainLink(os.Stderr, r)
			})
		},
	}
}

// explainLink says how to use a login link.
func explainLink(out io.Writer, r *api.ConsoleLoginResponse) error {
	link, err := url.Parse(r.Url)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "\nOpen this link in a browser. It logs you in once, until %s.\n", r.Expires.AsTime().Local().Format(time.TimeOnly))
	if link.Scheme != "http" {
		return nil
	}
	host, err := os.Hostname()
	if err != nil {
		host = "HOST"
	}
	fmt.Fprintf(out, "If the browser is on another machine, first run there:\n  ssh -N -L %s:%s %s\n", link.Port(), link.Host, printable.String(host))
	return nil
}
