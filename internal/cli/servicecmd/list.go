package servicecmd

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func listCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "list [NAME]", Short: "List the services, or show the replicas of one", Args: cobra.MaximumNArgs(1),
		SuggestFor: []string{"status", "show", "inspect"},
		Long: `List the services. With a name, also show that service's settings, its replicas with their nodes and health,
why it waits, why it last restarted, and its last failure with the end of that replica's output.`,
		Example: "  unum service list\n  unum service list web --json"}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = run(func(in *invocation, args []string) error {
		if slices.Contains(args, "") {
			return errNoName
		}
		resp, err := in.daemon.Services.List(in.ctx, &api.ListServicesRequest{Name: strings.Join(args, ""), Output: true})
		if err != nil {
			return err
		}
		if resp.Stale {
			printf(in.errOut, "unum: too few storage nodes answer, so this may be out of date\n")
		}
		list := []view.ServiceJSON{}
		for _, s := range resp.Services {
			list = append(list, view.ToServiceJSON(s))
		}
		if *asJSON {
			return cmdenv.JSON(in.out, list)
		}
		w := table.New(in.out)
		printf(w, "NAME\tOWNER\tSTATE\tHEALTHY\tVERSION\tPORTS\tRESTARTS\tCOMMAND\n")
		for i, s := range list {
			printf(w, "%s\t%s\t%s\t%d/%d\t%d\t%s\t%d\t%s\n", s.Name, s.Owner, s.State, s.Healthy, s.Wanted, s.Version,
				cmp.Or(strings.Join(append(s.Ports, s.Hosts...), ","), "-"), s.Restarts, strings.TrimSpace(s.Image+" "+view.Command(resp.Services[i].Spec.Command)))
		}
		if len(args) > 0 {
			printDetails(w, resp.Services[0], &list[0])
		}
		err = w.Flush()
		for _, s := range list {
			for _, problem := range s.Problems {
				printf(in.errOut, "unum: warning: service %s: %s\n", s.Name, problem)
			}
		}
		return err
	})
	return cmd
}

func printDetails(w io.Writer, p *api.Service, s *view.ServiceJSON) {
	fmt.Fprintln(w)
	for _, row := range [][2]string{{"directory", s.Dir}, {"user", s.User}, {"address", s.Address}, {"health check", s.Health},
		{"mounts", strings.Join(s.Mounts, " ")}, {"volumes", strings.Join(s.Volumes, " ")},
		{"variables", strings.Join(slices.Sorted(maps.Keys(s.Env)), " ")}, {"secrets", strings.Join(s.Secrets, " ")},
		{"labels", strings.Join(s.Labels, " ")}, {"waiting", s.Waiting}} {
		if row[1] != "" {
			printf(w, "%s:\t%s\n", row[0], row[1])
		}
	}
	if len(s.Replicas) > 0 {
		printf(w, "\nJOB\tNODE\tVERSION\tSTATE\n")
	}
	for _, r := range s.Replicas {
		printf(w, "%d\t%s\t%d\t%s\n", r.Job, cmp.Or(r.Node, "-"), r.Version, strings.TrimSuffix(r.State+": "+r.Why, ": "))
	}
	if r := s.LastRestart; r != nil && (s.Failure == nil || !r.Time.Equal(s.Failure.Time)) {
		printf(w, "\nlast restart, %v ago: %s\n", max(time.Since(r.Time), 0).Round(time.Second), r.Why)
	}
	if f := s.Failure; f != nil {
		printf(w, "\nlast failure, %v ago: ", max(time.Since(f.Time), 0).Round(time.Second))
		if printFailure(w, p.Failure); f.RolledBack {
			printf(w, "version %d was rolled back\n", f.Version)
		}
	}
}
