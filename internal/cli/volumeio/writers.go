package volumeio

import (
	"path"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// checkNoWriters refuses to change files under a running service. A database would mix what it has cached with them.
func (r *Receiver) checkNoWriters(volumes []*api.Volume) error {
	resp, err := r.Client.Services.List(r.ctx, &api.ListServicesRequest{})
	if err != nil {
		return err
	}
	if names := writers(resp.Services, volumes, r.path); len(names) > 0 {
		return errs.E(errs.Busy, "", "", "running services write to it, and would damage their data: %s", strings.Join(names, ", ")).
			WithRemedy("stop them with unum app stop APP or unum service scale NAME 0, or copy single files from the snapshot")
	}
	return nil
}

// writers names the services whose replicas can write to the volume at dir through a mount.
func writers(services []*api.Service, volumes []*api.Volume, dir string) (names []string) {
	reaches := func(p string) bool {
		return mounts.Within(dir, p) || mounts.Within(p, dir) && !slices.ContainsFunc(volumes, func(v *api.Volume) bool {
			return len(v.Mount) > len(dir) && mounts.Within(p, string(v.Mount))
		})
	}
	for _, s := range services {
		if len(s.Replicas) > 0 && slices.ContainsFunc(writablePaths(s), reaches) {
			names = append(names, s.Name)
		}
	}
	return names
}

func writablePaths(s *api.Service) (paths []string) {
	list, _ := mounts.ParseAll(s.Spec.GetMounts()) // the daemon has formatted them
	for _, name := range s.Volumes {
		if !slices.Contains(mounts.Volumes(list), name) { // the image declares it
			paths = append(paths, path.Join(mounts.Store(s.Uid), name))
		}
	}
	for _, m := range list {
		switch {
		case !mounts.Writes(m), m.Source == "":
		case path.IsAbs(m.Source):
			paths = append(paths, m.Source)
		default:
			paths = append(paths, path.Join(mounts.Store(s.Uid), m.Source, m.Subpath))
		}
	}
	return paths
}
