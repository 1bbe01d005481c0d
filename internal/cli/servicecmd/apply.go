package servicecmd

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/app"
	"github.com/unum-os/unum/internal/service/appfiles"
	"github.com/unum-os/unum/internal/service/compose"
)

// item is a service or a schedule of a file.
type item interface {
	// plan checks the item and prints what would change.
	plan(in *invocation, dryRun bool) error
	apply(in *invocation) error
	where() string
}

func applyCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "apply [FILE... | DIRECTORY]", Short: "Create or update the services of a Compose or TOML file", Args: cobra.ArbitraryArgs, SuggestFor: []string{"compose"},
		Long: `Make the services of a file exist as it describes them; - is standard input. The command checks the whole
file and shows what differs before it changes anything.

A Compose file becomes an application, as with docker compose up -d --wait. Later files override earlier
ones. A directory, by default the current one, stands for its compose.yaml and compose.override.yaml.
Variables come from the environment and .env. Each key that is not honoured is named with its line.
A service with the key build gets its image built on this machine, whenever its files have changed.

A TOML file has services and schedules. They change in the order of the file, each once the one before is
healthy, until the first failure. Nothing is removed.

  [service.web]
  command = ["./server", "--listen", ":8000"]
  replicas = 3
  ports = ["8080:8000"]
  health = "/healthz"
  env = { MODE = "production" }

  [schedule.report]
  when = "0 3 * * *"
  command = ["./report"]

The keys are named after the flags of unum service create and unum schedule add. Commands run in the
file's directory by default.` + exitCodes,
		Example: "  unum apply compose.yaml --dry-run\n  unum apply compose.yaml production.yaml --profile metrics\n  unum apply shop.toml"}
	var input compose.Input
	var o app.Options
	var data appfiles.Choice
	f := cmd.Flags()
	files := f.StringArrayP("file", "f", nil, "the same as an argument `FILE`, as for docker compose; repeatable")
	f.BoolVar(&o.DryRun, "dry-run", false, "only show what would change, without pulling or building images")
	f.StringVar(&input.Name, "name", "", "Compose: the application's `NAME` (default: the key name, or the directory's name)")
	f.StringSliceVar(&input.Profiles, "profile", nil, "Compose: also apply the services of this `PROFILE`; repeatable")
	f.StringArrayVar(&input.EnvFiles, "env-file", nil, "Compose: read variables from `FILE` instead of .env; repeatable")
	f.BoolVar(&input.AllowUnset, "allow-unset", false, "Compose: take an undefined variable as empty, instead of refusing it")
	f.BoolVar(&o.RemoveOrphans, "remove-orphans", false, "Compose: remove the application's services that the files no longer have")
	f.StringArrayVar(&data.Replace, "replace-data", nil, "Compose: start from your files in the relative `PATH`, and set the application's copy aside; repeatable")
	merge := mergeFlag(cmd)
	f.BoolVar(&data.Keep, "keep-data", false, "Compose: continue with the application's copies of the relative paths that need a decision, without your changes")
	f.BoolVar(&o.Pull, "pull", false, "Compose: update the images and base images from their registries; if one fails, change nothing")
	f.BoolVar(&o.Build, "build", false, "Compose: run every build, even if its files are unchanged or its image could be pulled")
	f.BoolVar(&o.NoBuild, "no-build", false, "Compose: build nothing, and use the stored or pulled images")
	drafts := f.Bool("check-drafts", false, "for the console: a dry run, with a JSON object of paths and their unsaved texts on standard input")
	f.Lookup("check-drafts").Hidden = true
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if o.Progress = cmd.ErrOrStderr(); o.Build && o.NoBuild {
			return errs.E(errs.Invalid, "", "", "--build and --no-build exclude each other")
		}
		if i := slices.IndexFunc(args, isPullPolicy); o.Pull && i >= 0 {
			return errs.E(errs.Invalid, "", "", "--pull takes no value such as %q: alone it pulls all images, and without it each service's pull_policy decides", args[i])
		}
		if len(*files) > 0 && len(args) > 0 {
			return errs.E(errs.Invalid, "", "", "name the files either all with --file or all as arguments, because their order matters")
		}
		if args = append(args, *files...); len(args) == 0 {
			args = []string{"."}
		}
		src, err := readSource(args[0], cmd.InOrStdin())
		if *drafts {
			o.DryRun = true
			src, err = readDrafts(args[0], cmd.InOrStdin(), &input)
		}
		if err != nil {
			return err
		}
		if data.Merge = *merge; *drafts || src.isCompose() {
			a, err := src.load(cmd.Context(), input, args[1:])
			if err != nil {
				return err
			}
			return run(func(in *invocation, _ []string) error { return in.applyApp(a, o, data) })(cmd, args)
		}
		if len(args) > 1 || slices.ContainsFunc([]string{"name", "profile", "env-file", "allow-unset", "pull", "build", "no-build", "remove-orphans", "replace-data", "keep-data"}, f.Changed) {
			return errs.E(errs.Invalid, "", src.name, "a TOML file takes neither further files nor the flags for Compose")
		}
		items, err := parseItems(src.name, src.dir, bytes.NewReader(src.text))
		if err == nil {
			err = assignMerges(items, data.Merge)
		}
		if err != nil {
			return err
		}
		return run(func(in *invocation, _ []string) error { return in.applyAll(items, o.DryRun) })(cmd, args)
	}
	return waiting(cmd)
}

// isPullPolicy reports whether an argument is a value of docker compose up --pull, and no file.
func isPullPolicy(arg string) bool {
	_, err := os.Lstat(arg)
	return err != nil && slices.Contains([]string{"always", "missing", "never"}, arg)
}

// assignMerges gives each value of --merge-data to the services that mount it.
func assignMerges(items []item, paths []string) error {
	var assigned []string
	for _, it := range items {
		if s, ok := it.(*serviceItem); ok {
			s.merge = appfiles.SelectMounted(s.dir, s.mounts, paths)
			assigned = append(assigned, s.merge...)
		}
	}
	for _, path := range paths {
		if !slices.Contains(assigned, path) {
			return errs.E(errs.Invalid, "", "--merge-data", "no service of the file mounts %q", path)
		}
	}
	return nil
}

func (in *invocation) applyAll(items []item, dryRun bool) error {
	for _, it := range items {
		if err := it.plan(in, dryRun); err != nil {
			return fmt.Errorf("%s: %w", it.where(), err)
		}
	}
	if dryRun {
		return nil
	}
	for i, it := range items {
		if err := it.apply(in); err != nil {
			for _, rest := range items[i+1:] {
				printf(in.errOut, "unum: %s: not applied\n", rest.where())
			}
			return fmt.Errorf("%s: %w", it.where(), err)
		}
	}
	return nil
}

// parseItems returns a file's services and then its schedules. Relative directories start from dir.
func parseItems(name, dir string, r io.Reader) ([]item, error) {
	root, err := readDocument(name, r)
	if err != nil {
		return nil, err
	}
	var services, schedules []item
	root.fields("", map[string]func(value){
		"service": func(all value) {
			public := map[string]string{}
			for _, v := range all.entries("[service.NAME]") {
				s := parseService(v, dir)
				for _, p := range s.req.Spec.Ports {
					key := fmt.Sprintln(p.Address, p.Public, p.Udp)
					if other, taken := public[key]; taken {
						v.check(fmt.Errorf("port %d is already given to service %q", p.Public, other))
					}
					public[key] = v.key()
				}
				services = append(services, s)
			}
		},
		"schedule": func(all value) {
			for _, v := range all.entries("[schedule.NAME]") {
				schedules = append(schedules, parseSchedule(v, dir))
			}
		},
	})
	if root.doc.err == nil && len(services)+len(schedules) == 0 {
		return nil, errs.E(errs.Invalid, "", name, "the file has no [service.NAME] or [schedule.NAME]")
	}
	return append(services, schedules...), root.doc.err
}

const commandExample = `["./server", "--quiet"] or ["sh", "-c", "exec ./server $PORT"]`

type serviceItem struct {
	value
	req *api.PutServiceRequest

	dir    string
	mounts []string // as written
	merge  []string // those values of --merge-data that it mounts
}

func parseService(table value, dir string) *serviceItem {
	spec := new(api.ServiceSpec)
	req := &api.PutServiceRequest{Name: table.key(), Replicas: 1, Spec: spec}
	table.fields("[service.NAME]", withContainerKeys(spec, map[string]func(value){
		"command":        func(v value) { spec.Command = convert[[]byte](v.words(commandExample)) },
		"replicas":       func(v value) { req.Replicas = v.count() },
		"image":          func(v value) { spec.Image = v.text() },
		"dir":            func(v value) { spec.Dir = []byte(v.text()) },
		"user":           func(v value) { spec.User = v.word() },
		"env":            func(v value) { spec.Env = convert[[]byte](v.pairs()) },
		"mounts":         func(v value) { spec.Mounts = v.words(`["data:/var/lib/data", "./app.conf:/etc/app.conf:ro"]`) },
		"secrets":        func(v value) { spec.Secrets = v.words(`["password"]`) },
		"labels":         func(v value) { spec.Labels = v.pairs() },
		"cpus":           func(v value) { spec.Cpus = v.number() },
		"mem":            func(v value) { spec.Memory = v.size() },
		"limit":          func(v value) { spec.Limit = v.flag() },
		"hosts":          func(v value) { spec.Hosts = v.words(`["shop.example.org"]`) },
		"address":        func(v value) { spec.Address = v.text() },
		"host-network":   func(v value) { spec.HostNetwork = v.flag() },
		"health":         func(v value) { spec.Health = v.text() },
		"health-timeout": func(v value) { spec.HealthTimeout = v.duration() },
		"patience":       func(v value) { spec.Patience = v.duration() },
		"grace":          func(v value) { spec.Grace = v.duration() },
		"ports": func(v value) {
			var err error
			spec.Ports, err = ParsePorts(v.words(`["8080:80"]`))
			v.check(err)
		},
	}))
	table.check(completeDir(spec, dir))
	return &serviceItem{table, req, dir, spec.Mounts, nil}
}

func (s *serviceItem) plan(in *invocation, dryRun bool) error {
	if !dryRun || s.req.Spec.Image == "" {
		if err := in.resolve(s.req); err != nil {
			return err
		}
	}
	if err := in.placeMounts(s.req.Spec, s.dir, s.merge, true); err != nil {
		return err
	}
	s.req.DryRun = true
	change, err := in.daemon.Services.Put(in.ctx, s.req)
	if err != nil {
		return err
	}
	in.printPlan("service "+s.key(), change.Created, change.Differences)
	if dryRun && s.req.Spec.Image != "" {
		in.remark(change.Remarks)
		printf(in.out, "  (a dry run does not check the image's content)\n")
	}
	return nil
}

func (s *serviceItem) apply(in *invocation) error {
	s.req.DryRun, s.req.Spec.Mounts = false, s.mounts
	if err := in.placeMounts(s.req.Spec, s.dir, s.merge, false); err != nil {
		return err
	}
	return in.put(s.req, nil)
}

func (in *invocation) printPlan(what string, created bool, differences []string) {
	verb := "no change"
	if created {
		verb = "create"
	} else if len(differences) > 0 {
		verb = "update"
	}
	printf(in.out, "%s: %s\n", what, verb)
	for _, line := range differences {
		printf(in.out, "  %s\n", line)
	}
}
