package servicecmd

import (
	"cmp"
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

// awaitedUnhealthy returns the service that stays unhealthy and for whose health s waits, directly or through others, or "".
// Such a wait has no limit. path has the services that wait for s.
func (in *invocation) awaitedUnhealthy(s *api.Service, path []string) string {
	if !s.AwaitsDependency || slices.Contains(path, s.Name) {
		return ""
	}
	for _, d := range s.Spec.GetDependsOn() {
		other, err := in.get(d.Service, false)
		if err != nil {
			continue
		}
		if other.State == "unhealthy" && other.Healthy == 0 && d.Condition == api.ServiceDependency_HEALTHY && !d.Optional {
			return d.Service
		}
		if name := in.awaitedUnhealthy(other, append(path, s.Name)); name != "" {
			return name
		}
	}
	return ""
}

// whyNotRunning prefers a dependency's own state to s.Waiting, which the controller updates a moment later.
func (in *invocation) whyNotRunning(s *api.Service) string {
	if name := in.awaitedUnhealthy(s, nil); name != "" {
		return "its dependency " + name + " is unhealthy"
	}
	return cmp.Or(s.Waiting, "it is being removed")
}
