package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func dfCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "df [VOLUME...]", Short: "Show free and used space", Example: "  unum df\n  unum df /unum/src\n  unum df --json",
		Long: `Show the free and used space of the shared file system.

For each live storage node, the command shows the disk size and these columns:

  CONTENT     copies of file content, including removed content not yet freed
  OTHER       everything else, including Unum's logs and metadata
  FREE        free space

For each volume, or the named ones:

  FILES       the number of files and directories
  SIZE        their logical size, before replication
  QUOTA       the limit on SIZE
  COPIES      how many copies are kept, or K+M for erasure coding, with the part converted so far
  ON DISKS    the space of all copies or shards, without snapshots; < marks an upper bound
  SNAPSHOTS   content that only snapshots hold

The last line shows how much more data fits, before replication, as df /unum does. For a volume
with a different number of copies, run df inside that volume.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := api.AllRoom(ctx, c.Volumes)
				if err != nil {
					return err
				}
				room := view.ToRoomJSON(r)
				rest := removed(room) // by all volumes
				for _, name := range args {
					if !slices.ContainsFunc(room.Volumes, func(v view.VolumeRoomJSON) bool { return v.Name == name }) {
						return errs.E(errs.NotFound, "df", name, "there is no such volume").WithRemedy("unum volume list")
					}
				}
				room.Volumes = slices.DeleteFunc(room.Volumes, func(v view.VolumeRoomJSON) bool { return len(args) > 0 && !slices.Contains(args, v.Name) })
				if asJSON {
					return cmdenv.JSON(os.Stdout, room)
				}
				return showRoom(os.Stdout, room, rest)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	humanFlag(cmd)
	return cmd
}

// humanFlag takes -h from the help: people type df -h and du -sh by habit.
func humanFlag(cmd *cobra.Command) {
	cmd.Flags().BoolP("human-readable", "h", false, "print sizes with units (always on)")
	cmd.Flags().Bool("help", false, "help for "+cmd.Name())
}

// onDisks is the column ON DISKS. What compression saves is not known, so it is a bound then.
func onDisks(bytes uint64, compressed bool) string {
	if compressed && bytes > 0 {
		return "<" + units.Bytes(bytes)
	}
	return units.Bytes(bytes)
}

// showRoom prints the tables; rest is what removed has found.
func showRoom(out io.Writer, r view.RoomJSON, rest uint64) error {
	w := table.New(out)
	fmt.Fprintln(w, "NODE\tHOST\tALIVE\tDISK\tCONTENT\tOTHER\tFREE")
	silent := 0
	for _, d := range r.Nodes {
		alive, size, content, other, free := "yes", "-", "-", "-", "-"
		if !d.Alive {
			alive = "no"
			silent++
		}
		if d.Size > 0 {
			size, content, other, free = units.Bytes(d.Size), units.Bytes(d.Content), units.Bytes(d.Other), units.Bytes(d.Free)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", d.ID, d.Hostname, alive, size, content, other, free)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(w, "\nVOLUME\tMOUNT\tFILES\tSIZE\tQUOTA\tCOPIES\tON DISKS\tSNAPSHOTS")
	for _, v := range r.Volumes {
		mount, disk, past := seen(v.Mount), onDisks(v.Disk, v.Compressed), units.Bytes(v.Snapshots)
		if mount == "" {
			mount = "-"
		}
		quota := "-"
		if v.Quota > 0 {
			quota = units.Bytes(v.Quota)
		}
		if v.More {
			past = ">" + past
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\t%s\t%s\t%s\n", v.Name, mount, v.Files, units.Bytes(v.Bytes), quota, redundancy(v.VolumeJSON), disk, past)
	}
	copies := "each file is stored on one node only"
	if r.Copies > 1 {
		copies = fmt.Sprintf("%d nodes keep a copy of each file", r.Copies)
	}
	if slices.ContainsFunc(r.Volumes, func(v view.VolumeRoomJSON) bool { return v.EC != nil }) {
		copies += " unless it is erasure-coded"
	}
	away := ""
	if silent > 0 {
		away = fmt.Sprintf("; nodes that do not answer: %d", silent)
	}
	fmt.Fprintln(w)
	if rest > 0 {
		fmt.Fprintf(w, "about %s of all CONTENT is what was removed or overwritten: it is freed in the background, normally within ten minutes, but partly overwritten blocks may stay until space is short\n", units.Bytes(rest))
	}
	fmt.Fprintf(w, "%s free for files; %s%s\n", units.Bytes(r.Free), copies, away)
	return w.Flush()
}

// removedLeast is how many bytes a node may hold beyond what is needed before df explains them: the
// segments may keep so many dead bytes.
const removedLeast = 8 << 20

// removed returns how much more the nodes hold than files and snapshots need; 0 if that is little, or not known.
func removed(r view.RoomJSON) uint64 {
	var nodes, held, needed uint64
	for _, d := range r.Nodes {
		if d.Size > 0 {
			nodes, held = nodes+1, held+d.Content
		}
	}
	for _, v := range r.Volumes {
		if v.More {
			return 0
		}
		needed += (v.Bytes + v.Snapshots) * min(uint64(v.Copies), nodes)
	}
	if held <= needed+max(needed*3/10, nodes*removedLeast) { // so much may stay however short space is
		return 0
	}
	return held - needed
}

// roomLimit bounds the waiting for what a node that has just joined hears of the others' disks.
const roomLimit = 5 * time.Second

// sayRoom says what the node that has just joined did to the room for files, if that can be known soon.
func sayRoom(ctx context.Context, out io.Writer, sock string) {
	ctx, cancel := context.WithTimeout(ctx, roomLimit)
	defer cancel()
	for ctx.Err() == nil {
		var r *api.RoomResponse
		if err := api.Connect(ctx, sock, func(c *api.Client) (err error) {
			r, err = api.AllRoom(ctx, c.Volumes)
			return err
		}); err == nil && r.Holds > 0 && r.HoldsWithout > 0 {
			fmt.Fprintln(out, roomJoined(r))
			return
		}
		clock.Sleep(ctx, 100*time.Millisecond)
	}
}

// roomJoined is what a node that has just joined did to the room for files.
func roomJoined(r *api.RoomResponse) string {
	before, now := r.HoldsWithout-min(r.HoldsWithout, r.Used), r.Holds-min(r.Holds, r.Used)
	text := fmt.Sprintf("free space for files: %s before, %s now", units.Bytes(before), units.Bytes(now))
	switch alone := len(r.Disks) <= int(r.Copies); {
	case alone && now < before:
		return text + fmt.Sprintf(": each of %d nodes keeps everything, and this node has the least free space", len(r.Disks))
	case alone:
		return text + fmt.Sprintf(": each of %d nodes keeps everything", len(r.Disks))
	}
	return text + ", once this node has received its share of the files (unum status)"
}
