package compose

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/graph"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// resolveContainerModes turns network_mode: container:NAME into service:KEY, where NAME is a container of the application.
func (r *reader) resolveContainerModes() {
	services := r.project.Services
	for name, config := range sorted(services) {
		container, ok := strings.CutPrefix(config.NetworkMode, types.ContainerPrefix)
		for key, other := range sorted(services) {
			if !ok || container != cmp.Or(other.ContainerName, r.project.Name+"-"+key+"-1") {
				continue
			}
			dependencies := types.DependsOnConfig{key: {Condition: types.ServiceConditionStarted, Restart: true, Required: true}}
			maps.Copy(dependencies, config.DependsOn)
			config.NetworkMode, config.DependsOn = types.ServicePrefix+key, dependencies
			services[name] = config
			r.at("services", name, "network_mode").check(graph.CheckCycle(r.project))
		}
	}
}

// shareNetwork translates network_mode: service:KEY. The service with that key, the provider, has been translated.
func (s *service) shareNetwork(key string) {
	k := s.at("network_mode")
	i := slices.IndexFunc(s.r.app.Services, func(o Service) bool { return o.Request.Spec.App.Service == key })
	if i < 0 {
		k.refuse("service %s must start first, but is inactive or depends on this service", key)
		return
	}
	provider := s.r.app.Services[i].Request
	switch {
	case provider.Spec.HostNetwork:
		k.refuse("%s uses its node's network; write network_mode: host here too", key)
	case provider.Replicas != 1 && provider.Spec.App.NetworkOf == "":
		k.refuse("%s must have exactly one replica to share its network", key)
	}
	s.spec.App.NetworkOf = cmp.Or(provider.Spec.App.NetworkOf, provider.Name)
	s.spec.Container.Hostname = provider.Spec.Container.Hostname

	extension, _ := s.Extensions["x-unum"].(map[string]any)
	for name, set := range sorted(map[string]bool{
		"ports": len(s.Ports) > 0, "expose": len(s.Expose) > 0, "hostname": s.Hostname != "", "links": len(s.Links) > 0,
		"dns": len(s.DNS) > 0, "extra_hosts": len(s.ExtraHosts) > 0,
		"x-unum.hosts": extension["hosts"] != nil, "x-unum.address": extension["address"] != nil, "x-unum.health": extension["health"] != nil,
	}) {
		if set {
			s.at(name).refuse("this service shares the network of %s; move the key there", key)
		}
	}
	for name, values := range sorted(map[string][]string{"dns_search": s.DNSSearch, "dns_opt": s.DNSOpts}) {
		if len(values) > 0 {
			s.at(name).remark("has no effect: this service uses the resolver of %s", key)
		}
	}
}

// checkSharedLabels refuses node labels that the provider, which chooses the node, does not ask for.
func (s *service) checkSharedLabels() {
	for _, other := range s.r.app.Services {
		if other.Request.Name != s.spec.App.NetworkOf {
			continue
		}
		for _, label := range s.spec.Labels {
			if provider := other.Request.Spec; !slices.Contains(provider.Labels, label) && !strings.HasPrefix(label, jobstate.LabelProcessor+"=") {
				s.at("network_mode").refuse("this service runs on the node of %s, which must ask for the label %s too", provider.App.Service, label)
			}
		}
	}
}
