package serviceapi

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// mountedBy returns the root of a version, or a zero one.
func mountedBy(v *servicestate.Version) jobstate.Root {
	if l, err := controller.Launch(v); err == nil && l.Root != nil {
		return *l.Root
	}
	return jobstate.Root{}
}

// setMounts gives a new version of s its mounts and its image's volumes, and returns remarks for the user.
func (sv *Server) setMounts(ctx context.Context, s *servicestate.Service, v *servicestate.Version, l *proto.Launch, req *api.PutServiceRequest, others siblings) (remarks []string, _ error) {
	list, err := mounts.ParseAll(req.Spec.Mounts)
	if err != nil {
		return nil, err
	} else if len(list) > 0 && v.Spec.Image == "" {
		return nil, invalid("mounts need an image; other services see their node's files and /unum")
	}
	v.Spec.Mounts = mounts.Format(list)
	old, wanted := mountedBy(&s.Current), req.Replicas
	if req.Mode == api.PutServiceRequest_UPDATE {
		wanted = s.Wanted
	}
	l.Replica = &jobstate.Replica{Owner: s.Owner}
	store, given := mounts.Store(proto.VolumeOwner(l)), list
	list = slices.DeleteFunc(mounts.ForService(s.Name, list, old.Mounts, req.Program.GetVolumes()), func(m jobstate.Mount) bool {
		switch {
		case slices.Contains(given, m), slices.Contains(old.Mounts, m):
		case wanted > 1:
			remarks = append(remarks, fmt.Sprintf("each replica of %s has its own %s, which is lost in a failover or an update; mount a named volume to share and keep it", s.Name, m.Target))
			return true
		default:
			remarks = append(remarks, fmt.Sprintf("%s keeps %s in %s/%s", s.Name, m.Target, store, m.Source))
			if slices.ContainsFunc(given, func(o jobstate.Mount) bool { return o.ReadOnly && mounts.Within(m.Target, o.Target) }) {
				remarks = append(remarks, fmt.Sprintf("that volume hides what the read-only mount has in %s; to read those files, mount them at that very path", m.Target))
			}
		}
		return false
	})
	for _, name := range mounts.Volumes(old.Mounts) {
		if req.Program != nil && !slices.Contains(mounts.Volumes(list), name) {
			remarks = append(remarks, fmt.Sprintf("%s no longer mounts the volume %s; its files remain in %s/%[2]s", s.Name, name, store))
		}
	}
	host := old.Host // its files are there, whichever node makes the update
	if host == 0 {
		if host, err = others.pin(v.App.Name, list, sv.cfg.Self); err != nil {
			return nil, err
		}
	}
	host = cmp.Or(host, others.gatewayNode(v), sv.cfg.Self)
	remarks = append(remarks, pinRemarks(s.Name, v, list, host)...)
	if req.Program == nil || len(list) == 0 && (gatewayNames(v) == nil || l.Root == nil) {
		return remarks, mounts.Check(list)
	}
	if err := sv.cfg.Home.SetMounts(ctx, l, list, host); err != nil {
		return nil, err
	}
	if gatewayNames(v) != nil {
		l.Root.Host = host
	}
	if l.Restart.Only = l.Root.Host; slices.ContainsFunc(list, mounts.Writes) {
		v.Writer = jobstate.ImageDigest(l.Root.Dir)
	}
	return remarks, others.checkRivals(s, v, list, req.Program)
}

// checkUnnamedVolumes refuses several replicas on a volume that nobody has asked them to share.
func checkUnnamedVolumes(s *servicestate.Service) error {
	for _, m := range mountedBy(&s.Current).Mounts {
		if s.Wanted > 1 && !slices.Contains(s.Current.Spec.Mounts, m.String()) {
			return errs.E(errs.Invalid, "", "", "%d replicas would write to the same files in %s", s.Wanted, m.Target).
				WithRemedy("mount %s:%s, if the program allows that; or mount a tmpfs there", m.Source, m.Target)
		}
	}
	return nil
}

// checkRivals refuses a data directory on which another service runs the same program, in another version or application,
// as after a database was renamed. Services that already share it can be updated one by one.
func (others siblings) checkRivals(s *servicestate.Service, v *servicestate.Version, list []jobstate.Mount, p *api.ServiceProgram) error {
	for _, m := range list {
		same := func(o jobstate.Mount) bool { return mounts.Writes(o) && o.Source == m.Source && o.Subpath == m.Subpath }
		isData := slices.ContainsFunc(p.Volumes, func(dir string) bool { return mounts.Within(dir, m.Target) })
		if !isData || !mounts.Writes(m) || slices.ContainsFunc(mountedBy(&s.Current).Mounts, same) {
			continue
		}
		for _, other := range others.staying {
			o := &other.Current
			if (other.Wanted > 0 || len(other.Replicas) > 0) && (o.Writer != v.Writer || o.App.Name != v.App.Name) &&
				repository(o.Spec.Image) == repository(v.Spec.Image) && sameProgram(o, p.Argv) && slices.ContainsFunc(mountedBy(o).Mounts, same) {
				return errs.E(errs.Busy, "", "", "service %s already runs this or another version of this image on %s", other.Name, m.Source).
					WithRemedy("unum service remove %s, which keeps its data", other.Name)
			}
		}
	}
	return nil
}

func sameProgram(v *servicestate.Version, argv [][]byte) bool {
	l, err := controller.Launch(v)
	return err == nil && slices.EqualFunc(l.Program.Argv, argv, bytes.Equal)
}

// repository returns the last part of an image's name.
func repository(ref string) string {
	ref, _, _ = strings.Cut(ref, "@")
	name, _, _ := strings.Cut(path.Base(ref), ":")
	return name
}
