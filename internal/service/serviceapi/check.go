package serviceapi

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// maxReplicas bounds the replicas that a service may want.
	maxReplicas = 200
	// minMemory is the least memory that a version may state, in bytes. Less means that the unit was forgotten.
	minMemory = 1 << 20
	// firstUserPort is the lowest public port that needs no administrator.
	firstUserPort = 1024
	// maxVersion bounds an encoded version in bytes, so that three fit into a record with room for the controller's part.
	maxVersion = state.MaxObject / 4
	// maxOlder bounds the interrupted versions that may still have replicas when another update begins.
	maxOlder = 8
	// maxPeriod bounds the grace period and the health timeout.
	maxPeriod = 24 * time.Hour
)

var dnsLabel = regexp.MustCompile(`^[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

// check refuses the change from was to s. For a new service, was is zero.
func (sv *Server) check(ctx context.Context, was, s *servicestate.Service, others siblings) error {
	if was.Mod == 0 {
		if err := sv.checkName(s.Name); err != nil {
			return err
		}
	}
	if startsSoleWriter(was, s) {
		all, err := sv.siblings(s, &api.PutServiceRequest{}) // not every caller has read them
		if err = cmp.Or(err, all.checkNoDuplicate(s)); err != nil {
			return err
		}
	}
	updated := s.Current.Number != was.Current.Number
	switch {
	case was.OneOff != "" && !s.Removing:
		return errOneOff(was)
	case was.Removing && (updated || s.Wanted != was.Wanted):
		return errRemoving(s)
	case s.Wanted > maxReplicas:
		return invalid("%d replicas: the limit is %d", s.Wanted, maxReplicas)
	case s.Latest > was.Latest && len(s.Older) > maxOlder:
		return errs.E(errs.Busy, "", "", "%d earlier versions still have replicas; wait for them to stop", len(s.Older))
	case !updated && s.Wanted <= was.Wanted:
		return nil
	}
	if err := cmp.Or(checkUnnamedVolumes(s), sv.checkLimit(s)); err != nil || !updated {
		return err
	}
	v := &s.Current
	if err := checkVersion(v); err != nil {
		return err
	}
	if what := privileged(&was.Current, v, s.Owner); what != "" {
		if err := sv.cfg.Callers.RequireAdmin(ctx, what); errs.Has(err, errs.Permission) {
			return errs.E(errs.Permission, "", "", "only an administrator may %s", what)
		} else if err != nil {
			return err
		}
	}
	if err := secret.Check(sv.cfg.State.View(), s.Owner, v.Spec.Secrets); err != nil {
		return err
	}
	if err := sv.checkHosts(ctx, was, s, others); err != nil {
		return err
	}
	if v.Address != "" {
		holder := others.holder(s.Name, func(o *servicestate.Version) bool { return o.Address == v.Address })
		if err := sv.cfg.Network.CheckAddress(ctx, holder, v.Address); err != nil {
			return err
		}
	}
	if err := sv.checkReserved(s, others); err != nil || len(v.Ports) == 0 {
		return err
	}
	if err := sv.checkBound(ctx, &was.Current, v); err != nil {
		return err
	}
	return sv.cfg.Network.CheckPorts(ctx, s.Name, others.unheld(v.Ports))
}

func errRemoving(s *servicestate.Service) error {
	return errs.E(errs.Busy, "", "", "%s %q is being removed, and its name is taken until it has stopped", noun(s.VM), s.Name)
}

// checkName refuses what cannot be the first label of NAME.unum.
func (sv *Server) checkName(name string) error {
	if !dnsLabel.MatchString(name) {
		return invalid("invalid name %q: want up to 63 lower-case letters, digits and inner hyphens, beginning with a letter", state.Cut(name, state.MaxText))
	}
	_, notID := ids.ParseNode(name)
	if _, notHost := sv.cfg.Resolve(name); notID == nil || notHost == nil {
		return invalid("the name %q is reserved for a node", name)
	}
	return nil
}

// checkLimit refuses replicas that could not run even if their user had no other jobs.
func (sv *Server) checkLimit(s *servicestate.Service) error {
	l, err := controller.Launch(&s.Current)
	if err != nil {
		return err
	}
	limit, err := sv.cfg.State.View().Limit(l.UID)
	if room, part := limit.Room(queuestate.Holding{}, controller.Need(l)); err == nil && room < int64(s.Wanted) {
		return errs.E(errs.NoSpace, "", "", "the user's limit of %s has room for %d such jobs, but the %s needs %d", part, room, noun(s.VM), s.Wanted).
			WithRemedy("unum usage limit")
	}
	return err
}

func checkVersion(v *servicestate.Version) error {
	_, badPath := url.ParseRequestURI(v.Health)
	switch size := len(wire.MustMarshal(v)); {
	case size > maxVersion:
		return errs.E(errs.TooLarge, "", "", "the command and its environment are too large: they take %d bytes to store, and the limit is %d", size, maxVersion)
	case v.FirstPort() == 0 && v.Health != "":
		return invalid("a health check needs a port")
	case !v.Listens() && v.Address != "":
		return invalid("an address needs a port")
	case v.Health != "" && (v.Health[0] != '/' || badPath != nil || strings.Contains(v.Health, " ") || len(v.Health) > state.MaxText):
		return invalid("invalid health check %q: want a path such as /healthz", state.Cut(v.Health, state.MaxText))
	case v.Grace < 0 || v.Grace > maxPeriod:
		return invalid("invalid grace period %v: want at most %v", v.Grace, maxPeriod)
	case v.HealthTimeout < time.Second || v.HealthTimeout > maxPeriod:
		return invalid("invalid health timeout %v: want 1s to %v", v.HealthTimeout, maxPeriod)
	}
	return checkPorts(v)
}

// privileged says what in v needs an administrator, or returns "". An owner keeps the ports and the address that an
// administrator has granted.
func privileged(was, v *servicestate.Version, owner uint32) string {
	for _, p := range v.Ports {
		if p.Public < firstUserPort && !slices.ContainsFunc(was.Ports, func(o servicestate.Port) bool { return o.Binding().Covers(p.Binding()) }) {
			return fmt.Sprint("use a public port below ", firstUserPort)
		}
		if v.HostNetwork && p.Target < firstUserPort && !(was.HostNetwork && slices.Contains(was.Ports, p)) {
			return fmt.Sprint("use a port of the host's network below ", firstUserPort)
		}
	}
	switch {
	case v.Address != "" && v.Address != was.Address:
		return "use an address"
	case v.UID != owner, v.Spec.User != "": // even their own name may bring other groups
		return "choose the user of a service"
	}
	return ""
}
