package sitecmd

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// VolumeCommands returns the subcommands of unum volume.
func VolumeCommands() []*cobra.Command {
	return []*cobra.Command{mirrorCommand(), mirrorsCommand(), promoteCommand()}
}

func mirrorCommand() *cobra.Command {
	var req api.SetMirrorRequest
	var every, keep time.Duration
	var limit units.Size
	var at string
	var noWait bool
	cmd := &cobra.Command{
		Use: "mirror SITE:VOLUME", Short: "Keep a read-only copy of another site's volume", Args: cobra.ExactArgs(1),
		Long: `Keep a read-only copy of a volume that a linked site has granted. The command waits until the
mirror is current; the cluster continues if you interrupt it. Repeat it to change a setting, or to
update the mirror now. Earlier states are in the mirror's .snapshot directory.`,
		Example: "  sudo unum volume mirror main:shop\n  sudo unum volume mirror main:shop --limit 5M --keep 90d",
	}
	cmd.Flags().StringVar(&at, "at", "", "mount a new mirror at this `PATH` (default /unum/VOLUME)")
	cmd.Flags().Var(units.DurationFlag(&every, 0), "every", "the interval between updates (at first 20s)")
	cmd.Flags().Var(units.DurationFlag(&keep, 0), "keep", "how long earlier states are kept (at first 720h)")
	cmd.Flags().Var(&limit, "limit", "the most bytes per second, such as 5M; 0 for no limit")
	cmd.Flags().BoolVar(&req.Demote, "demote", false, "make an existing volume the mirror, and keep its present files in a snapshot")
	cmd.Flags().BoolVar(&req.NumericOwners, "numeric-owners", false, "accept UIDs that belong to other users here than at the source")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait for the update")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if req.Site, req.Volume, _ = strings.Cut(api.Text(args[0]), ":"); req.Site == "" || req.Volume == "" {
			return errs.E(errs.Invalid, "", "", "%q is not SITE:VOLUME", args[0]).WithRemedy("unum site list")
		}
		if at != "" {
			if at, err = filepath.Abs(at); err != nil {
				return err
			}
		}
		if req.At = []byte(at); cmd.Flag("every").Changed {
			req.Every = durationpb.New(every)
		}
		if cmd.Flag("keep").Changed {
			req.Keep = durationpb.New(keep)
		}
		if cmd.Flag("limit").Changed {
			req.Limit = new(uint64(limit))
		}
		err = cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
			_, err := c.Mirrors.Set(ctx, &req)
			return err
		})
		if err == nil && req.Demote {
			fmt.Fprintf(cmd.ErrOrStderr(), "unum: warning: this cluster's backups, shares and laptops do not include a mirror; set them up at site %s\n", req.Site)
		}
		if err != nil || noWait {
			return err
		}
		return cmdenv.AskUntil(cmd.Context(), func(c *api.Client) error {
			m, err := update(cmd.Context(), c, req.Volume, "the cluster keeps trying; unum volume mirrors shows its progress")
			if err == nil {
				printWarnings(cmd, m)
				_, err = fmt.Fprintf(cmd.OutOrStdout(), "mirror %s has the state of %s\n", m.Volume, stateTime(m))
			}
			return err
		})
	}
	return cmd
}

func update(ctx context.Context, c *api.Client, volume, remedy string) (*api.MirrorStatus, error) {
	m, err := c.Mirrors.Update(ctx, &api.MirrorRequest{Volume: volume})
	if errs.Has(err, errs.Unavailable) {
		err = errs.E(errs.Unavailable, "", "", "%s", errs.Line(err)).WithRemedy("%s", remedy)
	}
	return m, err
}

func printWarnings(cmd *cobra.Command, m *api.MirrorStatus) {
	for _, w := range m.Warnings {
		fmt.Fprintf(cmd.ErrOrStderr(), "unum: warning: mirror %s: %s\n", m.Volume, w)
	}
}

func stateTime(m *api.MirrorStatus) string {
	if m.Current == nil {
		return "its demotion"
	}
	return m.Current.AsTime().Local().Format(time.DateTime)
}

func promoteCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "promote VOLUME", Short: "Make a mirror writable", Args: cobra.ExactArgs(1),
		Long: `Fetch the source's last changes, and make a mirror an ordinary volume. Stop the programs that write
to the source first. If the source is lost, --force uses the mirror's last complete state.
The former source stays writable until it runs unum volume mirror --demote.`,
		Example: "  sudo unum volume promote shop\n  sudo unum volume promote shop --force",
	}
	force := cmd.Flags().Bool("force", false, "do not ask the source for its last changes")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return cmdenv.AskUntil(cmd.Context(), func(c *api.Client) error {
			volume := api.Text(args[0])
			if !*force {
				if _, err := update(cmd.Context(), c, volume, "unum volume promote "+volume+" --force, which does without the source's last changes"); err != nil {
					return err
				}
			}
			m, err := c.Mirrors.Promote(cmd.Context(), &api.MirrorRequest{Volume: volume})
			if err == nil {
				if printWarnings(cmd, m); m.Problem != "" {
					fmt.Fprintf(cmd.ErrOrStderr(), "unum: warning: %s\n", m.Problem)
				}
				_, err = fmt.Fprintf(cmd.OutOrStdout(), "volume %s is writable, with the state of %s\n", m.Volume, stateTime(m))
			}
			return err
		})
	}
	return cmd
}

// mirrorJSON is a mirror as --json shows it.
type mirrorJSON struct {
	Volume   string    `json:"volume"`
	Site     string    `json:"site"`
	State    string    `json:"state"`
	Current  time.Time `json:"current,omitzero"`
	Received uint64    `json:"received_bytes"`
	Every    float64   `json:"every_seconds"`
	Keep     float64   `json:"keep_seconds"`
	Limit    uint64    `json:"limit,omitempty"`
	Problem  string    `json:"problem,omitempty"`
	Warnings []string  `json:"warnings,omitempty"`
}

func mirrorsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "mirrors", Short: "List the mirrors", Args: cobra.NoArgs,
		Long:    "List the mirrors. BEHIND is the age of the state that readers see, and RECEIVED the size of the last transfer so far.",
		Example: "  sudo unum volume mirrors",
	}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
			r, err := c.Mirrors.List(ctx, &api.ListMirrorsRequest{})
			if err != nil {
				return err
			}
			list, w := []mirrorJSON{}, table.New(cmd.OutOrStdout())
			fmt.Fprintln(w, "VOLUME\tSITE\tSTATE\tBEHIND\tRECEIVED\tLIMIT\tPROBLEM")
			for _, m := range r.Mirrors {
				j := mirrorJSON{Volume: m.Volume, Site: m.Site, State: m.State, Received: m.Received, Limit: m.Limit, Problem: m.Problem, Warnings: m.Warnings,
					Every: m.Every.AsDuration().Seconds(), Keep: m.Keep.AsDuration().Seconds()}
				behind, limit := "-", "-"
				if m.Current != nil {
					j.Current = m.Current.AsTime().Local()
					behind = max(0, time.Since(j.Current)).Round(time.Second).String()
				}
				if list = append(list, j); m.Limit != 0 {
					limit = units.Bytes(m.Limit) + "/s"
				}
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", m.Volume, m.Site, m.State, behind, units.Bytes(m.Received), limit, cell(m.Problem))
			}
			if *asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), list)
			}
			err = w.Flush()
			for _, m := range r.Mirrors {
				printWarnings(cmd, m)
			}
			return err
		})
	}
	return cmd
}
