package cli

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func volumeSnapshot() *cobra.Command {
	var drop, alone bool
	cmd := &cobra.Command{
		Use: "snapshot VOLUME [SNAPSHOT]", Short: "Take or delete a snapshot of a volume", Args: cobra.RangeArgs(1, 2),
		Long: `Take a snapshot of a volume and print the snapshot's path. Its name defaults to the current time.
Every node can read it in the volume's hidden directory .snapshot. Files outside all other volumes
belong to the volume named root.

Each volume inside the volume gets a snapshot of the same name, in its own .snapshot, and --delete
deletes those too.

The snapshot includes everything that programs on any node wrote before it. Until it is deleted,
it uses space for content that is later changed or removed. The command needs an administrator on
a server node.`,
		Example: "  unum volume snapshot root\n  unum volume snapshot root before-upgrade\n  cp /unum/.snapshot/before-upgrade/home/ana/thesis.tex .\n" +
			"  unum volume snapshot --delete root before-upgrade",
		RunE: func(cmd *cobra.Command, args []string) error {
			if drop {
				if len(args) < 2 {
					return errs.E(errs.Invalid, "delete snapshot of volume", args[0], "no snapshot was named").WithRemedy("unum volume snapshots %s", args[0])
				}
				return deleteSnapshot(cmd, args[0], args[1], !alone)
			}
			req := &api.SnapshotRequest{Volume: args[0], Name: time.Now().Format(volumeio.SnapshotTime), Unique: true, Nested: !alone}
			if len(args) == 2 {
				req.Name, req.Unique = args[1], false
			}
			return changeSnapshots(cmd, args[0], func(ctx context.Context, c *api.Client, again bool) error {
				if !again { // the leader recognizes a repeated request by its name and time
					req.Taken = timestamppb.Now()
				}
				s, err := volumeio.TakeSnapshot(ctx, c, req)
				if err != nil {
					return err
				}
				fmt.Println(seen(string(s.Path)))
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&drop, "delete", false, "delete the snapshot")
	cmd.Flags().BoolVar(&alone, "alone", false, "leave out the volumes that are inside this one")
	return cmd
}

// deleteSnapshot does not mistake a new snapshot of the same name for the one that an earlier attempt has deleted.
func deleteSnapshot(cmd *cobra.Command, volume, name string, nested bool) error {
	var meant *timestamppb.Timestamp // when it was taken
	return changeSnapshots(cmd, volume, func(ctx context.Context, c *api.Client, _ bool) error {
		list, err := c.Volumes.ListSnapshots(ctx, &api.ListSnapshotsRequest{Volume: volume})
		again := meant != nil
		if err != nil && (again || errs.Transient(err)) {
			return err
		}
		var taken *timestamppb.Timestamp
		for _, s := range list.GetSnapshots() {
			if s.Name == name {
				taken = s.Taken
			}
		}
		if again && !taken.AsTime().Equal(meant.AsTime()) {
			return nil
		}
		meant = taken
		if _, err = c.Volumes.DeleteSnapshot(ctx, &api.DeleteSnapshotRequest{Volume: volume, Name: name, Nested: nested}); again && errs.Has(err, errs.NotFound) {
			return nil
		}
		return err
	})
}

// changeSnapshots repeats a change while the daemon restarts or lacks a quorum, for the patience. again says that an
// earlier attempt may have taken effect. To keep that rare, the first attempt waits until the volume answers.
func changeSnapshots(cmd *cobra.Command, volume string, change func(ctx context.Context, c *api.Client, again bool) error) error {
	again, told := false, false
	for began := time.Now(); ; {
		err := cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
			if !again && socket.Patience(socket.Path(), 0) > 0 {
				ctx, cancel := context.WithTimeout(ctx, jobapi.NoticeAfter)
				defer cancel()
				if _, err := c.Volumes.ListSnapshots(ctx, &api.ListSnapshotsRequest{Volume: volume}); errs.Transient(err) {
					return err
				}
			}
			defer func() { again = true }()
			return change(ctx, c, again)
		})
		if !errs.Transient(err) || time.Since(began) >= socket.Patience(socket.Path(), 0) || !clock.Sleep(cmd.Context(), api.ReconnectPause) {
			return err
		}
		if !told && time.Since(began) >= jobapi.NoticeAfter {
			told = true
			fmt.Fprintf(os.Stderr, "unum: waiting for volume %s; Ctrl-C gives up\n", seen(volume))
		}
	}
}

func volumeSnapshots() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "snapshots [VOLUME]", Short: "List the snapshots of one volume or of all volumes", Args: cobra.MaximumNArgs(1),
		Long: `List the snapshots of one volume or of all volumes. FILES and SIZE describe the volume at
the time of the snapshot. A snapshot uses space only for content changed or removed since.`,
		Example: "  unum volume snapshots\n  unum volume snapshots root --json",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				all, err := api.AllSnapshots(ctx, c.Volumes, &api.ListSnapshotsRequest{Volume: strings.Join(args, "")})
				if err != nil {
					return err
				}
				list := []view.SnapshotJSON{}
				w := table.New(os.Stdout)
				fmt.Fprintln(w, "VOLUME\tSNAPSHOT\tTAKEN\tFILES\tSIZE")
				for _, s := range all {
					j := view.ToSnapshotJSON(s)
					list = append(list, j)
					fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", j.Volume, seen(j.Name), j.Taken.Local().Format(time.DateTime), j.Files, units.Bytes(j.Bytes))
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, list)
				}
				return w.Flush()
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// seen returns a name or path for people.
func seen(name string) string { return volumeio.Quote(name) }
