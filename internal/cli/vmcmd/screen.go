package vmcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/vnc"
)

func screenCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "screen NAME", Short: "Open a tunnel to a guest's screen for a VNC viewer", Args: cobra.ExactArgs(1),
		Long: `Serve the screen, keyboard and pointer of your virtual machine on a port of 127.0.0.1 until Ctrl-C. The command prints
the port and a new password for your VNC viewer. When the guest moves, connect the viewer again.`,
		Example: "  unum vm screen dev\n  ssh -t -L 5901:127.0.0.1:5901 alpha unum vm screen dev --port 5901"}
	port := cmd.Flags().Uint16("port", 0, "the local `PORT` (default: the first free one from 5900)")
	cmd.RunE = run(func(cmd *cobra.Command, vms api.VMsClient, name string) error {
		tunnel, err := vnc.Listen(cmd.Context(), vms, name, int(*port))
		if err != nil {
			return err
		}
		defer tunnel.Close()
		if _, err := fmt.Fprintf(cmd.OutOrStdout(), "address:  %v\npassword: %s\n", tunnel.Addr(), tunnel.Password); err != nil {
			return err
		}
		cmd.PrintErrln("connect a VNC viewer; Ctrl-C closes the tunnel")
		return tunnel.Serve(cmd.Context(), func(err error) { cmd.PrintErrln("unum: a viewer is disconnected:", errs.Line(err)) })
	})
	return cmd
}
