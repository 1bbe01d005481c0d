package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/sitecmd"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/store/erasure"
)

func volumeCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "volume",
		Short: "Manage volumes, snapshots and backups",
		Long: `A volume is a directory tree in /unum with its own quota, number of copies and snapshots. Work in
one volume does not wait for another. The root volume always exists. Other volumes appear where
they were created, like mounted file systems: mv copies files between volumes, and hard links
cannot cross them. A snapshot preserves a volume at one point in time.

VOLUME is a volume's name or the path of its root directory.`,
		Example: "  unum volume create src\n  unum volume list\n  unum volume snapshot src\n  unum volume delete src",
	}
	root.AddCommand(volumeList(), volumeCreate(), volumeDelete(), volumeSet(), volumeQuota(), volumeSnapshot(), volumeSnapshots(), volumeRestore(), volumeSend(), volumeReceive(), volumeExport())
	root.AddCommand(sitecmd.VolumeCommands()...)
	return root
}

func volumeList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the volumes", SuggestFor: []string{"show", "status"}, Args: cobra.NoArgs, Example: "  unum volume list\n  unum volume list --json",
		Long: `List the volumes. STATE is normally mounted, or mirror. It is making or deleting if
unum volume create or delete was interrupted; repeat that command to finish it.
GROUP is the Raft group that replicates the volume's metadata, and LEADER is the node that leads it.
SEMANTICS and OFFLINE are settings of unum volume set.

SURVIVES is how many machines can be permanently lost at once without losing a file. It is the number
of copies minus one. A majority of the metadata replicas must also survive, which limits it to
one, or to two with five or more storage nodes. If fewer can safely be lost at the moment, SURVIVES
adds that number, as in "2 losses, 1 now". A dead node counts as lost until it returns or is removed.
So does the content of a node that still lacks blocks of any volume, as after a disk failure or a
change of layout.

For an erasure-coded volume, COPIES shows K+M and the progress of its conversion, and SURVIVES is at
most M.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				all, err := api.AllVolumes(ctx, c.Volumes, false)
				if err != nil {
					return err
				}
				var nodes storageNodes
				if !asJSON {
					if nodes, err = countStorageNodes(ctx, c); err != nil {
						return err
					}
				}
				list := []view.VolumeJSON{}
				yes := map[bool]string{true: "yes", false: "no"}
				w := table.New(os.Stdout)
				fmt.Fprintln(w, "ID\tNAME\tSTATE\tMOUNT\tGROUP\tLEADER\tFILES\tSIZE\tQUOTA\tCOPIES\tCOMPRESSED\tSEMANTICS\tOFFLINE\tSURVIVES")
				for _, v := range all {
					j := view.ToVolumeJSON(v)
					list = append(list, j)
					mount, leader := seen(j.Mount), j.Leader
					if mount == "" {
						mount = "-"
					}
					if leader == "" {
						leader = "-"
					}
					state := j.State
					if j.MirrorOf != "" && state == "mounted" {
						state = "mirror"
					}
					quota := "-"
					if j.Quota > 0 {
						quota = units.Bytes(j.Quota)
					}
					fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%d\t%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", j.ID, j.Name, state, mount, j.Group, leader, j.Files, units.Bytes(j.Bytes), quota, redundancy(j), yes[j.Compressed], j.Semantics, yes[j.Offline], losses(worthCopies(j, nodes.rows), nodes))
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

// storageNodes counts the members that store content.
type storageNodes struct {
	all, dead int
	behind    int // alive, but lacking blocks
	rows      int // how many can hold shards of the same block
}

func countStorageNodes(ctx context.Context, c *api.Client) (n storageNodes, err error) {
	st, err := c.Node.Status(ctx, &api.StatusRequest{})
	rows := map[byte]bool{}
	for _, m := range st.GetMembers() {
		if m.Role == "store" && m.State == "member" && !m.Guest {
			rows[erasure.Row(ids.Node(m.Id))] = true
			if n.all++; !m.Alive {
				n.dead++
			} else if m.Behind {
				n.behind++
			}
		}
	}
	n.rows = len(rows)
	return n, err
}

// losses is the column SURVIVES for a number of copies.
func losses(copies int, nodes storageNodes) string {
	n := min(copies-1, voters.Bears(nodes.all))
	if n < 1 {
		return "no loss"
	}
	text := many(n, "loss", "losses")
	if now := min(n, copies-1-nodes.behind) - nodes.dead; now < n {
		text += fmt.Sprintf(", %d now", max(now, 0))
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

func volumeCreate() *cobra.Command {
	var at string
	var asJSON bool
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a volume and mount it", Args: cobra.ExactArgs(1),
		Long: `Create a volume and mount it at /unum/NAME, or at the path given by --at. The path must not exist
yet. You own its root directory. The command needs an administrator on a server node and takes a
second or two. If it is interrupted, repeat it to finish, or run unum volume delete to clean up.
Set copies, quota and compression with unum volume set.`,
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
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Volumes.Create(ctx, &api.CreateVolumeRequest{Name: args[0], At: []byte(at)})
				if err != nil {
					return err
				}
				if r.Warning != "" {
					fmt.Fprintf(cmd.ErrOrStderr(), "unum: warning: %s\n", r.Warning)
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, view.ToVolumeJSON(r.Volume))
				}
				fmt.Printf("%s\n", r.Volume.Mount)
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&at, "at", "", "the mount path (default: NAME at the top of /unum)")
	cmd.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if unknown := (*pflag.NotExistError)(nil); errors.As(err, &unknown) && volumeSet().Flags().Lookup(unknown.GetSpecifiedName()) != nil {
			return refuse(c, "--%s is a flag of unum volume set: create the volume first, then set it", unknown.GetSpecifiedName()).WithRemedy("unum volume set --help")
		}
		return misset(c, err)
	})
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func volumeSet() *cobra.Command {
	var copies uint32
	var layout optionalLayout
	quota := optionalSize{zero: "none"}
	var quotas quotaFlags
	offline, session := optionalChoice{off: "no", on: "yes"}, optionalChoice{off: "unix", on: "session"}
	var compress, asJSON bool
	var require []string
	cmd := &cobra.Command{
		Use: "set VOLUME", Short: "Change a volume's settings", Args: cobra.ExactArgs(1),
		Long: `Change a volume's settings. Settings that are not given stay unchanged.

A file survives the loss of all but one of its copies. Additional copies are made in the
background, and are complete when unum status no longer reports missing blocks. With one copy,
losing any machine loses files, including every large file, because blocks are spread over all
machines.

With --ec K+M, the volume's cold data is converted in the background to K+M shards, each in
another failure domain. It then takes (K+M)/K times its size and survives the loss of M machines.
unum df shows the progress, and --ec none goes back to copies.

The quota limits the total size of the files, excluding replicas and snapshots. At the limit,
existing content can still be overwritten. Concurrent writers on several machines can exceed it by
what they write in three seconds. The file quota limits the number of files, directories and links.

The user quotas limit what each user except root owns in the volume. With --user they apply to that
user instead of the default. unum volume quota shows the usage.

Compression applies only to new content, and only where it saves at least an eighth of the
disk space. Text and programs use half the space or less, but are written more slowly.

With session semantics, a file is fetched whole when it is opened, and its new version is published
when it is closed. With --offline yes, clients can keep working in the volume without a network. A
volume cannot have both.`,
		Example: "  unum volume set scratch --copies 1 --quota 200GiB\n  unum volume set root --copies 3\n  unum volume set archive --ec 4+2\n  unum volume set scratch --quota none\n  unum volume set home --user-quota 50GiB --user-file-quota 1000000\n  unum volume set home --user ana --user-quota 1TiB\n  unum volume set home --offline yes\n  unum volume set software --semantics session",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &api.SetVolumeRequest{Name: args[0], Ec: layout.text}
			if cmd.Flags().Changed("copies") {
				req.Copies = &copies
			}
			if cmd.Flags().Changed("compress") {
				req.Compress = &compress
			}
			if cmd.Flags().Changed("require") {
				labels, err := sitecmd.Labels(require)
				if err != nil {
					return err
				}
				req.Require = &labels
			}
			req.Quota, req.Offline, req.Session = quota.bytes, offline.value, session.value
			given, err := quotas.fill(cmd, req)
			if err != nil {
				return err
			}
			if !given && req.Copies == nil && req.Ec == nil && req.Quota == nil && req.Compress == nil && req.Offline == nil && req.Session == nil && req.Require == nil {
				return errs.E(errs.Invalid, "set volume", args[0], "no setting was given").WithRemedy("unum volume set --help")
			}
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Volumes.Set(ctx, req)
				if err != nil {
					return err
				}
				if err := sayStripes(req, r.Volume); err != nil {
					return err
				}
				sayUnmet(req, r.Volume)
				if req.GetRequire() != "" {
					fmt.Fprintln(os.Stderr, "unum: mirrors, backups and laptops that lack these labels get nothing more, but keep what they have")
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, view.ToVolumeJSON(r.Volume))
				}
				return nil
			})
		},
	}
	cmd.Flags().Uint32Var(&copies, "copies", 0, "how many machines store each file, 1 to 5; 0: the default")
	cmd.Flags().Var(&layout, "ec", "store cold data as K data and M parity shards, as in 2+1 or 4+2; none: as copies")
	cmd.Flags().BoolVar(&compress, "compress", false, "compress new content; --compress=false turns it off")
	cmd.Flags().Var(&quota, "quota", "the maximum total size of the files, as in 50GiB, or none")
	quotas.add(cmd)
	cmd.Flags().StringArrayVar(&require, "require", nil, "keep the files where these `LABELS` are endorsed (unum endorse), as in country=de, or none")
	cmd.Flags().Var(&offline, "offline", "whether clients may work in the volume without a network")
	cmd.Flags().Var(&session, "semantics", "when others see a write: at once (unix), or at close (session)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the volume as JSON")
	return cmd
}

// optionalChoice is a flag that takes one of two words.
type optionalChoice struct {
	off, on string
	value   *bool // nil: the flag was not given
}

func (c *optionalChoice) String() string { return "" }
func (c *optionalChoice) Type() string   { return c.off + "|" + c.on }

func (c *optionalChoice) Set(word string) error {
	if word != c.off && word != c.on {
		return errs.E(errs.Invalid, "", "", "use %s or %s", c.off, c.on)
	}
	c.value = new(word == c.on)
	return nil
}

// sayUnmet says what follows from a setting that the volume does not meet.
func sayUnmet(req *api.SetVolumeRequest, v *api.Volume) {
	if quota := req.GetQuota(); quota > 0 && v.Bytes > quota {
		fmt.Fprintf(os.Stderr, "unum: the files of volume %s take %s more than the quota: they stay, but new content is refused until enough is removed\n", v.Name, units.Bytes(v.Bytes-quota))
	}
	if req.GetCopies() > v.Copies { // the daemon counts no more than there are nodes for
		fmt.Fprintf(os.Stderr, "unum: volume %s keeps %d of %d copies, one on each storage node: the rest are made when more storage nodes join\n", v.Name, v.Copies, req.GetCopies())
	}
}

func volumeDelete() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "delete VOLUME", Short: "Delete a volume", SuggestFor: []string{"remove", "rm"}, Args: cobra.ExactArgs(1),
		Long: `Delete a volume and its mount point. A volume that has files or snapshots is deleted only
with --force, which destroys them. A volume that has open files or contains another volume cannot
be deleted.`,
		Example: "  unum volume delete src\n  unum volume delete --force src",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Volumes.Delete(ctx, &api.DeleteVolumeRequest{Name: args[0], Force: force})
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "delete the volume even if it has files or snapshots")
	return cmd
}
