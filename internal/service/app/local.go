package app

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/service/appfiles"
	"github.com/unum-os/unum/internal/service/compose"
)

// Local is the Workspace of a process that has the user's rights and no others. The daemon must not use it.
type Local struct {
	Daemon *api.Client
	Data   *appfiles.Choice // about the copies of relative paths; nil: they stay without a question
}

// Resolve pulls the image of a request, if it has one, and sets its program.
func (Local) Resolve(ctx context.Context, req *api.PutServiceRequest) error {
	spec := req.Spec
	if len(spec.Command) == 0 && spec.Image == "" { // the daemon says what is missing
		return nil
	}
	a := jobapi.Ask{Program: jobapi.Program{Argv: spec.Command, Env: spec.Env, Cwd: []byte(cmp.Or(string(spec.Dir), "/"))},
		Detach: true, Restart: true, Root: jobapi.RootHere, Image: jobapi.Image{Ref: spec.Image}}
	for _, pair := range spec.Env {
		a.SetEnv = append(a.SetEnv, string(pair))
	}
	if e := spec.Entrypoint; len(e) > 0 {
		a.Image.Entrypoint, a.Program.Argv = new(string(e[0])), slices.Concat(e[1:], spec.Command)
	}
	for _, label := range spec.Labels {
		key, value, _ := strings.Cut(label, "=")
		a.Labels = append(a.Labels, jobapi.Label{Key: key, Value: value})
	}
	if err := frontend.ResolveRoot(ctx, &a); err != nil {
		return err
	}
	if len(spec.Dir) > 0 { // it overrides the image's
		a.Program.Cwd = spec.Dir
	}
	req.Program = &api.ServiceProgram{Argv: a.Program.Argv, Env: a.Program.Env, Cwd: a.Program.Cwd, Root: a.Root, RootIsImage: a.Fixed}
	if spec.Image == "" {
		return nil
	}
	f, err := os.Open(a.Root + jobapi.ImageConfigSuffix)
	if err != nil {
		return err
	}
	defer f.Close()
	c, err := jobapi.ReadImageConfig(f)
	req.Program.Volumes, req.Program.Labels, req.Program.Exposed = c.Volumes, c.Labels, c.Exposed
	return errs.Wrap(err, "use the image", spec.Image)
}

// Place implements Workspace.
func (l Local) Place(ctx context.Context, a *compose.App, specs []*api.ServiceSpec, dryRun bool) ([]string, error) {
	for _, name := range a.External { // a node would create an empty one
		store, err := l.Daemon.Images.VolumeStore(ctx, &api.VolumeStoreRequest{})
		if err != nil {
			return nil, err
		}
		dir := filepath.Join(store.Directory, name)
		if _, err := os.Stat(dir); os.IsNotExist(err) {
			return nil, errs.E(errs.NotFound, "", "", "the external volume %s does not exist", name).WithRemedy("mkdir %s, and copy its data there", dir)
		} else if err != nil {
			return nil, err
		}
	}
	project := appfiles.Project{App: a.Name, Dir: string(a.Source.Dir), NamedByDir: a.NamedByDir, Choice: l.Data}
	if l.Data != nil {
		u := User{Daemon: l.Daemon, UID: uint32(os.Geteuid())}
		services, err := u.services(ctx)
		if err != nil {
			return nil, err
		}
		project.Idle = !slices.ContainsFunc(services, func(s *api.Service) bool { return s.Uid == u.UID && mayUseFiles(s, a.Name) })
	}
	return appfiles.Place(ctx, l.Daemon, project, specs, dryRun)
}

// mayUseFiles reports whether a service is active, and belongs to an application or mounts its relative paths, as a
// one-off container does.
func mayUseFiles(s *api.Service, app string) bool {
	related := s.Spec.GetApp().GetName() == app || slices.Contains(s.Volumes, appfiles.Volume(app))
	return related && !slices.Contains([]string{"stopped", "completed", "exited"}, s.State)
}
