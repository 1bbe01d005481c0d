package servicecmd

import (
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/appfiles"
)

// mergeFlag adds the flag --merge-data.
func mergeFlag(cmd *cobra.Command) *[]string {
	return cmd.Flags().StringArray("merge-data", nil, "copy your new and changed files in the mounted relative `PATH`, although a container has written there; repeatable")
}

// placeMounts replaces relative paths, which start from dir. merge are the values of --merge-data.
func (in *invocation) placeMounts(spec *api.ServiceSpec, dir string, merge []string, dryRun bool) error {
	project := appfiles.Project{Dir: dir, Choice: &appfiles.Choice{Merge: merge, MergeOnly: true}}
	remarks, err := appfiles.Place(in.ctx, in.daemon, project, []*api.ServiceSpec{spec}, dryRun)
	if !dryRun {
		in.remark(remarks)
	}
	return err
}

func (in *invocation) remark(remarks []string) {
	for _, text := range remarks {
		printf(in.errOut, "unum: %s\n", text)
	}
}

func volumesCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "volumes", Short: "List or delete your containers' named volumes", Args: cobra.NoArgs,
		Long: `Print the directory of each of your named volumes. They outlive the services, applications and jobs that
mount them. --remove refuses a volume that one of these uses.`,
		Example: "  unum service volumes\n  unum service volumes --remove shop_db"}
	remove := cmd.Flags().StringArray("remove", nil, "delete the volume `NAME` with all its files; repeatable")
	cmd.RunE = run(func(in *invocation, _ []string) error {
		if len(*remove) > 0 {
			return in.deleteVolumes(*remove)
		}
		store, err := in.daemon.Images.VolumeStore(in.ctx, &api.VolumeStoreRequest{})
		if err != nil {
			return err
		}
		entries, err := os.ReadDir(store.Directory)
		for _, e := range entries {
			if mounts.CheckName(e.Name()) == nil {
				printf(in.out, "%s/%s\n", store.Directory, e.Name())
			}
		}
		return err
	})
	return cmd
}

func (in *invocation) deleteVolumes(names []string) error {
	resp, err := in.daemon.Images.RemoveVolumes(in.ctx, &api.RemoveVolumesRequest{Names: names})
	if err != nil {
		return err
	}
	for _, name := range names {
		if slices.Contains(resp.Removed, name) {
			printf(in.out, "volume %s is removed\n", name)
		} else {
			err = errs.E(errs.NotFound, "", "", "you have no volume %q", name).WithRemedy("unum service volumes")
		}
	}
	return err
}
