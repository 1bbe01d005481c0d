package servicestate

import "slices"

// Joined describes a network of an application, given its owner's services: whether other applications are in it, and
// whether one of them declares it internal.
func Joined(app, network string, services []*Service) (shared, internal bool) {
	for _, s := range services {
		m := &s.Current.App
		if i := slices.IndexFunc(m.Networks, func(a Attachment) bool { return a.Name == network }); i >= 0 && m.Name != app {
			shared, internal = true, internal || m.Networks[i].Internal
		}
	}
	return shared, internal
}
