// Package alertcmd implements unum alert.
package alertcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/secretcmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
)

// Command returns the subcommand.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "alert", Short: "Send changes of health to a webhook, a command or a user",
		Long: `Send a message when a warning or error of unum status has lasted 15 seconds on any node, and when
it has ended. One node sends for the whole cluster, and retries until the message is accepted.
After 30 seconds without a majority, one server node of each separated group reports that.
The commands need an administrator on a server node.`,
		Example: "  sudo unum alert add chat --file url.txt\n  sudo unum alert test chat",
	}
	root.AddCommand(addCommand(), listCommand(), &cobra.Command{
		Use: "remove NAME", Aliases: []string{"rm"}, Short: "Remove an alert", Args: cobra.ExactArgs(1), ValidArgsFunction: names,
		Long: "Remove an alert. Messages that still wait for it are not sent.", Example: "  sudo unum alert remove chat",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Alerts.Remove(ctx, &api.AlertRequest{Name: api.Text(args[0])})
				return err
			})
		},
	}, &cobra.Command{
		Use: "test NAME", Short: "Send a test message", Args: cobra.ExactArgs(1), ValidArgsFunction: names,
		Long: "Send a test message from this node. Any server node may send the real ones, so test on each.", Example: "  sudo unum alert test chat",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Alerts.Test(ctx, &api.AlertRequest{Name: api.Text(args[0])})
				if err == nil {
					_, err = fmt.Fprintln(cmd.OutOrStdout(), "the test message was delivered")
				}
				return err
			})
		},
	})
	return root
}

// names completes the names of alerts.
var names = cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	r, err := c.Alerts.List(ctx, &api.ListAlertsRequest{})
	for _, a := range r.GetAlerts() {
		out = append(out, a.Name)
	}
	return out, err
})

func addCommand() *cobra.Command {
	var file, command, user string
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add a webhook, a command or a user", Args: cobra.MinimumNArgs(1), SuggestFor: []string{"create"},
		Long: `Add a webhook, which receives a POST request with JSON that has the message in the field "text".
Its URL is usually a secret, so it is read from a prompt, standard input or --file.
With --command, run a shell command as root instead. It gets the message on standard input and
the JSON in $UNUM_ALERT, and must exit with code 0 within 15 seconds.
With --notify, send a notice to a user (unum notify). That needs a majority of the cluster.`,
		Example: "  sudo unum alert add chat\n  sudo unum alert add mail --command 'mail -s Unum ops@example.org'",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 { // the usual message would repeat it
				return errors.New("a URL cannot be an argument, which other users can see; use the prompt, standard input or --file, and --command for a command")
			}
			if err := owned.CheckName(args[0]); err != nil {
				return err
			}
			req := &api.AddAlertRequest{Name: args[0], Command: []byte(command), Recipient: api.Text(user)}
			if !cmd.Flag("command").Changed && !cmd.Flag("notify").Changed || cmd.Flag("file").Changed {
				url, err := secretcmd.ReadValue(cmd.Context(), "URL", file, cmd.ErrOrStderr())
				if err != nil {
					return err
				}
				req.Url = bytes.TrimSpace(url)
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Alerts.Add(ctx, req)
				return err
			})
		},
	}
	cmd.Flags().StringVar(&file, "file", "-", "read the webhook's URL from this `FILE`")
	cmd.Flags().StringVar(&command, "command", "", "run this shell `COMMAND` instead of calling a webhook (root only)")
	cmd.Flags().StringVar(&user, "notify", "", "send notices to this `USER` instead of calling a webhook")
	return cmd
}

// alertJSON is an alert as --json shows it.
type alertJSON struct {
	Name    string    `json:"name"`
	Type    string    `json:"type"`
	Host    string    `json:"host,omitempty"`
	User    string    `json:"user,omitempty"`
	Sent    time.Time `json:"sent,omitzero"`
	Waiting uint64    `json:"waiting"`
	Problem string    `json:"problem,omitempty"`
}

func listCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the alerts", Args: cobra.NoArgs,
		Long:    "List the alerts with their last delivery, the changes that wait, and why. URLs and commands are not shown.",
		Example: "  sudo unum alert list",
	}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.Alerts.List(ctx, &api.ListAlertsRequest{})
			if err != nil {
				return err
			}
			return printAlerts(cmd.OutOrStdout(), r.Alerts, *asJSON)
		})
	}
	return cmd
}

func printAlerts(out io.Writer, alerts []*api.Alert, asJSON bool) error {
	list := []alertJSON{}
	for _, a := range alerts {
		j := alertJSON{Name: a.Name, Type: "command", Host: a.Host, Waiting: a.Waiting, Problem: a.Problem}
		if a.Host != "" {
			j.Type = "webhook"
		} else if a.Recipient != "" {
			j.Type, j.User = "user", a.Recipient
		}
		if a.Sent != nil {
			j.Sent = a.Sent.AsTime().Local()
		}
		list = append(list, j)
	}
	if asJSON {
		return cmdenv.JSON(out, list)
	}
	w := table.New(out)
	fmt.Fprintln(w, "NAME\tTARGET\tLAST SENT\tWAITING\tPROBLEM")
	for _, a := range list {
		sent := "-"
		if !a.Sent.IsZero() {
			sent = a.Sent.Format(time.DateTime)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", a.Name, printable.String(cmp.Or(a.Host, strings.TrimSpace(a.Type+" "+a.User))), sent, a.Waiting, printable.String(cmp.Or(a.Problem, "-")))
	}
	return w.Flush()
}
