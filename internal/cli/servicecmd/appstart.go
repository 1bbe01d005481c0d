package servicecmd

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/app"
)

func appStartCommand() *cobra.Command {
	return startsApp(app.User.Start, &cobra.Command{Use: "start APP [SERVICE...]", Short: "Start a stopped application again, without its files",
		Long: `Start an application's services, or those named and their dependencies, as they were last applied. Each waits
for its dependencies. A service that has exited runs again, and one that runs is left alone.` + exitCodes,
		Example: "  unum app start shop\n  unum app start shop web"})
}

func appRestartCommand() *cobra.Command {
	return startsApp(app.User.Restart, &cobra.Command{Use: "restart APP [SERVICE...]", Short: "Restart an application's services, without its files",
		Long: `Restart an application's services, or those named, each after its dependencies. Services whose depends_on has
restart: true follow, and stopped dependencies start. Changes of the Compose files need unum apply instead.` + exitCodes,
		Example: "  unum app restart shop\n  unum app restart shop web"})
}

// startsApp makes cmd call start, and wait for the services.
func startsApp(start func(app.User, context.Context, *app.App, ...string) ([]app.Started, error), cmd *cobra.Command) *cobra.Command {
	cmd.Args = cobra.MinimumNArgs(1)
	return changesApp(waiting(cmd), func(in *invocation, a *app.App, names []string) error {
		started, err := start(in.user(), in.ctx, a, names...)
		var steps []app.Step
		for _, s := range started {
			in.remark(s.Change.Remarks)
			step := app.Step{Change: s.Change}
			step.Request = &api.PutServiceRequest{Name: s.Service.Name, Spec: s.Service.Spec}
			steps = append(steps, step)
		}
		if err != nil || in.detach {
			return err
		}
		failed, err := in.awaitSteps(steps)
		if err == nil && len(failed) > 0 {
			printf(in.errOut, "unum: application %s: these services do not run: %s\ntry: unum app logs %[1]s\n", a.Name, strings.Join(failed, ", "))
			return errFailed
		}
		if missing := a.Missing(); len(missing) > 0 {
			printf(in.errOut, "unum: warning: application %s is incomplete; apply its files again for: %s\n", a.Name, strings.Join(missing, ", "))
		}
		return err
	})
}
