package servicecmd

import (
	"strconv"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/service/app"
)

const exitCodes = "\n\nExit code: 0 once all replicas are healthy; 1 if one fails first; 125 if the change is refused."

func createCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "create NAME [flags] [-- COMMAND [ARG...]]", Short: "Create a service and wait until it is healthy", Args: cobra.MinimumNArgs(1),
		Long: `Create a service. Its replicas run as you, in the current directory, with a small standard environment
instead of yours. Each has a private network if the service has ports, and $PORT is the first port to
listen on. The command must stay in the foreground. A service that fails remains, and keeps trying.` + exitCodes,
		Example: `  unum service create web --replicas 2 --port 8080:8000 --health / --dir /unum/www -- python3 -m http.server 8000
  sudo unum service create db --user postgres --port 5432 -- /unum/shop/start-db`}
	replicas := cmd.Flags().Uint32("replicas", 1, "number of replicas")
	flags, merge := newSpecFlags(cmd, false), mergeFlag(cmd)
	cmd.RunE = run(func(in *invocation, args []string) error {
		spec := new(api.ServiceSpec)
		if err := flags.apply(spec, args); err != nil {
			return err
		}
		return in.put(&api.PutServiceRequest{Name: args[0], Mode: api.PutServiceRequest_CREATE, Replicas: *replicas, Spec: spec}, *merge)
	})
	return waiting(cmd)
}

func updateCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "update NAME [flags] [-- COMMAND [ARG...]]", Short: "Replace the replicas with a new version", Args: cobra.MinimumNArgs(1),
		SuggestFor: []string{"restart"},
		Long: `Replace the replicas one by one. An old replica stops only when its successor is healthy, except that a
single replica stops first. If a new replica fails, the service returns to the version that last worked.

Settings that are not given stay as they are, so without flags this restarts the service, for example
after its program or a secret has changed. --port, --mount, --secret and --label replace the whole list, and an
empty value removes a setting.` + exitCodes,
		Example: "  unum service update web -- ./server-2.0\n  unum service update web -e LOG=debug\n  unum service update web"}
	flags, merge := newSpecFlags(cmd, true), mergeFlag(cmd)
	cmd.RunE = run(func(in *invocation, args []string) error {
		s, err := in.get(args[0], false)
		if err == nil {
			err = flags.apply(s.Spec, args)
		}
		if err != nil {
			return err
		}
		return in.put(&api.PutServiceRequest{Name: s.Name, Mode: api.PutServiceRequest_UPDATE, Spec: s.Spec, FromVersion: s.Version}, *merge)
	})
	return waiting(cmd)
}

func (in *invocation) resolve(req *api.PutServiceRequest) error {
	return app.Local{}.Resolve(in.ctx, req)
}

func (in *invocation) put(req *api.PutServiceRequest, merge []string) error {
	if req.Program == nil {
		if err := in.resolve(req); err != nil {
			return err
		}
	}
	if err := in.placeMounts(req.Spec, ".", merge, false); err != nil {
		return err
	}
	change, err := in.daemon.Services.Put(in.ctx, req)
	in.remark(change.GetRemarks())
	if err != nil {
		return err
	}
	if p := (jobapi.Program{Cwd: req.Spec.Dir}); change.Created && req.Spec.Image == "" && !p.InTree() && len(p.Cwd) > 1 {
		printf(in.errOut, "unum: each replica of %s uses its own node's %s: only files under /unum are the same on all nodes\n", req.Name, string(p.Cwd))
	}
	return in.await(req.Name, change)
}

func scaleCommand() *cobra.Command {
	return waiting(&cobra.Command{Use: "scale NAME REPLICAS", Short: "Change the number of replicas", Args: cobra.ExactArgs(2),
		Long:    "Change the number of replicas. With 0, the service stops but keeps its name, ports and settings." + exitCodes,
		Example: "  unum service scale web 5\n  unum service scale web 0",
		RunE: run(func(in *invocation, args []string) error {
			n, err := strconv.ParseUint(args[1], 10, 32)
			if err != nil {
				return errs.E(errs.Invalid, "", "", "invalid number of replicas %q", args[1])
			}
			change, err := in.daemon.Services.Scale(in.ctx, &api.ScaleServiceRequest{Name: args[0], Replicas: uint32(n)})
			if err != nil {
				return err
			}
			return in.await(args[0], change)
		})})
}

func rollbackCommand() *cobra.Command {
	return waiting(&cobra.Command{Use: "rollback NAME", Short: "Return to the previous version", Args: cobra.ExactArgs(1),
		Long:    "Return to the previous command, image and settings, or cancel an update. Files are not rolled back." + exitCodes,
		Example: "  unum service rollback web",
		RunE: run(func(in *invocation, args []string) error {
			change, err := in.daemon.Services.Rollback(in.ctx, &api.ServiceName{Name: args[0]})
			if err != nil {
				return err
			}
			return in.await(args[0], change)
		})})
}

func removeCommand() *cobra.Command {
	return waiting(&cobra.Command{Use: "remove NAME", Short: "Stop a service and forget it", Args: cobra.ExactArgs(1),
		Long:    "Stop a service's replicas, and then free its name, ports and address. Its files remain.",
		Example: "  unum service remove web",
		RunE: run(func(in *invocation, args []string) error {
			if _, err := in.daemon.Services.Remove(in.ctx, &api.ServiceName{Name: args[0]}); err != nil || in.detach {
				return err
			}
			if _, err := in.watch(args[0], func(s *api.Service) bool { return s.State != "removing" }); !errs.Has(err, errs.NotFound) {
				return err
			}
			printf(in.out, "service %s is removed\n", args[0])
			return nil
		})})
}
