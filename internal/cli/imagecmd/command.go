// Package imagecmd implements unum image. It reads registries and changes the store with the caller's rights.
package imagecmd

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/imagebuild"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

// Command returns unum image.
func Command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   frontend.ImageVerb,
		Short: "Pull, build and manage container images",
		Long: `Manage your container images. Each is pulled, built or loaded once into /unum, where all nodes
read it. The flag --image of run, submit and service pulls an image that you do not have yet.`,
		Example: `  unum run --image debian:12 cat /etc/os-release
  unum image list`,
	}
	cmd.AddCommand(pullCommand(), buildCommand(), loadCommand(), listCommand(), removeCommand(), pruneCommand(), loginCommand(), logoutCommand(),
		locateCommand(), unpackCommand(), buildStep(imagebuild.JobCommand, imagebuild.Job), buildStep(imagebuild.WorkerCommand, imagebuild.Worker))
	return cmd
}

// Arguments translates unum image /FILE PROCESSOR, which programs that use package exec call, into a subcommand.
func Arguments(args []string) []string {
	if len(args) == 3 && args[0] == frontend.ImageVerb && filepath.IsAbs(args[1]) {
		return slices.Insert(slices.Clone(args), 1, "unpack")
	}
	return args
}

func unpackCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "unpack FILE PROCESSOR",
		Short:   "Store a tar or OCI image in the shared file system and print its directory",
		Example: "  unum image unpack rootfs.tar amd64",
		Hidden:  true,
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			store, err := userstore.Dir(cmd.Context())
			if err != nil {
				return err
			}
			dir, err := image.Keep(cmd.Context(), args[0], store, args[1])
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), dir)
			}
			return err
		},
	}
}
