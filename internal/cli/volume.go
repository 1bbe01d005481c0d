package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/view"
	"github.com/unum-os/unum/internal/node/health"
)

// volumeTimeout bounds the making and deleting of a volume: longer than the daemon's
// own steps take at most.
const volumeTimeout = time.Minute

func volumeCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "volume",
		Short: "The volumes of which the tree is made",
		Long: `A volume is a part of the tree with a leader of its own: what is done in one does not
wait for another. The root volume is always there; further ones stand in the tree
where they were made, like mounted file systems. Files are moved between them by
copying (mv does that), and hard links do not lead from one to the other. A snapshot
keeps a volume as it was at a moment. Where a command takes a VOLUME, that is its name
or the path of its root.`,
		Example: "  unum volume create src\n  unum volume list\n  unum volume snapshot src\n  unum volume delete src",
	}
	root.AddCommand(volumeList(), volumeCreate(), volumeDelete(), volumeSet(), volumeSnapshot(), volumeSnapshots(), volumeRestore(), volumeSend(), volumeReceive(), volumeExport())
	return root
}

func volumeList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the volumes", Args: cobra.NoArgs, Example: "  unum volume list\n  unum volume list --json",
		Long: `List the volumes. STATE is mounted; or making or deleting, where unum volume create or
delete was cut off: the same command again brings it to its end. BEARS is how many
machines may be lost for good at once, and no file with them: all copies but one; but no more
than one, or two from five storing machines on, for most of those that have the names must be left.
While storing machines are dead it also says how many more may be lost now, at least:
a dead one counts until it is back or removed.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return asks(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Volumes.List(ctx, &api.ListVolumesRequest{})
				if err != nil {
					return err
				}
				storing, dead := 0, 0
				if !asJSON {
					if storing, dead, err = storingMembers(ctx, c); err != nil {
						return err
					}
				}
				list := []view.VolumeJSON{}
				yes := map[bool]string{true: "yes", false: "no"}
				w := tabwriter.NewWriter(os.Stdout, 2, 8, 2, ' ', 0)
				fmt.Fprintln(w, "VOLUME\tNAME\tSTATE\tMOUNT\tGROUP\tLEADER\tFILES\tSIZE\tQUOTA\tCOPIES\tCOMPRESSED\tBEARS")
				for _, v := range r.Volumes {
					j := view.ToVolumeJSON(v)
					list = append(list, j)
					mount, leader := seen(j.Mount), j.Leader
					if mount == "" {
						mount = "-"
					}
					if leader == "" {
						leader = "-"
					}
					quota := "-"
					if j.Quota > 0 {
						quota = health.Bytes(j.Quota)
					}
					fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%d\t%s\t%d\t%s\t%s\t%d\t%s\t%s\n", j.ID, j.Name, j.State, mount, j.Group, leader, j.Files, health.Bytes(j.Bytes), quota, j.Copies, yes[j.Compressed], losses(int(j.Copies), storing, dead))
				}
				if asJSON {
					return printJSON(list)
				}
				return w.Flush()
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// storingMembers returns how many members keep files, and how many of them are dead.
func storingMembers(ctx context.Context, c *api.Client) (n, dead int, err error) {
	st, err := c.Node.Status(ctx, &api.StatusRequest{})
	for _, m := range st.GetMembers() {
		if m.Role == "store" && m.State == "member" && !m.Guest {
			if n++; !m.Alive {
				dead++
			}
		}
	}
	return n, dead, err
}

// losses says how many machines may be lost at once, of so many that store, with so many copies;
// and how many are left of that when some are dead.
func losses(copies, storing, dead int) string {
	n := min(copies-1, voters.Bears(storing))
	if n < 1 {
		return "no loss"
	}
	text := many(n, "loss", "losses")
	if dead > 0 {
		text += fmt.Sprintf(", %d now", max(n-dead, 0))
	}
	return text
}

// many is how many there are of something.
func many[N int | uint64](n N, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, more)
}

// asksLong is asks for what takes an election.
func asksLong(cmd *cobra.Command, f func(ctx context.Context, c *api.Client) error) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), volumeTimeout)
	defer cancel()
	return unentitled(os.Geteuid(), withDaemon(ctx, socket.Path(), func(c *api.Client) error { return f(ctx, c) }))
}

func volumeCreate() *cobra.Command {
	var at string
	var asJSON bool
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Make a volume and mount it", Args: cobra.ExactArgs(1),
		Long: `Make a volume and mount it: at the path that --at says, where nothing may be yet, or
under its name in the root of the tree. Its root belongs to who makes it. That takes
an administrator on a storing node, and a second or two. Cut off, it can be said
again and goes on; so can unum volume delete, which then removes what there is.
Its copies, quota and compression are for unum volume set.`,
		Example: "  unum volume create src\n  unum volume create ana --at /unum/home/ana",
		RunE: func(cmd *cobra.Command, args []string) error {
			if at != "" { // as the caller sees it, who may have come by a symbolic link
				full, err := filepath.Abs(at)
				if err != nil {
					return err
				}
				dir, err := filepath.EvalSymlinks(filepath.Dir(full))
				if p := (*fs.PathError)(nil); errors.As(err, &p) {
					err = fmt.Errorf("%s: %w", p.Path, p.Err)
				}
				if err != nil {
					return errs.Wrap(err, "create volume", args[0])
				}
				at = filepath.Join(dir, filepath.Base(full))
			}
			return asksLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Volumes.Create(ctx, &api.CreateVolumeRequest{Name: args[0], At: []byte(at)})
				if err != nil {
					return err
				}
				if asJSON {
					return printJSON(view.ToVolumeJSON(r.Volume))
				}
				fmt.Printf("%s\n", r.Volume.Mount)
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&at, "at", "", "the path where it is to stand (default: NAME in the root of the tree)")
	cmd.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if unknown := (*pflag.NotExistError)(nil); errors.As(err, &unknown) && volumeSet().Flags().Lookup(unknown.GetSpecifiedName()) != nil {
			return refuse(c, "--%s is a flag of unum volume set: make the volume first, then set it", unknown.GetSpecifiedName()).WithRemedy("unum volume set --help")
		}
		return misset(c, err)
	})
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func volumeSet() *cobra.Command {
	var copies uint32
	var quota string
	var compress, asJSON bool
	cmd := &cobra.Command{
		Use: "set VOLUME", Short: "Change how a volume is kept", Args: cobra.ExactArgs(1),
		Long: `Change how a volume is kept. What is not named stays as it is.

Of so many copies of a file all but one may be lost. More copies than before are made
in the background, and files are as safe as that only when unum status says no more
that blocks are missing. With one copy the death of any machine costs files,
and every large one: they are spread over all machines.

The quota is how much the files may take, without copies and snapshots. It is for new
content: what is in a file can be written over. Who writes on several machines at the
same time may exceed it by what they write in two seconds.

Compressed is what is written from then on, on the disks only, and where it saves an
eighth at least. Text and programs take half the room or less, and are written more slowly.`,
		Example: "  unum volume set scratch --copies 1 --quota 200GiB\n  unum volume set root --copies 3\n  unum volume set scratch --quota none",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &api.SetVolumeRequest{Name: args[0]}
			if cmd.Flags().Changed("copies") {
				req.Copies = &copies
			}
			if cmd.Flags().Changed("compress") {
				req.Compress = &compress
			}
			if quota != "" {
				req.Quota = new(uint64)
				if quota != "none" {
					var err error
					if *req.Quota, err = frontend.ParseSize(quota); err != nil {
						return errs.E(errs.Invalid, "set volume", args[0], "--quota: %w", err)
					}
				}
			}
			if req.Copies == nil && req.Quota == nil && req.Compress == nil {
				return errs.E(errs.Invalid, "set volume", args[0], "nothing is to be changed").WithRemedy("unum volume set --help")
			}
			return asksLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Volumes.Set(ctx, req)
				if err != nil {
					return err
				}
				sayUnmet(req, r.Volume)
				if asJSON {
					return printJSON(view.ToVolumeJSON(r.Volume))
				}
				return nil
			})
		},
	}
	cmd.Flags().Uint32Var(&copies, "copies", 0, "how many machines keep each file, 1 to 5; 0: as many as for other volumes")
	cmd.Flags().BoolVar(&compress, "compress", false, "compress what is written from now on; --compress=false: no more")
	cmd.Flags().StringVar(&quota, "quota", "", "how much its files may take, as in 50GiB; or none")
	cmd.Flags().BoolVar(&asJSON, "json", false, "the volume as JSON")
	return cmd
}

// sayUnmet says what follows from a setting that the volume does not meet.
func sayUnmet(req *api.SetVolumeRequest, v *api.Volume) {
	if quota := req.GetQuota(); quota > 0 && v.Bytes > quota {
		fmt.Fprintf(os.Stderr, "unum: the files of volume %s take %s more than the quota: they stay, but new content is refused until enough is removed\n", v.Name, health.Bytes(v.Bytes-quota))
	}
	if req.GetCopies() > v.Copies { // the daemon counts no more than there are nodes for
		fmt.Fprintf(os.Stderr, "unum: volume %s keeps %d of %d copies, one on each storing node: the rest is made when more nodes store\n", v.Name, v.Copies, req.GetCopies())
	}
}

func volumeDelete() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "delete VOLUME", Short: "Delete a volume", Args: cobra.ExactArgs(1),
		Long: `Delete a volume, with its mount entry. One with files in it, or with snapshots, is
refused, unless --force is said: they are lost then. One of which programs have files open, or in which
another volume stands, is refused in any case.`,
		Example: "  unum volume delete src\n  unum volume delete --force src",
		RunE: func(cmd *cobra.Command, args []string) error {
			return asksLong(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Volumes.Delete(ctx, &api.DeleteVolumeRequest{Name: args[0], Force: force})
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "also with files in it, or snapshots, which are lost")
	return cmd
}
