// Package sitecmd implements unum site, and the subcommands of unum volume for mirrors.
package sitecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// maxToken bounds the bytes that are read of a token.
const maxToken = 8 << 10

const replaceUsage = "end the existing link of this name, and give its grants and mirrors to the new one"

// Command returns unum site.
func Command() *cobra.Command {
	root := &cobra.Command{
		Use: "site", Short: "Link this cluster to others",
		Long: `Link this cluster to others, which are called sites. A site can use only what you grant it. Each
cluster chooses its own name for the other. The commands need an administrator on a server node.`,
		Example: "  sudo unum site invite annex\n  sudo unum site link main TOKEN   # at the annex\n  sudo unum site grant annex --volume shop --mirror",
	}
	root.AddCommand(inviteCommand(), linkCommand(), grantCommand(), revokeCommand(), listCommand(), &cobra.Command{
		Use: "remove NAME", Aliases: []string{"rm"}, Short: "End a link or an invitation", Args: cobra.ExactArgs(1), ValidArgsFunction: names,
		Long: `End a link, with its grants, transfers and jobs. Mirrors keep their files at both sites. The last
snapshot that was sent of each volume stays too, until you delete it.`,
		Example: "  sudo unum site remove annex",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Sites.Remove(ctx, &api.RemoveSiteRequest{Name: api.Text(args[0])})
				return err
			})
		},
	})
	return root
}

var names = cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	r, err := c.Sites.List(ctx, &api.ListSitesRequest{})
	for _, s := range r.GetSites() {
		out = append(out, s.Name)
	}
	return out, err
})

// cleaned prepares the items of a list for the control API.
func cleaned(list []string) (out []string) {
	for _, item := range list {
		out = append(out, api.Text(strings.TrimSpace(item)))
	}
	return out
}

func inviteCommand() *cobra.Command {
	var req api.InviteSiteRequest
	var life time.Duration
	cmd := &cobra.Command{
		Use: "invite NAME", Short: "Print a token with which another cluster links to this one", Args: cobra.ExactArgs(1),
		Long: `Print a token for unum site link on another cluster. It works once. That cluster makes all
connections, so it may be behind NAT. It must reach the port of one server node here.`,
		Example: "  sudo unum site invite annex\n  sudo unum site invite annex --address gate.example.org:7400",
		RunE: func(cmd *cobra.Command, args []string) error {
			if life <= 0 {
				return errors.New("--expires must be positive")
			}
			req.Name, req.Addresses, req.Lifetime = api.Text(args[0]), cleaned(req.Addresses), durationpb.New(life)
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Sites.Invite(ctx, &req)
				if err == nil {
					_, err = fmt.Fprintln(cmd.OutOrStdout(), r.Token)
				}
				return err
			})
		},
	}
	cmd.Flags().StringSliceVar(&req.Addresses, "address", nil, "where the other site reaches this one, as `HOST[:PORT]` (default: the addresses of three nodes)")
	cmd.Flags().Var(units.DurationFlag(&life, 24*time.Hour), "expires", "how long the token is valid")
	cmd.Flags().BoolVar(&req.Replace, "replace", false, replaceUsage)
	return cmd
}

func linkCommand() *cobra.Command {
	var req api.LinkSiteRequest
	cmd := &cobra.Command{
		Use: "link NAME [TOKEN]", Short: "Accept another cluster's invitation", Args: cobra.RangeArgs(1, 2),
		Long:    "Accept a token of unum site invite, and call its cluster NAME. Without TOKEN, it is read from standard input.",
		Example: "  sudo unum site link main < token",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if args[0] == "-" {
				return errors.New("a name for the other site must come before the token")
			}
			token := []byte(args[len(args)-1])
			if len(args) == 1 || args[1] == "-" {
				if token, err = cmdenv.Input(cmd.Context(), "token", maxToken, true); err != nil {
					return err
				}
			}
			req.Name, req.Token = api.Text(args[0]), api.Text(string(token))
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Sites.Link(ctx, &req)
				if err == nil {
					_, err = fmt.Fprintf(cmd.OutOrStdout(), "site %s is linked\n", req.Name)
				}
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&req.Replace, "replace", false, replaceUsage)
	return cmd
}

// siteJSON is a site as --json shows it.
type siteJSON struct {
	Name    string     `json:"name"`
	State   string     `json:"state"`
	Granted rightsJSON `json:"granted"`
	Offered rightsJSON `json:"offered"`
	Problem string     `json:"problem,omitempty"`
}

func listCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the sites", Args: cobra.NoArgs,
		Long: "List the sites, what you have granted to each, and what it offers to you.", Example: "  sudo unum site list",
	}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.Sites.List(ctx, &api.ListSitesRequest{})
			if err != nil {
				return err
			}
			list, w := []siteJSON{}, table.New(cmd.OutOrStdout())
			fmt.Fprintln(w, "SITE\tSTATE\tGRANTED\tOFFERED\tPROBLEM")
			for _, s := range r.Sites {
				list = append(list, siteJSON{s.Name, s.State, toRightsJSON(s.Granted), toRightsJSON(s.Offered), s.Problem})
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", s.Name, s.State, rightsCell(s.Granted), rightsCell(s.Offered), cell(s.Problem))
			}
			if *asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), list)
			}
			return w.Flush()
		})
	}
	return cmd
}

func cell(items ...string) string { return printable.String(cmp.Or(strings.Join(items, ","), "-")) }
