package volumeio

import (
	"path"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// checkNoWriters refuses to change files under a service or a virtual machine. A database would mix what it has cached with them.
func (r *Receiver) checkNoWriters(volumes []*api.Volume) error {
	if r.Force {
		return nil
	}
	resp, err := r.Client.Services.List(r.ctx, &api.ListServicesRequest{})
	if err != nil {
		return err
	}
	vms, err := r.Client.VMs.List(r.ctx, &api.ListVMsRequest{})
	if err != nil {
		return err
	}
	if names := writers(resp.Services, vms.Machines, volumes, r.path); len(names) > 0 {
		return errs.E(errs.Busy, "", "", "services or virtual machines write to it, and would damage their data: %s", strings.Join(names, ", ")).
			WithRemedy("stop them (unum app stop, unum service scale NAME 0, unum vm stop), or copy single files from the snapshot; --force restores anyway")
	}
	return nil
}

// writers names the services that can write to the volume at dir through a mount, and the machines with a disk there.
func writers(services []*api.Service, vms []*api.VM, volumes []*api.Volume, dir string) (names []string) {
	reaches := func(p string) bool {
		return mounts.Within(dir, p) || mounts.Within(p, dir) && !slices.ContainsFunc(volumes, func(v *api.Volume) bool {
			return len(v.Mount) > len(dir) && mounts.Within(p, string(v.Mount))
		})
	}
	for _, s := range services {
		restarts := s.Wanted > 0 && !slices.Contains([]string{"stopped", "completed", "exited"}, s.State)
		if (len(s.Replicas) > 0 || restarts) && slices.ContainsFunc(writablePaths(s), reaches) {
			names = append(names, s.Name)
		}
	}
	for _, m := range vms {
		if m.State != "stopped" && slices.ContainsFunc(m.Disks, reaches) {
			names = append(names, m.Name)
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
