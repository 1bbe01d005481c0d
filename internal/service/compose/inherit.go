package compose

import (
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// VolumeSource is one entry of volumes_from. Load does not copy its mounts, because they include its image's volumes.
type VolumeSource struct {
	Service  string // its name in the cluster; it is earlier in App.Services
	ReadOnly bool
}

// volumesFrom checks volumes_from, for which the parser has added the dependencies. It follows mounts.
func (s *service) volumesFrom() (sources []VolumeSource) {
	for _, text := range s.VolumesFrom {
		k := s.at("volumes_from").item(text)
		key, mode, _ := strings.Cut(text, ":")
		i := slices.IndexFunc(s.r.app.Services, func(o Service) bool { return o.Request.Spec.App.Service == key })
		switch {
		case strings.HasPrefix(text, types.ContainerPrefix):
			k.refuse("only a service of this application can lend its mounts; name that service, or mount the container's volumes as external ones")
		case mode != "" && mode != "ro" && mode != "rw":
			k.refuse("invalid mode %+q: want ro or rw", mode)
		case i < 0:
			k.refuse("service %s must start first, but is inactive or depends on this service", key)
		case s.r.app.Services[i].Request.Replicas != 1:
			k.refuse("%s must have exactly one replica to lend its mounts; mount the same named volumes instead", key)
		default:
			source := s.r.app.Services[i].Request
			sources = append(sources, VolumeSource{source.Name, mode == "ro"})
			for _, target := range source.Spec.Container.EngineSockets {
				if !slices.ContainsFunc(s.Volumes, func(v types.ServiceVolumeConfig) bool { return v.Target == target }) {
					s.engineSocket(k, target)
				}
			}
			if len(source.Spec.Secrets) > 0 {
				k.remark("the secrets of %s, and configs that are not plain files, are not inherited; list them here too", key)
			}
			if slices.ContainsFunc(s.r.project.Services[key].Volumes, func(v types.ServiceVolumeConfig) bool { return v.Type == types.VolumeTypeTmpfs }) {
				k.remark("a tmpfs of %s is not inherited; share a named volume instead", key)
			}
		}
	}
	return sources
}
