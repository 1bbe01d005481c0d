package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

func rekeyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rekey", Short: "Replace the keys that a removed node may still know", Args: cobra.NoArgs,
		Long: `Run this after unum remove, if the machine was stolen or you no longer trust it. The command replaces
the certificate authority of shares, the console and HTTPS, and the keys behind logins, join tokens
and port rights. It revokes all access keys and join tokens, and lists the secrets that only you can
change. Jobs and the files on server nodes stay available, but users of laptops must log in again, and
programs must open their groups and ports again. Rights in queued messages and pending calls fail too.

Without --yes, it only describes the changes, and exits with status 125.`,
		Example: "  sudo unum remove n3\n  sudo unum rekey --yes",
	}
	yes := cmd.Flags().BoolP("yes", "y", false, "make the changes")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.Rekeying.Rekey(ctx, &api.RekeyRequest{Apply: *yes})
			if err != nil {
				return err
			}
			steps := append([]string{
				"check unum nodes, unum user list and unum audit for changes that the machine has made",
				"replace the authority on clients of shares, the console and HTTPS (unum share certificate)",
				"create new logins on laptops, access keys and port rights; unum port revoke removes the old rights",
			}, r.Steps...)
			verb := "revoked"
			if !*yes {
				verb = "to revoke"
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "New keys for: %s\nAccess keys %s: %d\nJoin tokens %s: %d\nAfterwards:\n  %s\n",
				strings.Join(r.Nodes, ", "), verb, r.AccessKeys, verb, r.JoinTokens, strings.Join(steps, "\n  "))
			if !*yes {
				return errs.E(errs.Busy, "", "", "nothing has been changed yet").WithRemedy("if you trust those nodes: sudo unum rekey --yes")
			}
			return err
		})
	}
	return cmd
}
