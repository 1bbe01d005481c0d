package cli

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/offlinecmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/health"
)

const (
	// statusLimit bounds the question to the daemon how the cluster is, which asks
	// others for that; healthyLimit that of status --healthy, which does not.
	statusLimit  = 10 * time.Second
	healthyLimit = 5 * time.Second
)

func getStatus(ctx context.Context) (*api.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, statusLimit)
	defer cancel()
	var st *api.StatusResponse
	err := cmdenv.Connect(ctx, func(c *api.Client) (err error) {
		st, err = c.Node.Status(ctx, &api.StatusRequest{})
		return err
	})
	return st, err
}

// conditions are the same list as a metric and a log see it.
func conditions(st *api.StatusResponse) []health.Condition {
	out := make([]health.Condition, 0, len(st.Conditions))
	for _, c := range st.Conditions {
		out = append(out, health.Condition{Code: health.Code(c.Code), Severity: health.Severity(c.Severity), Subject: c.Subject, Text: c.Text, Remedy: c.Remedy})
	}
	return out
}

// rootVoters returns how many voters the root volume has, and how many of them are up, as its
// leader says; none if no leader answers.
func rootVoters(st *api.StatusResponse) (up, voters int) {
	for _, leader := range st.Members {
		for _, g := range leader.GetSelf().GetGroups() {
			if ids.Group(g.Id) != ids.Volume(0).Group() || g.Leader != leader.Id {
				continue
			}
			for _, m := range st.Members {
				if m.Alive && slices.Contains(g.Voters, m.Id) {
					up++
				}
			}
			return up, len(g.Voters)
		}
	}
	return 0, 0
}

func statusCommand() *cobra.Command {
	var asJSON, healthy bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster as this node sees it",
		Long: "Show the cluster as this node sees it: its nodes, and then any problems with their remedies.\n\n" + nodeColumns +
			"\n\nExit code: 0 if this node is healthy, 1 if it is not, 125 if it does not answer.\nWith --healthy, an unhealthy node also gives 125.",
		Example: "  unum status\n  unum status --json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if healthy {
				ctx, cancel := context.WithTimeout(cmd.Context(), healthyLimit)
				defer cancel()
				return checkHealthy(ctx, socket.Path())
			}
			st, err := getStatus(cmd.Context())
			if err != nil {
				return err
			}
			var offline offlinecmd.Summary
			if st.User != "" {
				offline = offlinecmd.Summarize(cmd.Context())
			}
			if asJSON {
				if err := cmdenv.JSON(os.Stdout, map[string]any{"node": ids.Node(st.Node).String(), "cluster": st.Cluster, "mount": st.Mount, "addr": st.Addr,
					"healthy": st.Problem == "", "problem": st.Problem, "user": st.User, "offline": offline,
					"conditions": conditions(st), "nodes": toJSON(st)}); err != nil {
					return err
				}
			} else {
				tree := ""
				for _, m := range st.Members {
					if m.Id == st.Node && m.Role == "store" {
						tree = "; the shared file system is at " + st.Mount
					}
				}
				if st.User != "" {
					tree = "; the shared file system is at " + st.Mount + ", for user " + st.User
				}
				fmt.Printf("cluster %s, seen from %v%s\n", st.Cluster, ids.Node(st.Node), tree)
				if err := printNodes(os.Stdout, st); err != nil {
					return err
				}
				offline.Print(os.Stdout)
				for _, c := range health.Brief(conditions(st)) {
					fmt.Printf("%s %s: %s\n  try: %s\n", c.Severity, c.Code, c.Text, c.Remedy)
				}
				if up, voters := rootVoters(st); st.Problem == "" && up < voters && up == voters/2+1 {
					fmt.Printf("the shared file system needs a majority of its %d voting nodes, and %d are up: one more failure stops it\n", voters, up)
				}
			}
			if st.Problem != "" {
				return cmdenv.Code(1)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.Flags().BoolVar(&healthy, "healthy", false, "print only problems")
	return cmd
}
