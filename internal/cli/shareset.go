package cli

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

// shareSettings are the flags of share add and share set. Each has the name of its field in api.Share.
type shareSettings struct {
	api.Share
	flags pflag.FlagSet
}

func (s *shareSettings) addTo(cmd *cobra.Command) {
	f := &s.flags
	f.BoolVar(&s.Nfs, "nfs", false, "serve it over NFS 4.0 to 4.2")
	f.BoolVar(&s.S3, "s3", false, "serve it as an S3 bucket")
	f.BoolVar(&s.Webdav, "webdav", false, "serve it over WebDAV")
	f.BoolVar(&s.ReadOnly, "read-only", false, "refuse all changes")
	f.BoolVar(&s.Public, "public", false, "S3 and WebDAV: let anybody read, without a key, the files that every user may read")
	f.StringSliceVar(&s.Cors, "cors", nil, "S3 and WebDAV: let web pages from these `ORIGINS` use it, such as https://app.example.org, or '*'; may be repeated")
	f.StringSliceVar(&s.Allow, "allow", nil, "admit only clients at these addresses or in these `NETWORKS`, such as 192.168.1.0/24; may be repeated")
	f.StringVar(&s.Address, "address", "", "serve it on this floating `IP` address, which must be unused and in the nodes' subnet")
	f.BoolVar(&s.NoRootSquash, "no-root-squash", false, "NFS: let root on a client act as root, instead of as nobody")
	f.BoolVar(&s.AnyPort, "any-port", false, "NFS: admit source ports above 1023, which lets any user of a client act as any other")
	cmd.Flags().AddFlagSet(f)
}

// finish completes the share after the flags were parsed, and returns the fields that were given.
func (s *shareSettings) finish(name string) (fields []string, err error) {
	if given := s.flags.Changed; given("allow") && len(s.Allow) == 0 || given("cors") && len(s.Cors) == 0 || given("address") && s.Address == "" {
		// An unset shell variable must not lift a limit.
		return nil, errs.E(errs.Invalid, "", "", "--allow, --cors and --address cannot be empty").WithRemedy("to clear one, give --allow all, --cors none or --address none")
	}
	if slices.Equal(s.Allow, []string{"all"}) {
		s.Allow = nil
	}
	if slices.Equal(s.Cors, []string{"none"}) {
		s.Cors = nil
	}
	if s.Address == "none" {
		s.Address = ""
	}
	s.Name, s.Address, s.Allow, s.Cors = api.Text(name), api.Text(s.Address), apiTexts(s.Allow), apiTexts(s.Cors)
	s.flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			fields = append(fields, strings.ReplaceAll(f.Name, "-", "_"))
		}
	})
	return fields, nil
}

func apiTexts(list []string) (out []string) {
	for _, s := range list {
		out = append(out, api.Text(s))
	}
	return out
}

func shareSet() *cobra.Command {
	var s shareSettings
	var asJSON bool
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change the settings of a share", Args: cobra.ExactArgs(1), ValidArgsFunction: shareNames,
		Long: `Change the given settings of a share and keep the others. NFS mounts stay valid. A right that you
take away ends at once, also for open files and running transfers. The command needs an
administrator on a server node.

Switch a flag off as in --public=false. --allow and --cors replace the whole list. To clear a
setting, give --allow all, --cors none or --address none.`,
		Example: "  unum share set photos --allow 192.168.1.0/24,192.168.2.0/24\n  unum share set docs --public --cors https://app.example.org\n" +
			"  unum share set docs --read-only=false",
		RunE: func(cmd *cobra.Command, args []string) error {
			fields, err := s.finish(args[0])
			if err != nil {
				return errs.Wrap(err, "change share", seen(args[0]))
			}
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Shares.Set(ctx, &api.SetShareRequest{Share: &s.Share, Fields: fields})
				if err != nil {
					return err
				}
				warnOfShare(r.Share)
				if s.Public && !asJSON {
					fmt.Println(view.PublicUploads)
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, view.ToShareJSON(r.Share))
				}
				return shareTable([]view.ShareJSON{view.ToShareJSON(r.Share)})
			})
		},
	}
	s.addTo(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the share as JSON")
	return cmd
}
