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
	if err := p.exposeNestedVolumes(requests); err != nil { // or else a source would lend a volume that it does not get
		return nil, err
	}
	for i, heir := range requests {
		// The first mount of a target wins: the service's own, and then that of the last source, as under Docker.
		for _, from := range slices.Backward(p.Steps[i].VolumesFrom) {
			source := requests[slices.Index(p.app.Source.Services, from.Service)]
			lent, err := p.lendMounts(source, heir.Name)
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
	return remarks, p.exposeNestedVolumes(requests)
}

// A nested volume is a VOLUME of an image that stays within a writable mount. Where another container has only that
// outer mount, the daemon may hide the data beneath an empty volume, so the nested one needs a mount of its own there.

// exposeNestedVolumes gives a service the nested volumes of others that are within its read-only mounts, where its own
// image declares a volume.
func (p *Plan) exposeNestedVolumes(requests []*api.PutServiceRequest) error {
	var written []jobstate.Mount
	for _, req := range requests {
		all, err := p.predictMounts(req)
		if err != nil {
			return err
		}
		for _, dir := range req.Program.GetVolumes() {
			if m, ok := narrowMount(all, dir); ok && !m.ReadOnly {
				written = append(written, m)
			}
		}
	}
	for _, req := range requests {
		list, _ := mounts.ParseAll(req.Spec.Mounts) // as above
		declared := req.Program.GetVolumes()
		if req.Program == nil {
			declared = p.findNarrowed(req.Name, list)
		}
		for _, dir := range declared {
			m, ok := narrowMount(list, dir)
			same := func(w jobstate.Mount) bool { return w.Source == m.Source && w.Subpath == m.Subpath }
			if ok && m.ReadOnly && !occupied(req.Spec.Container, list, m.Target) && (req.Program == nil || slices.ContainsFunc(written, same)) {
				list = append(list, m)
				req.Spec.Mounts = mounts.Format(list)
			}
		}
	}
	return nil
}

// narrowMount returns a mount of just a directory, if that lies below the target of a volume or path in a list.
func narrowMount(list []jobstate.Mount, dir string) (_ jobstate.Mount, ok bool) {
	dir = path.Join("/", dir)
	m := innermost(list, dir)
	if m.Source == "" || m.Target == dir {
		return jobstate.Mount{}, false
	}
	if rest := dir[len(m.Target)+1:]; m.Kind == jobstate.BindMount {
		m.Source = path.Join(m.Source, rest)
	} else {
		m.Subpath = path.Join(m.Subpath, rest)
	}
	m.Target, m.Create, m.NoCopy, m.Revision = dir, true, true, ""
	return m, true
}

// findNarrowed returns the directories within a list for which a deployed service has mounts from narrowMount.
// They stand in for the volumes of an image that is not resolved yet.
func (p *Plan) findNarrowed(service string, list []jobstate.Mount) (dirs []string) {
	for _, s := range p.was.Services {
		deployed, _ := mounts.ParseAll(s.Spec.Mounts) // the daemon has accepted them
		for _, d := range deployed {
			m, ok := narrowMount(list, d.Target)
			if m.ReadOnly = d.ReadOnly; ok && m == d && s.Name == service {
				dirs = append(dirs, d.Target)
			}
		}
	}
	return dirs
}

// lendMounts returns the mounts that the daemon will give to a service, and one for each of its nested volumes. It records
// the anonymous volumes among them as the application's own, which OwnVolumes cannot tell once another service names them.
func (p *Plan) lendMounts(req *api.PutServiceRequest, heir string) ([]jobstate.Mount, error) {
	all, err := p.predictMounts(req)
	if err != nil {
		return nil, err
	}
	for _, m := range all {
		if own := &p.app.Source.Volumes; req.Program != nil && m.Source == mounts.Anonymous(req.Name, m.Target) && !slices.Contains(*own, m.Source) {
			*own = append(*own, m.Source)
		}
	}
	declared := req.Program.GetVolumes()
	if req.Program == nil {
		declared = p.findNarrowed(heir, all)
	}
	for _, dir := range declared {
		if m, ok := narrowMount(all, dir); ok {
			all = append(all, m)
		}
	}
	return all, nil
}

// predictMounts returns the mounts that the daemon will give to a service.
func (p *Plan) predictMounts(req *api.PutServiceRequest) ([]jobstate.Mount, error) {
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
	return mounts.ForService(req.Name, given, previous, declared), nil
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
