package serviceapi

import (
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// gatewayNames returns the extra hosts by which a version's containers reach the machine that they run on.
func gatewayNames(v *servicestate.Version) (names []string) {
	extra, machine := v.Network.ExtraHosts, jobnet.HostGateway
	if v.HostNetwork {
		extra, machine = v.Spec.Container.ExtraHosts, "127.0.0.1"
	}
	for _, host := range extra {
		if name, to, _ := strings.Cut(host, "="); to == machine {
			names = append(names, name)
		}
	}
	return names
}

// gatewayNode returns the machine that host-gateway already means in the application of v, or 0.
func (others siblings) gatewayNode(v *servicestate.Version) ids.Node {
	for _, o := range slices.Concat(others.staying, others.leaving) {
		if app := v.App.Name; app != "" && o.Current.App.Name == app && gatewayNames(v) != nil && gatewayNames(&o.Current) != nil {
			if node := mountedBy(&o.Current).Host; node != 0 {
				return node
			}
		}
	}
	return 0
}

// pinRemarks says why a version runs only on one node, if it does.
func pinRemarks(name string, v *servicestate.Version, list []jobstate.Mount, host ids.Node) []string {
	var reasons []string
	if paths := mounts.HostPaths(list); len(paths) > 0 {
		reasons = append(reasons, fmt.Sprintf("it mounts %s from outside /unum", strings.Join(paths, ", ")))
	}
	if names := gatewayNames(v); len(names) > 0 {
		reasons = append(reasons, fmt.Sprintf("its extra_hosts name that machine as %s", strings.Join(names, ", ")))
	}
	if len(reasons) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s runs only on node %v and cannot fail over, because %s", name, host, strings.Join(reasons, ", and "))}
}

// failoverRemarks says what a failover loses. It does so once for an application, when its first service is created.
func failoverRemarks(was *servicestate.Service, req *api.PutServiceRequest) []string {
	if names := req.Source.GetServices(); was.Mod != 0 || len(names) == 0 || names[0] != was.Name {
		return nil
	}
	return []string{"a container that moves to another node, as in a failover or when its node reboots, starts from its image, whatever its restart policy; only files in volumes and mounts follow it"}
}
