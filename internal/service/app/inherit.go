package app

import (
	"fmt"
	"path"
	"slices"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// inheritMounts carries out volumes_from in the requests of all steps. An inherited mount is an ordinary one that names
// its volume, so the daemon needs no link between the services.
func (p *Plan) inheritMounts(requests []*api.PutServiceRequest) (remarks []string, _ error) {
	for i, heir := range requests {
		// The first mount of a target wins: the service's own, and then that of the last source, as under Docker.
		for _, from := range slices.Backward(p.Steps[i].VolumesFrom) {
			source := requests[slices.Index(p.app.Source.Services, from.Service)]
			lent, err := p.lendMounts(source)
			if err != nil {
				return nil, err
			}
			list, err := mounts.ParseAll(heir.Spec.Mounts)
			if err != nil {
				return nil, err
			}
			for _, m := range lent {
				if m.Kind != jobstate.TmpfsMount && !occupied(heir.Spec.Container, list, m.Target) {
					m.ReadOnly, m.NoCopy = m.ReadOnly || from.ReadOnly, true // only the source's image fills it
					list = append(list, m)
				}
			}
			heir.Spec.Mounts = mounts.Format(list)
			for _, dir := range source.Program.GetVolumes() {
				if dir = path.Join("/", dir); !occupied(heir.Spec.Container, list, dir) && !showSameFiles(lent, list, dir) {
					remarks = append(remarks, fmt.Sprintf("%s: %s does not share the volume %s of the image of %s; list that path under the volumes of %[4]s",
						p.Steps[i].Where, heir.Name, dir, source.Spec.App.Service))
				}
			}
		}
	}
	return remarks, nil
}

// lendMounts returns the mounts that the daemon will give to a service. It records the anonymous volumes among them as
// the application's own, which OwnVolumes cannot tell once another service names them.
func (p *Plan) lendMounts(req *api.PutServiceRequest) ([]jobstate.Mount, error) {
	given, err := mounts.ParseAll(req.Spec.Mounts)
	if err != nil {
		return nil, err
	}
	declared, previous := req.Program.GetVolumes(), []jobstate.Mount(nil)
	for _, s := range p.was.Services {
		if s.Name == req.Name {
			for _, name := range s.Volumes {
				previous = append(previous, jobstate.Mount{Kind: jobstate.VolumeMount, Source: name})
			}
		}
		// Until the image is resolved, assume that it still has the volumes that were inherited.
		inherited, _ := mounts.ParseAll(s.Spec.Mounts) // the daemon has accepted them
		for _, m := range inherited {
			if req.Program == nil && m.Source == mounts.Anonymous(req.Name, m.Target) {
				declared = append(declared, m.Target)
			}
		}
	}
	all := mounts.ForService(req.Name, given, previous, declared)
	for _, m := range all {
		if own := &p.app.Source.Volumes; req.Program != nil && m.Source == mounts.Anonymous(req.Name, m.Target) && !slices.Contains(*own, m.Source) {
			*own = append(*own, m.Source)
		}
	}
	return all, nil
}

// occupied reports whether a container has a mount, a secret or Docker's socket at a path.
func occupied(c *api.ContainerOptions, list []jobstate.Mount, target string) bool {
	return slices.ContainsFunc(list, func(m jobstate.Mount) bool { return m.Target == target }) || slices.Contains(c.GetEngineSockets(), target) ||
		slices.ContainsFunc(c.GetSecretFiles(), func(f *api.SecretFile) bool { return f.Target == target })
}

// showSameFiles reports whether a directory is in the same volume or path for two containers.
func showSameFiles(ours, theirs []jobstate.Mount, dir string) bool {
	a, b := innermost(ours, dir), innermost(theirs, dir)
	return a.Source != "" && a.Source == b.Source && a.Subpath == b.Subpath && a.Target == b.Target
}

// innermost returns the mount that has a directory, or a zero one.
func innermost(list []jobstate.Mount, dir string) (found jobstate.Mount) {
	for _, m := range list {
		if mounts.Within(dir, m.Target) && len(m.Target) > len(found.Target) {
			found = m
		}
	}
	return found
}
