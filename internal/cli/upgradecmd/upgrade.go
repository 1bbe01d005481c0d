// Package upgradecmd has the subcommands of unum upgrade.
package upgradecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/roll"
)

// Command returns unum upgrade. machine is called when a subcommand runs.
func Command(machine func() roll.Machine) *cobra.Command {
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Show each node's running and installed version, and the next step of an upgrade", Args: cobra.NoArgs,
		Long: `Show the cluster version, each node's running and installed version, and the next step.

An upgrade has three steps. Install the new package on every server node and witness. Restart
their daemons with unum upgrade roll. When you are content, run unum upgrade finalize. Until then
the cluster behaves as the previous release does, and you can go back to that release.

The installed version is that of the program that a restart would run.

A cluster that is older than a finalized 0.5 needs unum upgrade convert instead of a roll.`,
		Example: "  unum upgrade\n  sudo unum upgrade roll\n  sudo unum upgrade finalize",
	}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := machine().Survey(cmd.Context())
		if err != nil {
			return err
		}
		if *asJSON {
			return cmdenv.JSON(cmd.OutOrStdout(), toJSON(s))
		}
		return printSurvey(cmd.OutOrStdout(), toJSON(s))
	}
	cmd.AddCommand(rollCommand(machine), finalizeCommand(machine))
	return cmd
}

// surveyJSON is the output of unum upgrade --json.
type surveyJSON struct {
	ClusterVersion string        `json:"cluster_version"` // empty if this node does not know it
	NewestVersion  string        `json:"newest_cluster_version"`
	Finalized      bool          `json:"finalized"`
	Finalizing     bool          `json:"finalizing"`
	Blockers       []string      `json:"finalize_blockers"`
	Waiting        []featureJSON `json:"waiting_features"`
	Nodes          []nodeJSON    `json:"nodes"`
	NextStep       string        `json:"next_step"`
}

type featureJSON struct {
	Name        string `json:"name"`
	Since       string `json:"cluster_version"`
	Description string `json:"description"`
}

type nodeJSON struct {
	Node         string `json:"node"`
	Hostname     string `json:"hostname"`
	Role         string `json:"role"`
	ComputeOnly  bool   `json:"compute_only"`
	Running      string `json:"running"`
	Installed    string `json:"installed"`
	Program      string `json:"program"`
	NeedsRestart bool   `json:"needs_restart"`
	Problem      string `json:"problem"`
}

func toJSON(s *roll.Survey) surveyJSON {
	j := surveyJSON{NewestVersion: clusterversion.Newest.String(), Finalized: s.Version >= clusterversion.Newest, Finalizing: s.Finalizing,
		Blockers: append([]string{}, s.Blockers...), Waiting: []featureJSON{}, Nodes: []nodeJSON{}, NextStep: s.NextStep()}
	if s.Version != 0 {
		j.ClusterVersion = s.Version.String()
	}
	for _, f := range s.Waiting() {
		j.Waiting = append(j.Waiting, featureJSON{f.Name, f.Since.String(), f.Description})
	}
	for _, n := range s.Nodes {
		node := nodeJSON{Node: ids.Node(n.Member.Id).String(), Hostname: n.Member.Hostname, Role: n.Member.Role, ComputeOnly: n.Member.Guest, Running: n.Member.Version}
		if info := n.Info; info != nil {
			node.Installed, node.Program, node.Problem = info.Installed, info.Program, info.Obstacle
			node.NeedsRestart = !info.Current
		} else if n.Unknown != nil {
			node.Problem = errs.Line(n.Unknown)
		}
		j.Nodes = append(j.Nodes, node)
	}
	return j
}

func printSurvey(out io.Writer, s surveyJSON) error {
	switch {
	case s.ClusterVersion == "":
		fmt.Fprintln(out, "cluster version unknown on this node")
	case s.Finalized:
		fmt.Fprintf(out, "cluster version %s\n", s.ClusterVersion)
	case s.Finalizing:
		fmt.Fprintf(out, "cluster version %s; the upgrade to %s is being finalized\n", s.ClusterVersion, s.NewestVersion)
	default:
		fmt.Fprintf(out, "cluster version %s; the upgrade to %s is not finalized\n", s.ClusterVersion, s.NewestVersion)
	}
	w := table.New(out)
	fmt.Fprintln(w, "NODE\tHOST\tROLE\tRUNNING\tINSTALLED\tSTATE")
	for _, n := range s.Nodes {
		role, state := n.Role, "-"
		if n.ComputeOnly {
			role = "compute-only"
		} else if role == "store" {
			role = "storage"
		}
		switch {
		case n.Problem != "":
			state = n.Problem
		case n.NeedsRestart:
			state = "needs a restart"
		case n.Installed != "":
			state = "runs " + n.Program
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", n.Node, n.Hostname, role, cmp.Or(n.Running, "-"), cmp.Or(n.Installed, "-"), state)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if len(s.Waiting) > 0 {
		fmt.Fprintln(out, "features that wait for finalize:")
	}
	for _, f := range s.Waiting {
		fmt.Fprintf(out, "  %s\n", f.Description)
	}
	if s.NextStep != "" {
		fmt.Fprintf(out, "next: %s\n", s.NextStep)
	}
	return nil
}

// finalizeLimit exceeds the minute for which the daemon waits for the cluster version to rise.
const finalizeLimit = 90 * time.Second

func finalizeCommand(machine func() roll.Machine) *cobra.Command {
	return &cobra.Command{
		Use: "finalize", Short: "Raise the cluster version, which ends the way back to the previous release", Args: cobra.NoArgs,
		Long: `Raise the cluster version to that of the running release, and so enable the features that
unum upgrade lists. This cannot be undone: the previous release then refuses the data directories,
and its server nodes and witnesses cannot join. Its clients and linked sites keep working.

The command refuses while a server node or witness is absent, or runs or has installed the
previous release, and names it. It needs an administrator on a server node, and can be repeated.`,
		Example: "  sudo unum upgrade finalize",
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), finalizeLimit)
			defer cancel()
			return cmdenv.AskUntil(ctx, func(c *api.Client) error {
				s, err := machine().Survey(ctx)
				if err == nil && len(s.Blockers) == 0 { // otherwise Finalize names them
					err = s.CheckInstalled()
				}
				if err != nil {
					return err
				}
				if _, err := c.Upgrades.Finalize(ctx, &api.FinalizeRequest{}); err != nil {
					return err
				}
				st, err := c.Upgrades.Status(ctx, &api.UpgradeStatusRequest{})
				if err == nil {
					fmt.Fprintf(cmd.OutOrStdout(), "the upgrade is finalized: the cluster version is %v\n", clusterversion.Version(st.ClusterVersion))
				}
				return err
			})
		},
	}
}
