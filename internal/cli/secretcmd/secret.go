// Package secretcmd implements unum secret.
package secretcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
)

// Command returns the subcommand.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "secret", Short: "Manage passwords and keys for services and jobs",
		Long: `Manage secrets. A service, schedule or queued job with --secret NAME reads the value from the file
/run/secrets/NAME. Each user has separate names, and no command prints a value. The commands need a
server node.`,
		Example: "  unum secret set db-password\n  unum submit --secret db-password sh -c 'wc -c /run/secrets/db-password'",
	}
	for _, c := range []*cobra.Command{setCommand(), removeCommand()} {
		c.ValidArgsFunction = names
		c.Flags().String("user", "", "act for this `USER`, given by name or cluster UID (administrators only)")
		root.AddCommand(c)
	}
	root.AddCommand(listCommand())
	return root
}

// names completes the names of secrets.
var names = cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	r, err := c.Secrets.List(ctx, &api.ListSecretsRequest{})
	for _, s := range r.GetSecrets() {
		out = append(out, s.Name)
	}
	return out, err
})

func userOf(cmd *cobra.Command) (string, error) {
	f := cmd.Flag("user")
	if f.Changed && f.Value.String() == "" { // an unset shell variable must not select root's secret
		return "", errors.New("--user needs a value")
	}
	return api.Text(f.Value.String()), nil
}

func setCommand() *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create or change a secret", Args: cobra.MinimumNArgs(1), SuggestFor: []string{"create", "add"},
		Long: `Create or change a secret of up to 64 KiB. On a terminal, the command asks twice for one line and does
not show it. Otherwise it stores standard input or --file exactly, including any final newline.
Running jobs and replicas keep the value with which they started.`,
		Example: "  unum secret set db-password\n  printf %s \"$TOKEN\" | unum secret set token\n  sudo unum secret set tls.key --file key.pem --user ana",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 { // the usual message would repeat it
				return errors.New("a secret's value cannot be an argument, which other users can see; use the prompt, standard input or --file")
			}
			user, err := userOf(cmd)
			if err := cmp.Or(err, owned.CheckName(args[0])); err != nil {
				return err
			}
			value, err := ReadValue(cmd.Context(), "Value", file, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Secrets.Set(ctx, &api.SetSecretRequest{Name: args[0], User: user, Value: value})
				for _, name := range r.GetServices() {
					cmd.PrintErrf("unum: running replicas keep the old value until: unum service update %s\n", name)
				}
				return err
			})
		},
	}
	cmd.Flags().StringVar(&file, "file", "-", "read the value from this `FILE`")
	return cmd
}

func removeCommand() *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Aliases: []string{"rm"}, Short: "Remove a secret", Args: cobra.ExactArgs(1),
		Long:    "Remove a secret, unless a service or schedule uses it. A waiting job that needs it then fails.",
		Example: "  unum secret remove db-password",
		RunE: func(cmd *cobra.Command, args []string) error {
			user, err := userOf(cmd)
			if err != nil {
				return err
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Secrets.Remove(ctx, &api.RemoveSecretRequest{Name: api.Text(args[0]), User: user})
				return err
			})
		},
	}
}

// secretJSON is a secret as --json shows it.
type secretJSON struct {
	Name      string    `json:"name"`
	User      string    `json:"user"`
	UID       uint32    `json:"uid"`
	Changed   time.Time `json:"changed"`
	Services  []string  `json:"services"`
	Schedules []string  `json:"schedules"`
}

func listCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the secrets", Args: cobra.NoArgs,
		Long:    "List your secrets and the services and schedules that use them. Administrators see all users' secrets.",
		Example: "  unum secret list\n  unum secret list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			list := []secretJSON{}
			if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Secrets.List(ctx, &api.ListSecretsRequest{})
				for _, s := range r.GetSecrets() {
					list = append(list, secretJSON{s.Name, s.User, s.Uid, s.Changed.AsTime().Local(), append([]string{}, s.Services...), append([]string{}, s.Schedules...)})
				}
				return err
			}); err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), list)
			}
			w := table.New(cmd.OutOrStdout())
			fmt.Fprintln(w, "NAME\tUSER\tCHANGED\tUSED BY")
			for _, s := range list {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", s.Name, printable.String(s.User), s.Changed.Format(time.DateTime),
					cmp.Or(strings.Join(slices.Concat(s.Services, s.Schedules), ", "), "-"))
			}
			return w.Flush()
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}
