package sitecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

type rightsMethod func(api.SitesClient, context.Context, *api.GrantSiteRequest, ...grpc.CallOption) (*api.SiteChanged, error)

// changeRights completes a subcommand that names a site, volumes and users.
func changeRights(cmd *cobra.Command, req *api.GrantSiteRequest, userUsage string, call rightsMethod) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = cobra.ExactArgs(1), names
	cmd.Flags().StringSliceVar(&req.Volumes, "volume", nil, "the `VOLUME`; may be repeated")
	users := cmd.Flags().StringSlice("user", nil, userUsage+"; may be repeated")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req.Name, req.Volumes, req.Users = api.Text(args[0]), cleaned(req.Volumes), map[string]string{}
		for _, pair := range *users {
			both := cleaned(strings.SplitN(pair, "=", 2))
			if _, twice := req.Users[both[0]]; twice {
				return fmt.Errorf("--user names %q twice", both[0])
			}
			req.Users[both[0]] = both[len(both)-1]
		}
		if !cmd.Flags().Changed("jobs") {
			req.Jobs = nil
		}
		if len(req.Volumes) == 0 && (req.Mirror || req.ReadOnly || len(req.Users) == 0 && req.Jobs == nil) {
			return errors.New("name a volume with --volume")
		}
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			if _, err := call(c.Sites, ctx, req); err != nil || cmd.Name() != "grant" {
				return err
			}
			all, err := api.AllVolumes(ctx, c.Volumes, true)
			warnOfInner(cmd.ErrOrStderr(), all, req.Volumes)
			return err
		})
	}
	return cmd
}

// warnOfInner names the volumes that are mounted inside the granted ones.
func warnOfInner(w io.Writer, all []*api.Volume, granted []string) {
	for _, outer := range all {
		if len(outer.Mount) == 0 || !slices.Contains(granted, outer.Name) {
			continue
		}
		for _, v := range all {
			if strings.HasPrefix(string(v.Mount), string(outer.Mount)+"/") {
				fmt.Fprintf(w, "unum: warning: the grant of %s does not include volume %s, which needs its own\n", outer.Name, v.Name)
			}
		}
	}
}

func grantCommand() *cobra.Command {
	var req api.GrantSiteRequest
	cmd := changeRights(&cobra.Command{
		Use: "grant NAME", Short: "Let a site use volumes, mirror them, or run jobs",
		Long: `Add to a site's rights. Each of its users acts here as the user of unum user add that --user names,
and finds the granted volumes in /unum/@/sites. The site's administrators can act as any of them.

With --mirror, the site may instead copy every file of the volume, whatever its permissions. Volumes
that are mounted inside a granted one need their own grants.`,
		Example: "  sudo unum site grant annex --volume data --read-only --user ana=visitor\n  sudo unum site grant annex --volume shop --mirror\n" +
			"  sudo unum site grant annex --user ana --jobs 50",
	}, &req, "let the site's user act as one of this cluster, as `THEIRS[=OURS]`", api.SitesClient.Grant)
	cmd.Flags().BoolVar(&req.Mirror, "mirror", false, "allow unum volume mirror")
	cmd.Flags().BoolVar(&req.ReadOnly, "read-only", false, "let the users read the volumes, but not change them")
	req.Jobs = cmd.Flags().Uint32("jobs", 0, "let the users run `N` jobs here at once; with 0, those that run may finish")
	return cmd
}

func revokeCommand() *cobra.Command {
	return changeRights(&cobra.Command{
		Use: "revoke NAME", Short: "Withdraw a grant",
		Long:    "Withdraw a volume or a user at once. That user's jobs here are cancelled. The site keeps what it has copied.",
		Example: "  sudo unum site revoke annex --volume shop\n  sudo unum site revoke annex --user ana",
	}, &api.GrantSiteRequest{}, "the `NAME` that the user has at the site", api.SitesClient.Revoke)
}

type rightsJSON struct {
	Mirror []string          `json:"mirror,omitempty"`
	Read   []string          `json:"read,omitempty"`
	Write  []string          `json:"write,omitempty"`
	Users  map[string]string `json:"users,omitempty"`
	Jobs   uint32            `json:"jobs"`
}

func toRightsJSON(r *api.SiteRights) rightsJSON {
	return rightsJSON{r.Mirror, r.Read, r.Write, r.Users, r.Jobs}
}

func rightsCell(r *api.SiteRights) string {
	var items []string
	for i, volumes := range [][]string{r.Write, r.Read, r.Mirror} {
		for _, v := range volumes {
			items = append(items, v+[]string{":rw", ":ro", ":mirror"}[i])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Users)) {
		items = append(items, name+"="+r.Users[name])
	}
	if r.Jobs > 0 {
		items = append(items, fmt.Sprint("jobs:", r.Jobs))
	}
	return cell(items...)
}
