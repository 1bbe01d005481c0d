package httpscmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// listJSON is what list --json shows.
type listJSON struct {
	Hosts    []hostJSON     `json:"hosts"`
	Grants   []grantJSON    `json:"grants"`
	Imported []importedJSON `json:"imported"`
	ACME     *acmeJSON      `json:"acme,omitempty"`
}

type hostJSON struct {
	Name      string    `json:"name"`
	Service   string    `json:"service"`
	Source    string    `json:"source"`
	Expires   time.Time `json:"expires,omitzero"`
	Ordering  bool      `json:"ordering"`
	NextOrder time.Time `json:"next_order,omitzero"`
	Problem   string    `json:"problem,omitempty"`
}

type grantJSON struct {
	Pattern string `json:"pattern"`
	User    string `json:"user"`
}

type importedJSON struct {
	Name    string    `json:"name"`
	Hosts   []string  `json:"hosts"`
	Expires time.Time `json:"expires"`
}

type acmeJSON struct {
	Directory string   `json:"directory"`
	Email     string   `json:"email,omitempty"`
	Patterns  []string `json:"patterns,omitempty"`
}

func listCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List host names, certificates and grants", Args: cobra.NoArgs,
		Long:    "List the host names with their certificates, and your grants. Administrators also see all grants, the\nimported certificates and the ACME server.",
		Example: "  unum https list",
	}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = with(cmdenv.Ask, func(ctx context.Context, c api.HTTPSClient, cmd *cobra.Command, _ []string) error {
		r, err := c.List(ctx, &api.ListHostsRequest{})
		if err != nil {
			return err
		} else if !*asJSON {
			return toJSON(r).print(cmd.OutOrStdout())
		}
		return cmdenv.JSON(cmd.OutOrStdout(), toJSON(r))
	})
	return cmd
}

func toJSON(r *api.ListHostsResponse) listJSON {
	l := listJSON{Hosts: []hostJSON{}, Grants: []grantJSON{}, Imported: []importedJSON{}}
	for _, h := range r.Hosts {
		l.Hosts = append(l.Hosts, hostJSON{h.Name, h.Service, h.Source, toTime(h.Expires), h.Ordering, toTime(h.NextOrder), h.Problem})
	}
	for _, g := range r.Grants {
		l.Grants = append(l.Grants, grantJSON{g.Pattern, g.User})
	}
	for _, c := range r.Imported {
		l.Imported = append(l.Imported, importedJSON{c.Name, c.Hosts, toTime(c.Expires)})
	}
	if a := r.Acme; a != nil {
		l.ACME = &acmeJSON{a.Directory, a.Email, a.Patterns}
	}
	return l
}

func (l listJSON) print(out io.Writer) error {
	w := table.New(out)
	fmt.Fprintln(w, "HOST\tSERVICE\tCERTIFICATE\tEXPIRES\tNEXT ORDER\tPROBLEM")
	for _, h := range l.Hosts {
		next := show(h.NextOrder)
		if h.Ordering {
			next = "now"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", h.Name, h.Service, h.Source, show(h.Expires), next, printable.String(cmp.Or(h.Problem, "-")))
	}
	if len(l.Grants) > 0 {
		fmt.Fprintln(w, "\nPATTERN\tGRANTED TO")
	}
	for _, g := range l.Grants {
		fmt.Fprintf(w, "%s\t%s\n", g.Pattern, printable.String(g.User))
	}
	if len(l.Imported) > 0 {
		fmt.Fprintln(w, "\nIMPORTED\tEXPIRES\tCOVERS")
	}
	for _, c := range l.Imported {
		fmt.Fprintf(w, "%s\t%s\t%s\n", c.Name, show(c.Expires), printable.String(strings.Join(c.Hosts, ", ")))
	}
	if a := l.ACME; a != nil {
		fmt.Fprintf(w, "\nACME server: %s, for %s\n", printable.String(a.Directory), cmp.Or(strings.Join(a.Patterns, ", "), "all public names"))
	}
	return w.Flush()
}

func toTime(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime().Local()
}

func show(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format(time.DateTime)
}
