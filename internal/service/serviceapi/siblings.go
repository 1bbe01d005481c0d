package serviceapi

import (
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// siblings are the other services of an owner. A dry run assumes that the leaving ones are gone.
type siblings struct{ staying, leaving []*servicestate.Service }

func (sv *Server) siblings(s *servicestate.Service, req *api.PutServiceRequest) (others siblings, _ error) {
	all, err := new(servicestate.Reader).Read(sv.cfg.State.View())
	for _, o := range all {
		switch {
		case o.Owner != s.Owner, o.Name == s.Name:
		case req.DryRun && slices.Contains(req.PlannedRemovals, o.Name):
			others.leaving = append(others.leaving, o)
		default:
			others.staying = append(others.staying, o)
		}
	}
	return others, err
}

// holder returns the name of the leaving service that holds something, or else own. Checks accept what a service has.
func (others siblings) holder(own string, holds func(*servicestate.Version) bool) string {
	for _, o := range others.leaving {
		if holds(&o.Current) {
			return o.Name
		}
	}
	return own
}

// unheld returns the ports that no leaving service has.
func (others siblings) unheld(ports []servicestate.Port) []servicestate.Port {
	return slices.DeleteFunc(slices.Clone(ports), func(p servicestate.Port) bool {
		return others.holder("", func(v *servicestate.Version) bool {
			return slices.ContainsFunc(v.Ports, func(o servicestate.Port) bool { return o.Binding() == p.Binding() })
		}) != ""
	})
}

// pin returns the node on which an application already uses one of the host paths in list, or 0.
func (others siblings) pin(app string, list []jobstate.Mount, self ids.Node) (ids.Node, error) {
	for i, o := range slices.Concat(others.staying, others.leaving) {
		if app == "" || o.Current.App.Name != app {
			continue
		}
		root := mountedBy(&o.Current)
		for _, theirs := range mounts.HostPaths(root.Mounts) {
			switch {
			case !slices.ContainsFunc(mounts.HostPaths(list), func(p string) bool { return mounts.Within(p, theirs) || mounts.Within(theirs, p) }):
			case i >= len(others.staying) && root.Host != self: // nothing would remember the node
				return 0, errs.E(errs.Invalid, "", "", "service %s keeps %s on node %v", o.Name, theirs, root.Host).WithRemedy("run the command on that node")
			default:
				return root.Host, nil
			}
		}
	}
	return 0, nil
}
