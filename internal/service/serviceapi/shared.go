package serviceapi

import (
	"slices"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// joinProvider is setNetwork for a version that runs in the network of another service.
func (sv *Server) joinProvider(s *servicestate.Service, v *servicestate.Version, l *proto.Launch, req *api.PutServiceRequest) error {
	others, err := sv.siblings(s, req)
	if err != nil {
		return err
	}
	name, sharer := v.App.NetworkOf, &servicestate.Service{Owner: s.Owner, Current: *v}
	provides := func(o *servicestate.Service) bool { return o.Provides(sharer) && !o.Removing }
	switch {
	case !dnsLabel.MatchString(name), name == s.Name:
		return invalid("cannot share the network of %.100q: want the name of another service", name)
	case v.Spec.Image == "":
		return invalid("sharing the network of %s needs an image", name)
	case v.Listens(), v.HostNetwork, len(v.App.Networks) > 0, networkText(&v.Network) != defaultNetwork, len(v.Spec.Container.ExtraHosts) > 0:
		return invalid("the service shares the network of %s, so give its ports, host names and network settings to that service", name)
	case !req.DryRun && !slices.ContainsFunc(others.staying, provides): // the same apply may yet create or change it
		return invalid("application %s has no service %s with a private network to share", v.App.Name, name)
	}
	l.Net = &jobstate.Network{Mode: jobstate.SharedNetwork, Provider: name, Grace: v.Grace}
	return nil
}
