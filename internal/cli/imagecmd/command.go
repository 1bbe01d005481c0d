// Package imagecmd implements unum image. It reads registries and changes the store with the caller's rights.
package imagecmd

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// Command returns unum image.
func Command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   frontend.ImageVerb,
		Short: "Pull and manage container images",
		Long: `Manage your images from container registries. Each is unpacked once into /unum, where all nodes
read it. The flag --image of run, submit and service pulls an image that you do not have yet.`,
		Example: `  unum run --image debian:12 cat /etc/os-release
  unum image list`,
	}
	cmd.AddCommand(pullCommand(), listCommand(), removeCommand(), pruneCommand(), loginCommand(), logoutCommand(), locateCommand(), unpackCommand())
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
			store, err := userStore(cmd.Context())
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

// userStore returns the directory of the caller's images.
func userStore(ctx context.Context) (string, error) {
	c, err := socket.Dial(ctx, socket.Path())
	if err != nil {
		return "", err
	}
	defer c.Close()
	store, err := c.Call(ctx, jobapi.VerbImages, nil)
	return string(store), err
}
