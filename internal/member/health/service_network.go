package health

import (
	"maps"
	"slices"
	"strings"
)

// ServiceNetwork says what keeps clients from reaching services through this node.
type ServiceNetwork struct {
	Unreachable map[string][]string // the causes, by service
	Names       []string            // each begins with "cannot"
}

func (d *decision) serviceNetwork(in ServiceNetwork) {
	for _, name := range slices.Sorted(maps.Keys(in.Unreachable)) {
		d.say(ServicePort, "service "+name, "", "service %s: %s", name, strings.Join(in.Unreachable[name], "; "))
	}
	if len(in.Names) > 0 {
		d.say(NamesDown, "names", "", "%v %s", d.here(), strings.Join(in.Names, "; "))
	}
}
