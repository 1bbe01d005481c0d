package servicecmd

import (
	"slices"

	"github.com/unum-os/unum/internal/control/api"
)

// reportUnhealthy explains the state unhealthy, which only an application's service can have.
func (in *invocation) reportUnhealthy(s *api.Service) {
	for _, r := range s.Replicas {
		if r.State == "unhealthy" {
			printf(in.errOut, "unum: service %s: %s is unhealthy: %s\n", s.Name, replicaName(r.Job, r.Node, r.Version), r.Why)
		}
	}
	printf(in.errOut, "unum: the service keeps running, and its ports stay open\n")
}

// awaitsUnhealthy reports whether a service waits, directly or through others, for the health of one that stays
// unhealthy. Such a wait has no limit. path has the services that wait for s.
func (in *invocation) awaitsUnhealthy(s *api.Service, path []string) bool {
	if !s.AwaitsDependency || slices.Contains(path, s.Name) {
		return false
	}
	return slices.ContainsFunc(s.Spec.GetDependsOn(), func(d *api.ServiceDependency) bool {
		other, err := in.get(d.Service, false)
		return err == nil && (other.State == "unhealthy" && other.Healthy == 0 && d.Condition == api.ServiceDependency_HEALTHY && !d.Optional ||
			in.awaitsUnhealthy(other, append(path, s.Name)))
	})
}
