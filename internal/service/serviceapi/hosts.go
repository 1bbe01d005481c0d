package serviceapi

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/service/https/hostname"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// maxHosts bounds the host names of a version.
const maxHosts = 16

// setHosts reads the hosts of a version that has its ports.
func setHosts(v *servicestate.Version, texts []string) error {
	if len(texts) > maxHosts {
		return invalid("%d host names: the limit is %d", len(texts), maxHosts)
	}
	for _, text := range texts {
		name, port, err := hostname.ParseRoute(text)
		if err != nil {
			return err
		}
		h := servicestate.Host{Name: name, Port: cmp.Or(port, v.FirstPort(), servicestate.HTTPPort), Default: port == 0}
		switch {
		case v.HasHost(name):
			return invalid("host %s is given twice", name)
		case v.HostNetwork && (h.Port < firstUserPort || hasPublic(v.Ports, h.Port)):
			return invalid("in the node's network, host %s needs an unpublished port from %d up, as in %[1]s:8080", name, firstUserPort)
		}
		v.Hosts = append(v.Hosts, h)
	}
	return nil
}

func hostTexts(v *servicestate.Version) (texts []string) {
	for _, h := range v.Hosts {
		texts = append(texts, h.String())
	}
	return texts
}

// checkHosts refuses host names that are taken or not granted. An owner keeps those that the service has.
func (sv *Server) checkHosts(ctx context.Context, was, s *servicestate.Service, others siblings) error {
	for _, h := range s.Current.Hosts {
		if was.Current.HasHost(h.Name) {
			continue
		}
		holder := others.holder(s.Name, func(o *servicestate.Version) bool { return o.HasHost(h.Name) })
		if err := sv.cfg.MayUseHost(ctx, holder, h.Name); err != nil {
			return err
		}
	}
	return sv.cfg.Network.CheckWebPorts(ctx, s.Name, &s.Current)
}
