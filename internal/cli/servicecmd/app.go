package servicecmd

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/app"
)

func appCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "app", Short: "Manage the applications of Compose files",
		Long: `An application is the set of services that unum apply has made from a Compose file. Each is an ordinary
service named APP-SERVICE, so unum service also works on it.`,
		Example: "  unum apply compose.yaml\n  unum app list shop\n  unum service exec -it shop-db sh"}
	cmd.AddCommand(appListCommand(), appLogsCommand(), appRunCommand(), appStartCommand(), appRestartCommand(), appStopCommand(), appRemoveCommand())
	for _, sub := range cmd.Commands() {
		sub.ValidArgsFunction = appNames
	}
	return cmd
}

// onApp is run for a subcommand whose first argument names an application.
func onApp(f func(in *invocation, a *app.App, rest []string) error) func(*cobra.Command, []string) error {
	return run(func(in *invocation, args []string) error {
		a, err := in.user().Find(in.ctx, args[0])
		if err != nil {
			return err
		}
		return f(in, a, args[1:])
	})
}

// changesApp makes cmd call f. Unlike onApp, it takes another user's application only with --user.
func changesApp(cmd *cobra.Command, f func(in *invocation, a *app.App, rest []string) error) *cobra.Command {
	owner := cmd.Flags().String("user", "", "the application's owner, if it is another `USER` (administrators)")
	cmd.RunE = run(func(in *invocation, args []string) error {
		a, err := in.user().FindOwned(in.ctx, args[0], *owner)
		if err != nil {
			return err
		}
		return f(in, a, args[1:])
	})
	return cmd
}

var appNames = cmdenv.CompleteFirst(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	resp, err := c.Services.List(ctx, &api.ListServicesRequest{})
	for _, a := range app.List(resp.GetServices()) {
		out = append(out, cobra.CompletionWithDesc(a.Name, a.State()))
	}
	return out, err
})

func appListCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "list [APP]", Short: "List the applications, or the services of one", Args: cobra.MaximumNArgs(1),
		SuggestFor: []string{"ps", "status"}, Example: "  unum app list\n  unum app list shop --json"}
	asJSON := cmd.Flags().Bool("json", false, "as JSON")
	cmd.RunE = run(func(in *invocation, args []string) error {
		resp, err := in.daemon.Services.List(in.ctx, &api.ListServicesRequest{})
		if err != nil {
			return err
		}
		if resp.Stale {
			printf(in.errOut, "unum: too few storage nodes answer, so this may be out of date\n")
		}
		apps, list := app.List(resp.Services), []app.JSON{}
		if len(args) > 0 {
			a, err := in.user().Choose(apps, args[0])
			if err != nil {
				return err
			}
			apps = []*app.App{a}
		}
		for _, a := range apps {
			list = append(list, a.JSON())
		}
		if *asJSON {
			return cmdenv.JSON(in.out, list)
		}
		w := table.New(in.out)
		if printApps(w, list); len(args) > 0 {
			printAppDetails(w, &list[0])
		}
		return w.Flush()
	})
	return cmd
}

func commas(list []string) string { return cmp.Or(strings.Join(list, ","), "-") }

func printApps(w io.Writer, list []app.JSON) {
	printf(w, "NAME\tOWNER\tSTATE\tSERVICES\tPORTS\tDIRECTORY\n")
	for _, a := range list {
		var ports []string
		ready := 0
		for _, s := range a.Services {
			if ports = slices.Concat(ports, s.Ports, s.Hosts); s.State == "running" || s.State == "completed" {
				ready++
			}
		}
		slices.Sort(ports)
		printf(w, "%s\t%s\t%s\t%d/%d\t%s\t%s\n", a.Name, a.Owner, a.State, ready, len(a.Services), commas(ports), cmp.Or(a.Dir, "-"))
	}
}

func printAppDetails(w io.Writer, a *app.JSON) {
	var notes []string
	printf(w, "\nSERVICE\tSTATE\tHEALTHY\tNODES\tPORTS\tRESTARTS\tIMAGE\n")
	for _, key := range slices.Sorted(maps.Keys(a.Services)) {
		s, nodes := a.Services[key], []string(nil)
		for _, r := range s.Replicas {
			nodes = append(nodes, cmp.Or(r.Node, "-"))
		}
		printf(w, "%s\t%s\t%d/%d\t%s\t%s\t%d\t%s\n", s.Name, s.State, s.Healthy, s.Wanted, commas(nodes), commas(append(s.Ports, s.Hosts...)), s.Restarts, s.Image)
		if s.Waiting != "" {
			notes = append(notes, s.Name+" waits: "+s.Waiting)
		}
		if f := s.Failure; f != nil && f.RolledBack && f.Version > s.Version {
			notes = append(notes, s.Name+" is rolled back, because its update "+f.Why)
		} else if f != nil && (s.State == "exited" || s.State == "failed") {
			notes = append(notes, s.Name+" "+f.Why)
		}
		for _, problem := range s.Problems {
			notes = append(notes, s.Name+": "+problem)
		}
	}
	if len(a.Missing) > 0 {
		notes = append(notes, "not applied: "+strings.Join(a.Missing, ", ")+"; apply the files again")
	}
	if len(a.Volumes) > 0 {
		notes = append(notes, "volumes: "+strings.Join(a.Volumes, ", "))
	}
	for i, note := range notes {
		if i == 0 {
			printf(w, "\n")
		}
		printf(w, "%s\n", note)
	}
}

func appLogsCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "logs APP [SERVICE...]", Short: "Print the output of an application's services", Args: cobra.MinimumNArgs(1),
		Long:    "Print the output of an application's services, or of those named, in order of time.\nEach line begins with its service and its job's ID.",
		Example: "  unum app logs shop\n  unum app logs -f -t --tail 20 shop web db"}
	flags := newLogFlags(cmd)
	cmd.RunE = onApp(func(in *invocation, a *app.App, chosen []string) error {
		services, err := a.Select(chosen...)
		if err != nil {
			return err
		}
		labels := map[string]string{}
		for _, s := range services {
			labels[s.Name] = s.Spec.App.Service + " "
		}
		return in.printLogs(labels, flags)
	})
	return cmd
}

func appStopCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "stop APP", Short: "Stop an application until it is started or applied again", Args: cobra.ExactArgs(1),
		Long:    "Stop an application's services, each before those on which it depends. They keep their names, ports and data.",
		Example: "  unum app stop shop"}
	return changesApp(cmd, func(in *invocation, a *app.App, _ []string) error {
		if err := in.user().Stop(in.ctx, a); err != nil {
			return err
		}
		printf(in.out, "application %s is stopped; unum app start %[1]s starts it again\n", a.Name)
		return nil
	})
}

func appRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "remove APP", Short: "Stop an application and forget it, but keep its data", Args: cobra.ExactArgs(1), SuggestFor: []string{"down"},
		Long: `Stop and remove an application's services, and the secrets that unum apply has stored for them. The volumes
remain, so applying the files again brings the data back.`,
		Example: "  unum app remove shop\n  unum app remove shop --volumes"}
	volumes := cmd.Flags().Bool("volumes", false, "also delete its named and anonymous volumes, but no external volumes or mounted paths")
	return changesApp(cmd, func(in *invocation, a *app.App, _ []string) error {
		deleted, err := in.user().Remove(in.ctx, a, *volumes)
		if err != nil {
			return err
		}
		printf(in.out, "application %s is removed\n", a.Name)
		for _, name := range a.Volumes() {
			if slices.Contains(deleted, name) {
				printf(in.out, "volume %s is deleted\n", name)
			} else {
				printf(in.out, "volume %s is kept\n", name)
			}
		}
		return nil
	})
}
