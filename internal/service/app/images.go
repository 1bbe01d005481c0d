package app

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/imagebuild"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
	"github.com/unum-os/unum/internal/service/compose"
)

// ImageOptions are the choices of one apply about images.
type ImageOptions struct {
	Pull     bool      // ask the registries about all images and base images, and fail if one does not answer
	Build    bool      // build every image that has a build, even if it is unchanged or could be pulled
	NoBuild  bool      // build none
	Progress io.Writer // for pulls and builds
}

// Provide implements Workspace.
func (Local) Provide(ctx context.Context, a *compose.App, o ImageOptions) error {
	if !o.Pull && !slices.ContainsFunc(a.Services, func(s compose.Service) bool { return s.ImageSource != compose.ImageSource{} }) {
		return nil // Resolve pulls what is missing
	}
	dir, err := userstore.Dir(ctx)
	if err != nil {
		return err
	}
	return provideImages(ctx, dir, a, o)
}

// provideImages fills the store in dir. The built and updated images get their names last, so that a failure leaves all of them unused.
func provideImages(ctx context.Context, dir string, a *compose.App, o ImageOptions) error {
	pulled := userstore.Deferred{}
	p := provider{ImageOptions: o, builder: &imagebuild.Builder{Output: o.Progress, Force: o.Build}}
	services, err := o.order(a.Services)
	if err != nil {
		return err
	}
	for _, s := range services {
		if err := p.provide(ctx, &userstore.Store{Dir: dir, Processor: processorOf(s), Progress: o.Progress, Deferred: pulled}, s); err != nil {
			return fmt.Errorf("%s: %w\nno service has been changed", s.Where, err)
		}
	}
	if err := pulled.Publish(ctx); err != nil {
		return err
	}
	return p.builder.Publish(ctx)
}

// order sorts services so that each follows those that provide its base images, or build the image that it runs.
// Otherwise pulls come first, including the builds that pull their bases.
func (o ImageOptions) order(services []compose.Service) (sorted []compose.Service, _ error) {
	rank := func(s compose.Service) int {
		if s.Build == nil {
			return 0
		} else if s.Build.Bases != userstore.Stored {
			return 1
		}
		return 2
	}
	services = slices.SortedStableFunc(slices.Values(services), func(a, b compose.Service) int { return rank(a) - rank(b) })
	started, done := map[int]bool{}, map[int]bool{}
	var add func(i int) error
	add = func(i int) error {
		s := services[i]
		if done[i] {
			return nil
		} else if started[i] {
			return errs.E(errs.Invalid, "", s.Where, "the image %s is a base of its own base image", s.Request.Spec.Image)
		}
		started[i] = true
		own, bases := fullName(s.Request.Spec.Image), map[string]bool{}
		if s.Build != nil && !o.NoBuild {
			for _, name := range s.Build.Images() {
				bases[fullName(name)] = true
			}
		}
		for j, other := range services {
			if name := fullName(other.Request.Spec.Image); name != own && bases[name] || name == own && s.Build == nil && other.Build != nil {
				if err := add(j); err != nil {
					return err
				}
			}
		}
		done[i], sorted = true, append(sorted, s)
		return nil
	}
	for i := range services {
		if err := add(i); err != nil {
			return nil, err
		}
	}
	return sorted, nil
}

// fullName returns the reference for an image's name, or an invalid name as it is.
func fullName(name string) string {
	ref, _ := userstore.Ref(name) // the pull or the build reports it
	return cmp.Or(ref, name)
}

func processorOf(s compose.Service) string {
	for _, processor := range []string{"amd64", "arm64"} {
		if slices.Contains(s.Request.Spec.Labels, jobstate.LabelProcessor+"="+processor) {
			return processor
		}
	}
	return runtime.GOARCH
}

type provider struct {
	ImageOptions
	builder *imagebuild.Builder
}

// provide makes sure that the store has a service's image, or will have it after Publish.
func (p provider) provide(ctx context.Context, store *userstore.Store, s compose.Service) error {
	name := s.Request.Spec.Image
	stored := store.Find(name)
	switch {
	case p.builder.Has(name) && store.Processor == runtime.GOARCH:
		return nil
	case s.Build == nil, p.NoBuild:
		return p.fetch(ctx, store, s)
	case p.mustBuild(s, stored):
	case stored == "", image.Origin(stored) == image.Built:
		_, err := store.Pull(ctx, name)
		if err == nil || ctx.Err() != nil {
			return err
		}
		store.Say("%s; using build instead", errs.Line(err))
	default:
		store.Say("%s is not built, because you have pulled or loaded it; --build builds it", name)
		return p.fetch(ctx, store, s)
	}
	spec := *s.Build
	if p.builder.Store = store; p.Pull {
		spec.Bases = userstore.Fresh
	}
	_, err := p.builder.Build(ctx, &spec, name)
	return err
}

// mustBuild reports whether only a build can provide the image of a service that has one. stored is the directory of
// the image with that name, or "".
func (o ImageOptions) mustBuild(s compose.Service, stored string) bool {
	built := stored != "" && image.Origin(stored) == image.Built
	return o.Build || s.Pull == compose.PullBuild || built && s.Pull != compose.PullAlways || stored == "" && s.Pull == compose.PullNever
}

// fetch gets an image without building it.
func (p provider) fetch(ctx context.Context, store *userstore.Store, s compose.Service) error {
	name, freshness := s.Request.Spec.Image, userstore.Stored
	switch {
	case s.Pull == compose.PullNever, s.Pull == compose.PullBuild:
		if store.Find(name) == "" {
			return errs.E(errs.NotFound, "", "", "you have no image %s for linux/%s, and the file does not allow pulling it", name, store.Processor).
				WithRemedy("unum image build, or unum image load")
		}
		return nil
	case p.Pull:
		freshness = userstore.Fresh
	case s.Pull == compose.PullAlways:
		freshness = userstore.FreshIfOnline
	}
	_, err := store.Get(ctx, name, freshness)
	return err
}

// previewBuilds is checkBuilds for the caller's store.
func previewBuilds(ctx context.Context, a *compose.App, o ImageOptions) ([]string, error) {
	if !slices.ContainsFunc(a.Services, func(s compose.Service) bool { return s.Build != nil }) {
		return nil, nil
	}
	dir, err := userstore.Dir(ctx)
	if err != nil {
		return nil, err
	}
	return checkBuilds(ctx, dir, a, o)
}

// checkBuilds says, for a dry run with the store in dir, what would become of each build. It fails if a needed build cannot start.
func checkBuilds(ctx context.Context, dir string, a *compose.App, o ImageOptions) (remarks []string, _ error) {
	if _, err := o.order(a.Services); err != nil {
		return nil, err
	}
	for _, s := range a.Services {
		if s.Build == nil || o.NoBuild {
			continue
		}
		store := userstore.Store{Dir: dir, Processor: processorOf(s)}
		pulled, err := !o.mustBuild(s, store.Find(s.Request.Spec.Image)), s.Build.Check(ctx)
		if err != nil && !pulled {
			return nil, fmt.Errorf("%s: %w", s.Where, err)
		}
		if _, missing := imagebuild.Find(); err == nil { // an unchanged image needs no buildah
			err = missing
		}
		var text string
		switch {
		case err != nil && pulled:
			text = "the image must be stored or pulled, because a build would fail: " + errs.Line(err)
		case err != nil:
			text = "a build would fail: " + errs.Line(err)
		case pulled:
			text = "unless the image is pulled or loaded, it would be built, and again whenever its files change"
		default:
			text = "the image would be built if its files have changed"
		}
		if !s.Build.NoNetwork {
			text += "; " + imagebuild.NetworkRemark
		}
		remarks = append(remarks, s.Where+": "+printable.String(text))
	}
	return remarks, nil
}
