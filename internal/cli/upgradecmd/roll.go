package upgradecmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/node/roll"
)

const (
	// defaultWait is the default of --wait, as for unum up -d.
	defaultWait = time.Minute
	// defaultTimeout is the default of --timeout. A node may have to load its disks and fetch what it has missed.
	defaultTimeout = 15 * time.Minute
)

func rollCommand(machine func() roll.Machine) *cobra.Command {
	var o roll.Options
	cmd := &cobra.Command{
		Use: "roll [NODE...]", Short: "Restart the daemons one at a time into their installed version", ValidArgsFunction: cmdenv.Nodes,
		Long: `Restart the daemons of all server nodes and witnesses, or of the named ones, one at a time into
the program that is installed there. "." names this node, which always comes last. The command
installs nothing, and skips daemons that already run their installed program. Jobs and programs
that use /unum only notice a pause. After each restart, the command waits until the cluster is as
healthy as before. It stops at the first failure, and can be repeated. It needs root.

It restarts nothing while a node is down, asleep or catching up, while another roll runs, or if an
installed program does not run, refuses the node's settings, is more than one release away or
cannot open the data directory. Compute-only nodes that you do not name may be down or asleep.

To go back before unum upgrade finalize, install the previous release on the nodes, and roll again.

Exit code: 0 if all chosen daemons run their installed program, 125 otherwise.`,
		Example: "  sudo unum upgrade roll\n  sudo unum upgrade roll n3        # try one node first\n  sudo unum upgrade roll --force   # restart all daemons, to apply new settings",
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.Wait <= 0 || o.Timeout <= 0 {
				return errs.E(errs.Invalid, "", "", "--wait and --timeout must be positive")
			}
			o.Nodes, o.Out = args, cmd.OutOrStdout()
			m := machine()
			if err := m.Roll(cmd.Context(), o); err != nil {
				return err
			}
			fmt.Fprintln(o.Out, "done; unum upgrade shows the next step")
			return nil
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.Force, "force", false, "also restart daemons that already run their installed program")
	f.Var(units.DurationFlag(&o.Wait, defaultWait), "wait", "how long to wait for each new daemon to answer")
	f.Var(units.DurationFlag(&o.Timeout, defaultTimeout), "timeout", "how long to wait for the cluster to recover from each restart")
	return cmd
}
