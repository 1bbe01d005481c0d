package cli

import (
	"context"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/userlimit"
	"github.com/unum-os/unum/internal/control/api"
)

func limitCommand() *cobra.Command {
	var asJSON, byDefault, remove bool
	cmd := &cobra.Command{Use: "limit [USER | --default] [cpus=N] [mem=SIZE] [gpu=N] [jobs=N]", Short: "Show or set what a user's jobs may hold at once", Args: cobra.ArbitraryArgs,
		Long: `Show or set what a user's jobs may hold at once in the whole cluster, and show what they hold now.
A submitted job waits until it fits within the limit, and unum run is refused. A submitted job counts
with its allocation, and any other job with its --cpus (default 1) and --mem.

Setting a limit needs an administrator, keeps the amounts that you do not name, and ends no job.
Any named resource can be limited like gpu. The amount none lifts one part, and the word unlimited
lifts all. The default applies to everybody but root who has no limit of their own.

--json prints a list with the keys user, uid, source (own, default or none), limit and held.
The default has no user, uid or held. Amounts have the keys jobs, cpus, memory_bytes and resources;
in a limit, 0 means no limit.`,
		Example: "  unum usage limit\n  unum usage limit ana cpus=8 mem=32GiB gpu=1 jobs=100\n  unum usage limit --default jobs=50\n  unum usage limit ana --remove",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &api.UserLimitsRequest{Current: true}
			if len(args) > 0 && !byDefault && !strings.Contains(args[0], "=") {
				uid, err := limitUser(args[0])
				if err != nil {
					return err
				}
				req.Uid, args = &uid, args[1:]
			}
			changes := strings.Join(args, " ")
			switch _, err := userlimit.Change(nil, changes); {
			case (remove || len(args) > 0) && req.Uid == nil && !byDefault:
				return refuse(cmd, "want a user or --default")
			case remove && len(args) > 0:
				return refuse(cmd, "want --remove or amounts, not both")
			case err != nil && len(args) > 0:
				return refuse(cmd, "%w", err)
			}
			var resp *api.UserLimitsResponse
			err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) (err error) {
				if resp, err = c.Queue.UserLimits(ctx, req); err != nil || !remove && len(args) == 0 {
					return err
				}
				if err := changeLimit(ctx, c, resp, changes, remove); err != nil {
					return errs.Wrap(err, "change the limit", "")
				}
				resp, err = c.Queue.UserLimits(ctx, req)
				return err
			})
			if err != nil {
				return err
			}
			limits := slices.DeleteFunc(resp.Limits, func(l *api.UserLimit) bool { return byDefault && l.Uid != nil })
			if asJSON {
				err = cmdenv.JSON(os.Stdout, userlimit.JSON(limits))
			} else {
				err = userlimit.Table(os.Stdout, limits)
			}
			if i := slices.IndexFunc(limits, func(l *api.UserLimit) bool { return l.Error != "" }); i >= 0 && err == nil {
				return errs.E(errs.Invalid, "", "", "%s", limits[i].Error)
			}
			return err
		}}
	f := cmd.Flags()
	f.BoolVar(&byDefault, "default", false, "the limit of everybody but root who has none of their own")
	f.BoolVar(&remove, "remove", false, "remove the user's own limit, or the default")
	f.BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// limitUser returns the local UID of a user's name or number.
func limitUser(name string) (uint32, error) {
	number := name
	if u, err := passwd.ByName(name); err == nil {
		number = u.Uid
	}
	uid, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return 0, errs.E(errs.NotFound, "", "", "user %q has no account on this machine", name).WithRemedy("a user's name or number, or --default")
	}
	return uint32(uid), nil
}

// changeLimit changes or removes the first limit of a response.
func changeLimit(ctx context.Context, c *api.Client, now *api.UserLimitsResponse, changes string, remove bool) error {
	l := now.Limits[0]
	switch {
	case remove && l.Revision == 0:
		return errs.E(errs.NotFound, "", "", "there is no such limit to remove").WithRemedy("unum usage limit")
	case remove:
		_, err := c.Record.Delete(ctx, &api.DeleteRequest{Key: l.Key, Expect: &l.Revision})
		return err
	}
	limit, err := userlimit.Change(l.Limit, changes)
	if err != nil {
		return err
	}
	_, err = c.Record.Put(ctx, &api.PutRequest{Key: l.Key, Value: wire.MustMarshal(limit), Expect: &l.Revision})
	return err
}
