package compose

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/https/hostname"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// extension applies x-unum, which has the settings of a service that Compose lacks.
func (s *service) extension() {
	k, value := s.at("x-unum"), s.Extensions["x-unum"]
	given, ok := value.(map[string]any)
	if !ok && value != nil {
		k.refuse("want a mapping, as in hosts: [shop.example.org]")
	}
	read := func(name, want string, into any) bool {
		if given[name] != nil && loader.Transform(given[name], into) != nil {
			k.at(name).refuse("want %s", want)
		}
		return given[name] != nil
	}
	var hosts types.StringList
	var labels types.Mapping
	var d types.Duration
	read("address", "an IP address", &s.spec.Address)
	read("health", "a path such as /healthz", &s.spec.Health)
	read("hosts", "a list of host names", &hosts)
	read("labels", "a mapping of node labels", &labels)
	if read("health_timeout", "a time such as 5m", &d) {
		if time.Duration(d) == servicestate.AppHealthTimeout { // exactly that value would keep an unhealthy container
			d += types.Duration(time.Second)
		}
		s.spec.HealthTimeout = duration(&d)
	}
	if read("patience", "a time such as 5m", &d) {
		s.spec.Patience = duration(&d)
	}
	s.spec.Labels = append(s.spec.Labels, labels.Values()...)
	for _, text := range hosts {
		s.host(k.at("hosts").item(text), text)
	}
	if other := s.earlier(func(o *api.ServiceSpec) bool { return o.Address != "" && o.Address == s.spec.Address }); other != "" {
		k.at("address").refuse("%s is already given to service %s", s.spec.Address, other)
	}
}

func (s *service) host(k key, text string) {
	name, port, err := hostname.ParseRoute(text)
	if k.check(err); err != nil {
		return
	}
	same := func(route string) bool { return strings.HasPrefix(route+":", name+":") }
	if other := s.earlier(func(o *api.ServiceSpec) bool { return slices.ContainsFunc(o.Hosts, same) }); other != "" {
		k.refuse("host %s is already given to service %s", name, other)
	}
	switch {
	case port != 0:
		name += fmt.Sprint(":", port)
	case len(s.spec.Ports) > 0: // the daemon takes the first
	case len(s.Ports) > 0:
		name += fmt.Sprint(":", s.Ports[0].Target)
	case len(s.Expose) > 0:
		name += ":" + strings.TrimSuffix(s.Expose[0], "/tcp")
	}
	s.spec.Hosts = append(s.spec.Hosts, name)
}
