package serviceapi

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// maxSource bounds an encoded servicestate.Source, in bytes.
	maxSource = 16 << 10
	// maxAppName bounds the name of an application, of a network, and of a service in either. It is the limit of DNS.
	maxAppName = 253
)

var appName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-zA-Z0-9_.-]+$`) })

// setApp reads the settings that Compose files need.
func setApp(v *servicestate.Version, p *api.ServiceSpec) (err error) {
	v.Spec.Entrypoint, v.Spec.MaxCPUs, v.Spec.MaxMemory = p.Entrypoint, p.MaxCpus, p.MaxMemory
	switch {
	case len(p.Entrypoint) > 0 && p.Image == "":
		return invalid("an entry point needs an image")
	case slices.ContainsFunc(p.Entrypoint, func(word []byte) bool { return slices.Contains(word, 0) }):
		return invalid("the entry point contains a NUL byte")
	case !(p.MaxCpus >= 0 && p.MaxCpus < jobapi.MaxCPUs):
		return invalid("invalid limit of %v CPUs", p.MaxCpus)
	case p.MaxMemory > 0 && p.MaxMemory < minMemory:
		return invalid("a limit of %d bytes of memory is too low: want at least 1MiB", p.MaxMemory)
	}
	for _, d := range p.DependsOn {
		if !dnsLabel.MatchString(d.Service) || api.ServiceDependency_Condition_name[int32(d.Condition)] == "" {
			return invalid("invalid dependency on %.100q", d.Service)
		}
		v.DependsOn = append(v.DependsOn, servicestate.Dependency{Service: d.Service, Condition: servicestate.Condition(d.Condition),
			Optional: d.Optional, Restart: d.Restart, Version: d.Version})
	}
	slices.SortFunc(v.DependsOn, func(a, b servicestate.Dependency) int { return cmp.Compare(a.Service, b.Service) })
	if v.Restart, err = ParseRestart(p.Restart); err == nil && p.App != nil {
		v.App, err = membership(p.App)
	}
	return err
}

func membership(p *api.ServiceMembership) (servicestate.Membership, error) {
	m, names := servicestate.Membership{Name: p.Name, Service: p.Service, NetworkOf: p.NetworkOf}, []string{p.Name, p.Service}
	for _, n := range p.Networks {
		var aliases []string
		for _, alias := range n.Aliases {
			aliases = append(aliases, strings.ToLower(alias))
		}
		slices.Sort(aliases)
		aliases = slices.Compact(aliases)
		m.Networks = append(m.Networks, servicestate.Attachment{Name: n.Name, Aliases: aliases, Internal: n.Internal})
		names = append(append(names, n.Name), aliases...)
	}
	slices.SortFunc(m.Networks, func(a, b servicestate.Attachment) int { return cmp.Compare(a.Name, b.Name) })
	for _, name := range names {
		if len(name) > maxAppName || !appName().MatchString(name) {
			return m, invalid("invalid name %.100q: want up to %d letters, digits, underscores, dots and hyphens", name, maxAppName)
		}
	}
	return m, nil
}

// ParseRestart reads a restart policy as Docker writes it. The default is always.
func ParseRestart(text string) (p servicestate.RestartPolicy, _ error) {
	switch text {
	case "", "always", "unless-stopped":
	case "no":
		p.When = servicestate.Never
	case "on-failure":
		p.When = servicestate.OnFailure
	default:
		number, ok := strings.CutPrefix(text, "on-failure:")
		n, err := strconv.ParseUint(number, 10, 32)
		if !ok || err != nil {
			return p, invalid("invalid restart policy %.100q: want no, always, unless-stopped, on-failure or on-failure:ATTEMPTS", text)
		}
		p = servicestate.RestartPolicy{When: servicestate.OnFailure, Attempts: uint32(n)}
	}
	return p, nil
}

func restartText(p servicestate.RestartPolicy) string {
	switch p.When {
	case servicestate.Never:
		return "no"
	case servicestate.OnFailure:
		return strings.TrimSuffix(fmt.Sprint("on-failure:", p.Attempts), ":0")
	}
	return "always"
}

// describeApp is the reverse of setApp.
func describeApp(p *api.ServiceSpec, v *servicestate.Version) {
	p.Entrypoint, p.MaxCpus, p.MaxMemory, p.Restart = v.Spec.Entrypoint, v.Spec.MaxCPUs, v.Spec.MaxMemory, restartText(v.Restart)
	for _, d := range v.DependsOn {
		p.DependsOn = append(p.DependsOn, &api.ServiceDependency{Service: d.Service, Condition: api.ServiceDependency_Condition(d.Condition),
			Optional: d.Optional, Restart: d.Restart})
	}
	if v.App.Name == "" {
		return
	}
	p.App = &api.ServiceMembership{Name: v.App.Name, Service: v.App.Service, NetworkOf: v.App.NetworkOf}
	for _, n := range v.App.Networks {
		p.App.Networks = append(p.App.Networks, &api.ServiceAttachment{Name: n.Name, Aliases: n.Aliases, Internal: n.Internal})
	}
}

// appSettings continues settings.
func appSettings(v *servicestate.Version) [][2]string {
	note := func(set bool, text string) string {
		if set {
			return ", " + text
		}
		return ""
	}
	var networks, dependencies []string
	for _, n := range v.App.Networks {
		networks = append(networks, fmt.Sprintf("%s (as %s%s)", n.Name, strings.Join(n.Aliases, " "), note(n.Internal, "internal")))
	}
	for _, d := range v.DependsOn {
		condition := strings.ToLower(api.ServiceDependency_Condition(d.Condition).String())
		dependencies = append(dependencies, fmt.Sprintf("%s (%s%s%s)", d.Service, condition, note(d.Optional, "optional"), note(d.Restart, "restart")))
	}
	return [][2]string{{"entrypoint", fmt.Sprintf("%q", v.Spec.Entrypoint)}, {"restart", restartText(v.Restart)},
		{"cpu limit", fmt.Sprint(v.Spec.MaxCPUs)}, {"memory limit", units.Size(v.Spec.MaxMemory).String()},
		{"networks", fmt.Sprint(networks)}, {"network of", cmp.Or(v.App.NetworkOf, "none")}, {"depends on", fmt.Sprint(dependencies)}}
}

// joinApp checks that v may follow the current version of s, and completes its dependencies.
func (sv *Server) joinApp(s *servicestate.Service, v *servicestate.Version) error {
	switch was := s.Current.App; {
	case s.Mod == 0, was.Name == v.App.Name && was.Service == v.App.Service:
	case was.Name == "":
		return errs.E(errs.Exists, "", "", "service %q exists, and is no part of an application", s.Name).WithRemedy("unum apply --name OTHER")
	default:
		return errs.E(errs.Exists, "", "", "service %q exists as %q of application %q", s.Name, was.Service, was.Name)
	}
	for i, d := range v.DependsOn {
		switch peer, err := servicestate.Get(sv.cfg.State.View(), d.Service); {
		case err == nil:
			v.DependsOn[i].Version = cmp.Or(d.Version, peer.Current.Number)
		case !errs.Has(err, errs.NotFound):
			return err
		}
	}
	return nil
}

// reasonsToRepeat says why an apply starts a service again although v has its current settings.
func reasonsToRepeat(s *servicestate.Service, v *servicestate.Version) (lines []string) {
	was := &s.Current
	switch {
	case was.Run.Finished > 0:
		return []string{"runs again: it has exited"}
	case was.Failed && was.App.Name != "": // its dependents would give up at once
		return []string{"starts again: it has failed"}
	case gatewayNames(v) != nil && mountedBy(was).Host == 0: // release 0.4 has created it
		return []string{"starts again: host-gateway ties it to one node"}
	}
	for i, d := range v.DependsOn {
		if d.Version != was.DependsOn[i].Version && (d.Restart || !was.Run.Released && !was.Proven) {
			lines = append(lines, "starts again: "+d.Service+" has another version")
		}
	}
	return lines
}

func setSource(s *servicestate.Service, p *api.AppSource) error {
	if p == nil {
		return nil
	}
	s.Source = servicestate.Source{Dir: p.Dir, Files: p.Files, EnvFiles: p.EnvFiles, Profiles: p.Profiles, Services: p.Services, Stamp: p.Stamp,
		Volumes: p.Volumes}
	if size := len(wire.MustMarshal(s.Source)); size > maxSource {
		return errs.E(errs.TooLarge, "", "", "the names of the application's files and services take %d bytes; the limit is %d", size, maxSource)
	}
	return nil
}

func describeSource(s *servicestate.Source) *api.AppSource {
	return &api.AppSource{Dir: s.Dir, Files: s.Files, EnvFiles: s.EnvFiles, Profiles: s.Profiles, Services: s.Services, Stamp: s.Stamp,
		Volumes: s.Volumes}
}

// withoutSecrets returns a copy of s that does not need the secrets which a dry run only plans to set.
func withoutSecrets(s *servicestate.Service, planned []string) *servicestate.Service {
	c := s.Clone()
	c.Current.Spec.Secrets = slices.DeleteFunc(slices.Clone(c.Current.Spec.Secrets), func(name string) bool { return slices.Contains(planned, name) })
	return c
}
