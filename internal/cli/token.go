package cli

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/access"
)

func tokenCommand() *cobra.Command {
	var uses uint32
	var life time.Duration
	var quiet, client, witness bool
	cmd := &cobra.Command{
		Use:     "token",
		Short:   "Print the command that joins another machine to the cluster",
		Long:    "Print the command that joins another machine to the cluster. Without --client or --witness,\nthe token allows any role, including that of a fully trusted server node.",
		Example: "  unum token\n  unum token --uses 5 --expires 1h\n  unum token --client\n  unum token list\n  unum token revoke 3f9a01c2",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), cmdenv.AskLimit)
			defer cancel()
			role, verb := api.Role_STORE, "join -d"
			switch {
			case client && witness:
				return errs.E(errs.Invalid, "create token", "", "give either --client or --witness, not both")
			case client:
				role, verb = api.Role_CLIENT, "join -d --client"
			case witness:
				role, verb = api.Role_WITNESS, "witness -d"
			}
			var r *api.TokenResponse
			err := cmdenv.Connect(ctx, func(c *api.Client) (err error) {
				r, err = c.Node.Token(ctx, &api.TokenRequest{Uses: uses, Lifetime: durationpb.New(life), Role: role})
				return err
			})
			if err != nil {
				return err
			}
			if quiet {
				fmt.Println(r.Token)
			} else {
				fmt.Printf("sudo unum %s %s %s\n", verb, r.Addr, r.Token)
			}
			return nil
		},
	}
	cmd.Flags().Uint32Var(&uses, "uses", 1, "how many machines may join with the token")
	cmd.Flags().Var(units.DurationFlag(&life, access.TokenLife), "expires", "how long the token is valid; 0 selects the default")
	cmd.Flags().BoolVar(&client, "client", false, "for a client node only")
	cmd.Flags().BoolVar(&witness, "witness", false, "for a witness only")
	cmd.Flags().BoolVar(&quiet, "quiet", false, "print only the token")
	cmd.AddCommand(tokenList(), tokenRevoke())
	return cmd
}

// tokenJSON is a join token as unum token list --json prints it.
type tokenJSON struct {
	ID      string    `json:"id"`
	Role    string    `json:"role"`
	Uses    uint32    `json:"uses_left"`
	Expires time.Time `json:"expires"`
}

func tokenList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the join tokens", Args: cobra.NoArgs,
		Long: `List the join tokens. The cluster stores only their hashes: ID is the start of the hash, and
also appears in the audit log. ROLE is the role in which a machine may join: client, witness or
any, which is store in JSON. A token that has expired or has no uses left is invalid.`,
		Example: "  unum token list\n  unum token list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			rows := []tokenJSON{}
			if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Node.Tokens(ctx, &api.TokensRequest{})
				for _, t := range r.GetTokens() {
					rows = append(rows, tokenJSON{t.Id, strings.ToLower(t.Role.String()), t.Uses, t.Expires.AsTime().Local()})
				}
				return err
			}); err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(os.Stdout, rows)
			}
			w := table.New(os.Stdout)
			fmt.Fprintln(w, "ID\tROLE\tUSES LEFT\tEXPIRES")
			for _, t := range rows {
				if t.Role == "store" {
					t.Role = "any"
				}
				fmt.Fprintf(w, "%s\t%s\t%d\t%s\n", t.ID, t.Role, t.Uses, t.Expires.Format(time.DateTime))
			}
			return w.Flush()
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func tokenRevoke() *cobra.Command {
	return &cobra.Command{
		Use: "revoke ID", Short: "Revoke a join token", Args: cobra.ExactArgs(1),
		Long:    "Revoke a join token. Machines that have already joined stay. ID is the ID from unum token list,\nor the token itself. If it is -, it is read from standard input.",
		Example: "  unum token revoke 3f9a01c2",
		RunE: func(cmd *cobra.Command, args []string) error {
			token := args[0]
			if token == "-" {
				b, err := cmdenv.Input(cmd.Context(), "token", maxTokenInput, true)
				if err != nil {
					return err
				}
				token = string(b)
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Node.Revoke(ctx, &api.RevokeRequest{Token: token})
				return err
			})
		},
	}
}
