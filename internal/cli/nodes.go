package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func toJSON(st *api.StatusResponse) []view.NodeJSON {
	out := []view.NodeJSON{}
	for _, m := range st.Members {
		out = append(out, view.ToNodeJSON(m))
	}
	return out
}

// silence is for how long a node has been dead, in few letters.
func silence(j *view.NodeJSON) string {
	if j.Alive {
		return "-"
	}
	ago := time.Duration(j.Silent * float64(time.Second)).Round(time.Second)
	switch {
	case !j.Unheard:
		return ago.String()
	case ago == 0:
		return "-" // the node that answers has only just started
	}
	return ">" + ago.String()
}

// shownGroups is how many of the groups that a node leads fit into the table. The JSON lists them all.
const shownGroups = 8

func printNodes(out io.Writer, st *api.StatusResponse) error {
	w := table.New(out)
	fmt.Fprintln(w, "NODE\tHOST\tADDRESS\tROLE\tSTATE\tALIVE\tSILENT\tTREE\tLEADS\tJOBS\tLOAD/CPU\tDISK FREE\tVERSION")
	for i, j := range toJSON(st) {
		leads := "-"
		if len(j.Leads) > 0 {
			leads = strings.Trim(fmt.Sprint(j.Leads[:min(len(j.Leads), shownGroups)]), "[]")
		}
		if more := len(j.Leads) - shownGroups; more > 0 {
			leads += fmt.Sprintf(" and %d more", more)
		}
		yes := map[bool]string{true: "yes", false: "no"}
		tree, jobs, load, free := "-", "-", "-", "-"
		if j.Role == "store" && j.Alive {
			load = fmt.Sprintf("%.2f", j.Load)
			if st.Members[i].Self != nil { // it has said so itself
				tree, jobs, free = yes[j.Mounted], fmt.Sprint(j.Jobs), fmt.Sprintf("%.1f GiB", float64(j.Free)/(1<<30))
			}
		}
		if j.Role == "client" && st.Members[i].Self != nil {
			tree = yes[j.Mounted]
		}
		if j.Drained {
			j.State += ",drained"
		}
		if j.Maintenance != "" {
			j.State += ",maintenance"
		}
		if j.Power != "" {
			j.State += "," + j.Power
		}
		if j.Reserved {
			j.State += ",reserved"
		}
		role := j.Role
		if j.Guest {
			role = "guest"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", j.ID, j.Hostname, j.Addr, role, j.State, yes[j.Alive], silence(&j), tree, leads, jobs, load, free, cmp.Or(j.Version, "-"))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, m := range st.Members {
		if m.MaintenanceUntil != nil {
			fmt.Fprintf(out, "%v is in maintenance until %s\n", ids.Node(m.Id), m.MaintenanceUntil.AsTime().Local().Format(time.DateTime))
		}
	}
	if copies := restoring(toJSON(st)); copies != "" {
		_, err := fmt.Fprintln(out, copies)
		return err
	}
	return nil
}

func nodesCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "nodes", Short: "List the nodes",
		Long:    "List the nodes. ROLE is store for a storage node, which holds the cluster's data, and guest for\na compute-only node, which mounts /unum and runs jobs but stores no files for others. A witness\nonly votes, and a client is an untrusted machine without /unum. A drained node accepts no jobs.\n\nSILENT is how long a node has been unresponsive; > means at least that long, because this\nnode has not heard from it since starting. TREE shows whether the node has /unum mounted.\nA client that is switched off is not a fault, and is reported only here. VERSION is the\nnode's version of Unum; it is marked older or newer if it is incompatible with this node's.",
		Example: "  unum nodes\n  unum nodes --json", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			st, err := getStatus(cmd.Context())
			if err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(os.Stdout, toJSON(st))
			}
			return printNodes(os.Stdout, st)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}
