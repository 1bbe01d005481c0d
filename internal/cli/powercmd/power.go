// Package powercmd implements the subcommand power.
package powercmd

import (
	"cmp"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// Command returns the subcommand.
func Command() *cobra.Command {
	root := &cobra.Command{Use: "power", Short: "Suspend idle compute-only nodes, and wake them for work",
		Long: `Suspend idle compute-only nodes, and wake them for work. A node sleeps only if it has
the setting suspend-command. Storage nodes and voters never sleep. These commands are for
administrators.`,
		Example: "  sudo unum power auto --dry-run\n  sudo unum power auto\n  sudo unum power status"}
	status := &cobra.Command{Use: "status", Short: "Show which nodes sleep, and why", Args: cobra.NoArgs,
		Long:    "Show which nodes sleep, and why. ADVICE is what automatic mode does if the present load lasts.",
		Example: "  sudo unum power status\n  sudo unum power status --json",
		RunE:    run(func(cmd *cobra.Command, c api.PowerClient, _ []string) error { return show(cmd, c) })}
	status.Flags().Bool("json", false, "as JSON")
	root.AddCommand(autoCommand(), status, &cobra.Command{
		Use: "off", Short: "End automatic mode, and wake the nodes that it has suspended", Args: cobra.NoArgs,
		Example: "  sudo unum power off",
		RunE: run(func(cmd *cobra.Command, c api.PowerClient, _ []string) error {
			_, err := c.Set(cmd.Context(), &api.SetPowerRequest{})
			return confirm(cmd, err, "automatic power management is off; any nodes that it has suspended are being woken")
		}),
	}, &cobra.Command{
		Use: "sleep NODE", Short: "Move a node's jobs away and suspend it", Args: cobra.ExactArgs(1), ValidArgsFunction: cmdenv.Nodes,
		Long: `Move a node's jobs away, suspend it, and wait until it is silent. If a job cannot move or
uses the node's files, the node stays awake and the command fails. In automatic mode, work wakes
the node again unless it is drained. Ctrl-C ends only the waiting.`,
		Example: "  sudo unum power sleep n4",
		RunE: run(func(cmd *cobra.Command, c api.PowerClient, args []string) error {
			_, err := c.Sleep(cmd.Context(), &api.PowerNodeRequest{Node: api.Text(args[0])})
			return confirm(cmd, err, args[0]+" is asleep")
		}),
	}, &cobra.Command{
		Use: "wake NODE", Short: "Wake a node and wait for it", Args: cobra.ExactArgs(1), ValidArgsFunction: cmdenv.Nodes,
		Example: "  sudo unum power wake n4",
		RunE: run(func(cmd *cobra.Command, c api.PowerClient, args []string) error {
			_, err := c.Wake(cmd.Context(), &api.PowerNodeRequest{Node: api.Text(args[0])})
			return confirm(cmd, err, args[0]+" is awake")
		}),
	})
	return root
}

func autoCommand() *cobra.Command {
	var idle, timeout units.Duration
	var dryRun bool
	cmd := &cobra.Command{Use: "auto", Short: "Suspend and wake nodes as the load requires", Args: cobra.NoArgs,
		Long: `While the load is low, move jobs off compute-only nodes and suspend those nodes. Wake them
when jobs wait or the other nodes are overloaded. No job is killed to save power.

The command also gives nodes that failed to suspend or wake another chance.`,
		Example: "  sudo unum power auto --dry-run\n  sudo unum power auto --idle 30m",
		RunE: run(func(cmd *cobra.Command, c api.PowerClient, _ []string) error {
			req := &api.SetPowerRequest{Auto: true}
			if cmd.Flags().Changed("idle") {
				req.Idle = durationpb.New(time.Duration(idle))
			}
			if cmd.Flags().Changed("timeout") {
				req.Timeout = durationpb.New(time.Duration(timeout))
			}
			if !dryRun {
				if _, err := c.Set(cmd.Context(), req); err != nil {
					return err
				}
			}
			return show(cmd, c)
		})}
	f := cmd.Flags()
	f.BoolVar(&dryRun, "dry-run", false, "change nothing, and only show the advice for the present load")
	f.Var(&idle, "idle", "how long the load must be low before a node sleeps; initially 10m")
	f.Var(&timeout, "timeout", "how long a node may take to suspend or wake; initially 5m")
	f.Bool("json", false, "as JSON")
	return cmd
}

// run connects a subcommand to the daemon.
func run(f func(*cobra.Command, api.PowerClient, []string) error) func(*cobra.Command, []string) error {
	return cmdenv.Run(func(cmd *cobra.Command, c *api.Client, args []string) error {
		err := f(cmd, c.Power, args)
		if errs.Has(err, errs.NotSupported) {
			return errs.E(errs.NotSupported, "", "", "%s", errs.Line(err)).WithRemedy("run the command on a server node")
		}
		return err
	})
}

func confirm(cmd *cobra.Command, err error, line string) error {
	if err == nil {
		_, err = fmt.Fprintln(cmd.OutOrStdout(), line)
	}
	return err
}

type statusJSON struct {
	Auto    bool       `json:"auto"`
	Idle    float64    `json:"idle_seconds"`
	Timeout float64    `json:"timeout_seconds"`
	Nodes   []nodeJSON `json:"nodes"`
}

type nodeJSON struct {
	ID       string    `json:"id"`
	Hostname string    `json:"hostname"`
	State    string    `json:"state"`
	Since    time.Time `json:"since,omitzero"`
	Advice   string    `json:"advice,omitempty"`
	Reason   string    `json:"reason"`
	Failure  string    `json:"failure,omitempty"`
}

func show(cmd *cobra.Command, c api.PowerClient) error {
	r, err := c.Status(cmd.Context(), &api.PowerStatusRequest{})
	if err != nil {
		return err
	}
	st := statusJSON{Auto: r.Auto, Idle: r.Idle.AsDuration().Seconds(), Timeout: r.Timeout.AsDuration().Seconds()}
	for _, n := range r.Nodes {
		j := nodeJSON{ID: ids.Node(n.Id).String(), Hostname: n.Hostname, State: n.State, Advice: n.Advice, Reason: n.Reason, Failure: n.Failure}
		if n.Since != nil {
			j.Since = n.Since.AsTime()
		}
		st.Nodes = append(st.Nodes, j)
	}
	out := cmd.OutOrStdout()
	if asJSON, _ := cmd.Flags().GetBool("json"); asJSON {
		return cmdenv.JSON(out, st)
	}
	if r.Auto {
		fmt.Fprintf(out, "automatic power management is on: a node sleeps after %v of low load\n", r.Idle.AsDuration())
	} else {
		fmt.Fprintln(out, "automatic power management is off: the advice is not followed")
	}
	w := table.New(out)
	fmt.Fprintln(w, "NODE\tHOST\tSTATE\tFOR\tADVICE\tREASON")
	for _, n := range st.Nodes {
		age := "-"
		if !n.Since.IsZero() {
			age = max(time.Since(n.Since), 0).Round(time.Second).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", n.ID, n.Hostname, n.State, age, cmp.Or(n.Advice, "-"), n.Reason)
	}
	return w.Flush()
}
