package cli

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/health"
)

// personJSON is a user or a group as unum user map --json shows it.
type personJSON struct {
	Name     string            `json:"name"`
	Kind     string            `json:"kind"`
	Tree     []uint32          `json:"tree"` // the first is what new files get
	Here     uint32            `json:"here"`
	Accounts map[string]uint32 `json:"accounts"`
}

func userMap() *cobra.Command {
	var asJSON, group, all bool
	cmd := &cobra.Command{
		Use:   "map [NAME NUMBER]",
		Short: "Show or change how user and group IDs are mapped between nodes",
		Long: `Unum identifies users and groups by name. It automatically maps each machine's local IDs to
the cluster IDs that the shared file system stores. Without arguments, the command shows the
names whose IDs differ.

With NAME and NUMBER, an administrator assigns that cluster ID to the user. The user then also
owns everything stored under that ID, on every node and in snapshots. The previous owner of the
ID gets a new one and loses those files.`,
		Example: "  unum user map\n  sudo unum user map bob 1001\n  sudo unum user map --group lab 1005",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return cobra.ExactArgs(2)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error { return showPeople(ctx, c, all, group, asJSON) })
			}
			number, err := strconv.ParseUint(args[1], 10, 32)
			if err != nil {
				return errs.E(errs.Invalid, "user map", "", "%q is not a user or group ID", args[1]).WithRemedy("unum user map NAME NUMBER")
			}
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Users.Map(ctx, &api.MapUserRequest{Name: api.Text(args[0]), Number: uint32(number), Group: group})
				if err == nil && r.Was != "" && r.Was != args[0] {
					fmt.Printf("what is stored under %d was %s's, and is %s's now\n", number, r.Was, args[0])
				}
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&group, "group", false, "NAME is a group; without NAME, show only groups")
	cmd.Flags().BoolVar(&all, "all", false, "also show names that have the same ID everywhere")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func showPeople(ctx context.Context, c *api.Client, all, groups, asJSON bool) error {
	r, err := c.Users.People(ctx, &api.PeopleRequest{})
	if err != nil {
		return err
	}
	list := []personJSON{}
	w := table.New(os.Stdout)
	fmt.Fprintln(w, "KIND\tNAME\tCLUSTER ID\tLOCAL ID\tACCOUNTS")
	others := map[[2]uint64]int{} // how many have a number on a node that is not theirs in the tree
	key := func(p *api.Person, n uint32) (k [2]uint64) {
		if k[0] = uint64(n); p.Group {
			k[1] = 1
		}
		return k
	}
	for _, p := range r.People {
		for _, n := range slices.Compact(slices.Sorted(maps.Values(p.Accounts))) {
			if n != p.Number {
				others[key(p, n)]++
			}
		}
	}
	for _, p := range r.People {
		x := personJSON{p.Name, "user", append([]uint32{p.Number}, p.Also...), p.Local, map[string]uint32{}}
		if p.Group {
			x.Kind = "group"
		}
		differs := len(p.Also) > 0 || p.Local != p.Number || others[key(p, p.Number)] > 0
		var accounts []string
		for _, n := range slices.Sorted(maps.Keys(p.Accounts)) {
			x.Accounts[ids.Node(n).String()], differs = p.Accounts[n], differs || p.Accounts[n] != p.Number
			accounts = append(accounts, fmt.Sprintf("%v=%d", ids.Node(n), p.Accounts[n]))
		}
		if (all || differs) && (p.Group || !groups) {
			list = append(list, x)
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", x.Kind, x.Name, strings.Trim(fmt.Sprint(x.Tree), "[]"), x.Here, strings.Join(accounts, " "))
		}
	}
	switch {
	case asJSON:
		return cmdenv.JSON(os.Stdout, list)
	case len(list) == 0:
		fmt.Println("every name has the same ID on all nodes; unum user map --all shows them")
		return nil
	}
	return w.Flush()
}

// peopleDiffer returns the sentences in which a status says where they do.
func peopleDiffer(st *api.StatusResponse, only func(subject string) bool) (out []string) {
	for _, c := range conditions(st) {
		if c.Code == health.PeopleDiffer && only(c.Subject) {
			out = append(out, c.Text)
		}
	}
	return out
}

// otherPeople returns the lines that say where this machine's accounts differ from older members', if they do.
func otherPeople(ctx context.Context, sock string) (lines string) {
	ctx, cancel := context.WithTimeout(ctx, statusLimit)
	defer cancel()
	api.Connect(ctx, sock, func(c *api.Client) error { // unum status says it too
		st, err := c.Node.Status(ctx, &api.StatusRequest{Local: true})
		if err != nil {
			return err
		}
		for _, text := range peopleDiffer(st, func(s string) bool { return s == ids.Node(st.Node).String() }) {
			lines += fmt.Sprintf("unum: %s; files and jobs are mapped by name (unum user map)\n", text)
		}
		return nil
	})
	return lines
}
