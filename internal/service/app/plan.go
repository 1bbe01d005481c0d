package app

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/compose"
)

// Workspace does what needs the user's rights to files. Local is that of a process which runs as the user.
type Workspace interface {
	// Provide builds the application's images, and pulls those that must be fresh.
	Provide(context.Context, *compose.App, ImageOptions) error
	// Resolve pulls the image of a request, and sets its program.
	Resolve(context.Context, *api.PutServiceRequest) error
	// Place checks the external volumes, and replaces the relative paths in the mounts of specs.
	Place(ctx context.Context, a *compose.App, specs []*api.ServiceSpec, dryRun bool) (remarks []string, err error)
}

// Options are the choices for one apply.
type Options struct {
	DryRun        bool // no image is pulled or built, so the plan cannot be recorded
	RemoveOrphans bool // the services that the files no longer have
	ImageOptions
}

// Plan is an application that has been checked.
type Plan struct {
	Steps   []Step
	Orphans []*api.Service // to be removed
	Remarks []string

	user      User
	workspace Workspace
	app       *compose.App
	was       *App // as deployed; it may be empty
}

// Step is the change of one service.
type Step struct {
	compose.Service
	Change *api.ServiceChange // as expected, and after Record as made
}

// Plan checks an application against the cluster, and builds and pulls its images. It takes over a.
func (u User) Plan(ctx context.Context, a *compose.App, w Workspace, o Options) (*Plan, error) {
	p := &Plan{Remarks: a.Remarks, user: u, workspace: w, app: a}
	was, err := p.deployed(ctx)
	if err != nil {
		return nil, err
	}
	p.was = was
	for _, s := range a.Services {
		s.Request.Source, p.Steps = a.Source, append(p.Steps, Step{Service: s})
	}
	orphans := slices.DeleteFunc(slices.Clone(was.Services), func(s *api.Service) bool {
		return slices.Contains(a.Source.Services, s.Name) || slices.Contains(a.Inactive, s.Name)
	})
	if o.RemoveOrphans {
		p.Orphans, orphans = orphans, nil
	}
	if err := p.nameSecrets(ctx); err != nil {
		return nil, err
	}
	remarks, err := p.check(ctx, orphans) // before a long download
	if o.DryRun && err == nil {
		var builds []string
		builds, err = previewBuilds(ctx, a, o.ImageOptions)
		remarks = append(remarks, builds...)
	} else if err == nil {
		if err := w.Provide(ctx, a, o.ImageOptions); err != nil {
			return nil, err
		}
		for _, s := range p.Steps {
			if err := w.Resolve(ctx, s.Request); err != nil {
				return nil, fmt.Errorf("%s: %w", s.Where, err)
			}
		}
		remarks, err = p.check(ctx, orphans)
	}
	if err != nil {
		return nil, err
	}
	p.Remarks, a.Source.Stamp = append(p.Remarks, remarks...), was.Source.GetStamp()
	if !proto.Equal(a.Source, was.Source) || slices.ContainsFunc(p.Steps, func(s Step) bool { return len(s.Change.Differences) > 0 }) {
		a.Source.Stamp++
	}
	return p, nil
}

// deployed returns the user's application that the plan replaces, which may be empty.
func (p *Plan) deployed(ctx context.Context) (*App, error) {
	services, err := p.user.services(ctx)
	for _, was := range List(services) {
		if was.Name != p.app.Name || was.UID != p.user.UID {
			continue
		}
		if dir := was.Source.GetDir(); p.app.NamedByDir && !slices.Equal(dir, p.app.Source.Dir) { // many directories are called docker
			return nil, errs.E(errs.Exists, "", "", "application %s was applied from another directory, %q", was.Name, dir).
				WithRemedy("--name %s to update it from here, or another name for a new application", was.Name)
		}
		return was, nil
	}
	return &App{}, err
}

// check makes a dry run of every step. kept are the orphans that stay.
func (p *Plan) check(ctx context.Context, kept []*api.Service) (remarks []string, err error) {
	requests, remarks, err := p.requests(ctx, true)
	if err != nil {
		return nil, err
	}
	for i, req := range requests {
		s := &p.Steps[i]
		for _, orphan := range p.Orphans {
			req.PlannedRemovals = append(req.PlannedRemovals, orphan.Name)
		}
		if err := p.put(ctx, s, req); err != nil {
			return nil, err
		}
		for _, orphan := range kept {
			if s.Change.Created && orphan.State != "stopped" && shareData(req.Spec, orphan.Spec) {
				return nil, errs.E(errs.Exists, "", s.Where, "it would write the same files as %s, which is no longer in the Compose file but still runs", orphan.Name).
					WithRemedy("unum apply --remove-orphans")
			}
		}
		for _, remark := range s.Change.Remarks {
			remarks = append(remarks, s.Where+": "+remark)
		}
		remarks = append(remarks, imageDifferences(s, req)...)
	}
	remarks = append(remarks, p.generalDifferences()...)
	for _, orphan := range kept {
		remarks = append(remarks, fmt.Sprintf("service %s is no longer in the Compose file; --remove-orphans removes it", orphan.Name))
	}
	return remarks, nil
}

// requests returns copies of the steps' requests, with their final mounts.
func (p *Plan) requests(ctx context.Context, dryRun bool) (requests []*api.PutServiceRequest, remarks []string, err error) {
	var specs []*api.ServiceSpec
	for _, s := range p.Steps {
		req := proto.CloneOf(s.Request)
		req.DryRun, requests, specs = dryRun, append(requests, req), append(specs, req.Spec)
	}
	placed, err := p.workspace.Place(ctx, p.app, specs, dryRun)
	if err != nil {
		return nil, nil, err
	}
	remarks, err = p.inheritMounts(requests) // last, or a part of a relative path would be copied as a path of its own
	return requests, append(remarks, placed...), err
}

// put sends a request, bound to the versions that the earlier steps give to its dependencies.
func (p *Plan) put(ctx context.Context, s *Step, req *api.PutServiceRequest) (err error) {
	for _, d := range req.Spec.DependsOn {
		if i := slices.Index(p.app.Source.Services, d.Service); i >= 0 {
			d.Version = p.Steps[i].Change.Version
		}
	}
	if s.Change, err = p.user.Daemon.Services.Put(ctx, req); err != nil {
		return fmt.Errorf("%s: %w", s.Where, err)
	}
	return nil
}

// Record carries out the plan. When it returns, the cluster starts the services without the caller.
func (p *Plan) Record(ctx context.Context) error {
	requests, _, err := p.requests(ctx, false)
	if err != nil {
		return err
	}
	for _, s := range p.app.Secrets {
		if _, err := p.user.setSecret(ctx, s, false); err != nil {
			return err
		}
	}
	if err := p.user.removeServices(ctx, p.Orphans); err != nil {
		return err
	}
	for i, req := range requests {
		if err := p.put(ctx, &p.Steps[i], req); err != nil {
			return fmt.Errorf("%w\nnot applied: %s; apply the files again", err, strings.Join(p.app.Source.Services[i:], ", "))
		}
	}
	return errs.Wrap(p.user.pruneSecrets(ctx, p.app.Name, ""), "the application is recorded, but cannot remove its old secrets", "")
}
