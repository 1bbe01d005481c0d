package upgradecmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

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

From release 0.4: a witness, and a daemon that systemd does not run, cannot be restarted from
another node. Run sudo unum upgrade roll . on such a machine first. Before Linux 6.9, release 0.4
can neither hand /unum over nor take it over. --drain then moves each such node's jobs away, or
waits for them, and undrains the node afterwards; other programs that use /unum there get errors.

To go back before unum upgrade finalize, keep a copy of this program, because release 0.4 lacks
this command. Install the previous release on the nodes, and run the copy's upgrade roll.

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
	f.BoolVar(&o.Drain, "drain", false, "drain the nodes that cannot keep /unum mounted, instead of refusing")
	f.Var(units.DurationFlag(&o.Wait, defaultWait), "wait", "how long to wait for each new daemon to answer")
	f.Var(units.DurationFlag(&o.Timeout, defaultTimeout), "timeout", "how long to wait for each drain, and for the cluster to recover from each restart")
	return cmd
}

// localCommand is what a roll runs as a job where a daemon of release 0.4 cannot pass its requests on. The two ends may
// be different builds, so its flags and its output are a format.
func localCommand(machine func() roll.Machine) *cobra.Command {
	cmd := &cobra.Command{
		Use: "local", Short: "Describe or restart this machine's daemon, for unum upgrade on another node", Hidden: true, Args: cobra.NoArgs,
		Example: "  sudo unum upgrade local",
	}
	restart := cmd.Flags().Bool("restart", false, "restart the daemon, without checking the cluster")
	allowUnmount := cmd.Flags().Bool("allow-unmount", false, "restart it even if /unum cannot stay mounted")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		var answer proto.Message
		if *restart {
			answer, err = machine().RestartLocal(cmd.Context(), *allowUnmount)
		} else {
			answer, err = machine().InspectLocal(cmd.Context())
		}
		if err != nil {
			return err
		}
		out, err := protojson.Marshal(answer)
		if err == nil {
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s\n", out)
		}
		return err
	}
	return cmd
}
