package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/image"
)

// imageCommand is what `unum run --root FILE` needs of the core.
func imageCommand() *cobra.Command {
	return &cobra.Command{
		Use:     frontend.ImageVerb + " FILE PROCESSOR",
		Short:   "Store a tar or OCI image in the shared file system and print its directory",
		Example: "  unum image rootfs.tar amd64",
		Hidden:  true,
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := socket.Dial(cmd.Context(), socket.Path())
			if err != nil {
				return err
			}
			defer c.Close()
			store, err := c.Call(cmd.Context(), jobapi.VerbImages, nil)
			if err != nil {
				return err
			}
			dir, err := image.Keep(cmd.Context(), args[0], string(store), args[1])
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), dir)
			}
			return err
		},
	}
}
