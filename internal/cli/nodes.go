package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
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

// leaderOf describes the Raft groups that a node leads. The JSON has their numbers.
func leaderOf(groups []int) string {
	var parts []string
	volumes := len(groups)
	if slices.Contains(groups, int(ids.RecordGroup)) {
		parts, volumes = append(parts, "cluster"), volumes-1
	}
	if volumes > 0 {
		parts = append(parts, many(volumes, "volume", "volumes"))
	}
	return cmp.Or(strings.Join(parts, ", "), "-")
}

// roleName is a node's kind in the manual's words. The role "store" covers both kinds of server node.
func roleName(j *view.NodeJSON) string {
	switch {
	case j.Guest:
		return "compute-only"
	case j.Stores:
		return "storage"
	}
	return j.Role
}

func printNodes(out io.Writer, st *api.StatusResponse) error {
	w := table.New(out)
	fmt.Fprintln(w, "NODE\tHOST\tADDRESS\tROLE\tSTATE\tALIVE\tDOWN FOR\tMOUNTED\tLEADER OF\tJOBS\tLOAD/CPU\tDISK FREE\tVERSION")
	for i, j := range toJSON(st) {
		yes := map[bool]string{true: "yes", false: "no"}
		mounted, jobs, load, free := "-", "-", "-", "-"
		if j.Role == "store" && j.Alive {
			load = fmt.Sprintf("%.2f", j.Load)
			if st.Members[i].Self != nil { // it has said so itself
				mounted, jobs, free = yes[j.Mounted], fmt.Sprint(j.Jobs), fmt.Sprintf("%.1f GiB", float64(j.Free)/(1<<30))
			}
		}
		if j.Role == "client" && st.Members[i].Self != nil {
			mounted = yes[j.Mounted]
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
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", j.ID, j.Hostname, j.Addr, roleName(&j), j.State, yes[j.Alive], silence(&j), mounted, leaderOf(j.Leads), jobs, load, free, cmp.Or(j.Version, "-"))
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

// nodeColumns explains the table of printNodes in the help.
const nodeColumns = `  ROLE       storage: holds files, mounts /unum and runs jobs
             compute-only: mounts /unum and runs jobs, but stores no files for others
             witness: only votes
             client: an untrusted machine, such as a laptop, that mounts /unum for one user
  STATE      normally member; a drained node accepts no jobs
  DOWN FOR   how long the node has not answered; > means at least that long, because this
             node has not heard from it since starting
  MOUNTED    whether the node has /unum mounted
  LEADER OF  what the node coordinates: the cluster state, and the metadata of volumes;
             another node takes over if it fails
  VERSION    its version of Unum, marked older or newer if that is incompatible with this node's

A client that is switched off is not a fault, and is reported only in this table.`

func nodesCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "nodes", Short: "List the nodes",
		Long:    "List the nodes.\n\n" + nodeColumns,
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
