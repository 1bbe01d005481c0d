package compose

import (
	"cmp"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/job/imagebuild"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

// PullPolicy says where a service's image comes from.
type PullPolicy uint8

// The policies. With any of them, a service that has a Build gets an image that can be neither found nor pulled by building it.
const (
	PullMissing PullPolicy = iota // the store, or else the registry
	PullAlways                    // the registry, or else the store
	PullNever                     // the store
	PullBuild                     // only a build
)

// ImageSource says how a service gets its image.
type ImageSource struct {
	Pull  PullPolicy
	Build *imagebuild.Spec // may be nil
}

func buildKeys() rules {
	return rules{
		"context dockerfile dockerfile_inline args target labels no_cache pull": honoured,

		"network":             refused("RUN has the node's network, or none", "default", "host", "none"),
		"cache_from cache_to": harmless("layers are cached on the node that builds"),
		"no_cache_filter":     harmless("only no_cache turns the cache off"),
		"tags":                harmless("the image gets only the name under image"),
		"platforms":           harmless("the image is built for the processor of the node that builds"),
		"provenance sbom":     harmless("a built image has no attestations", "false"),
		"extra_hosts":         harmless("RUN has the node's /etc/hosts"),
		"shm_size ulimits":    harmless("RUN has your limit of open files, and otherwise buildah's defaults"),
		"isolation":           refused("Windows containers are not supported", "default"),
		"secrets ssh":         refused("a build cannot have secrets or an SSH agent; build elsewhere, and use unum image load"),
		"additional_contexts": refused("a build has one context; name other images in FROM or COPY --from"),

		"privileged entitlements": refused("a build has no privileges", "false"),
	}
}

// imageSource translates build and pull_policy. It follows program.
func (s *service) imageSource() (src ImageSource) {
	switch s.PullPolicy {
	case "", types.PullPolicyMissing, types.PullPolicyIfNotPresent:
	case types.PullPolicyAlways:
		src.Pull = PullAlways
	case types.PullPolicyNever:
		src.Pull = PullNever
	case types.PullPolicyBuild:
		src.Pull = PullBuild
	default:
		src.Pull = PullAlways
		s.at("pull_policy").remark("every apply asks the registry, as with always")
	}
	if s.Build == nil {
		return src
	}
	if s.Image == "" { // Docker's name, by which other services and Dockerfiles refer to the image
		s.spec.Image, src.Pull = strings.ToLower(s.r.app.Name+"-"+s.Name), PullBuild
		if _, err := userstore.Ref(s.spec.Image); err != nil {
			s.spec.Image = ServiceName(s.r.app.Name, s.Name)
		}
	}
	switch k, c := s.at("build"), s.Build.Context; {
	case strings.Contains(s.Image, "@"):
		k.remark("has no effect: a built image cannot have the digest that image names")
	case !strings.Contains(c, "://") && !strings.HasPrefix(c, "git@") && !strings.HasPrefix(c, "github.com/"):
		src.Build = s.buildSpec()
	case src.Pull == PullBuild:
		k.at("context").refuse("a context must be a directory; clone the repository, and name its path")
	default:
		k.remark("has no effect: a context must be a directory, so the image is pulled")
	}
	if i := slices.IndexFunc(s.r.app.Services, func(o Service) bool { return o.Build != nil && o.Request.Spec.Image == s.spec.Image }); i >= 0 && src.Build != nil {
		if first := s.r.app.Services[i]; !reflect.DeepEqual(first.Build, src.Build) {
			s.at("build").remark("has no effect: the service %s builds an image of the same name", first.Request.Spec.App.Service)
		}
		src.Build = nil
	}
	return src
}

func (s *service) buildSpec() *imagebuild.Spec {
	b := s.Build
	spec := &imagebuild.Spec{Context: filepath.Clean(s.r.abs(cmp.Or(b.Context, "."))), Inline: b.DockerfileInline, Target: b.Target,
		Args: map[string]string{}, Labels: b.Labels, NoNetwork: b.Network == "none", NoCache: b.NoCache}
	if spec.Inline == "" {
		if spec.Dockerfile = cmp.Or(b.Dockerfile, "Dockerfile"); !filepath.IsAbs(spec.Dockerfile) {
			spec.Dockerfile = filepath.Join(spec.Context, spec.Dockerfile)
		}
	}
	for name, value := range b.Args {
		if value != nil {
			spec.Args[name] = *value
		}
	}
	if b.Pull {
		spec.Bases = userstore.FreshIfOnline
	}
	return spec
}
