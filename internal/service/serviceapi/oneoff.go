package serviceapi

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/rollout"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// oneOffName returns a new name for a one-off container of a service.
func oneOffName(service string) string {
	suffix := "-run-" + strings.ToLower(rand.Text()[:8])
	return strings.TrimRight(service[:min(len(service), container.MaxHostname-1-len(suffix))], "-") + suffix
}

// createOneOff records the temporary service of a one-off container, and returns monitor.Attach.Arguments.
func (sv *Server) createOneOff(ctx context.Context, name string, start *api.ExecStart) (arguments int, err error) {
	err = sv.attempt(ctx, func(ctx context.Context) error {
		of, err := sv.Managed(ctx, start.Service, false)
		if err != nil {
			return err
		}
		if _, err := execUser(ctx, of); err != nil {
			return err
		}
		l, err := controller.Launch(&of.Current)
		if err != nil {
			return err
		}
		argv := l.Program.Argv
		l.Program.Argv, arguments = oneOffArgv(argv, of.Current.Spec.Entrypoint, start)
		others, err := sv.siblings(of, &api.PutServiceRequest{})
		if err != nil {
			return err
		}
		duplicate := repeatsCommand(argv, l.Program.Argv, arguments)
		if err := checkOneOff(of, l, duplicate, others); err != nil {
			return err
		}
		s, err := sv.deriveOneOff(of, name, l, duplicate, start)
		if err != nil {
			return err
		}
		if err := sv.check(ctx, &servicestate.Service{}, s, siblings{}); err != nil {
			return err
		}
		if err := sv.cfg.Secure(ctx, clock.Now()); err != nil { // the command may read what its caller has just written
			return errs.Wrap(err, "flush this node's files", "")
		}
		return sv.store(ctx, "run a one-off container", s)
	})
	return arguments, err
}

// oneOffArgv combines the command line of a service with a caller's command and entry point, as Docker does. Only a
// container's monitor knows the image's entry point. It belongs before the last arguments words, unless that number is 0.
func oneOffArgv(service, serviceEntrypoint [][]byte, start *api.ExecStart) (argv [][]byte, arguments int) {
	argv = slices.Clone(serviceEntrypoint)
	switch {
	case len(start.Entrypoint) > 0:
		argv = byteWords(start.Entrypoint)
	case len(start.Argv) == 0:
		return service, 0
	case len(argv) == 0:
		arguments = len(start.Argv)
	}
	if len(argv) > 0 && len(argv[0]) == 0 { // an empty entry point means none
		argv = argv[1:]
	}
	return append(argv, byteWords(start.Argv)...), arguments
}

// repeatsCommand reports whether the results of oneOffArgv are the command line of a service. It takes any beginning of
// that for the image's entry point.
func repeatsCommand(service, argv [][]byte, arguments int) bool {
	if arguments > 0 {
		service = service[max(len(service)-arguments, 0):]
	}
	return slices.EqualFunc(service, argv, bytes.Equal)
}

func byteWords(words []string) (out [][]byte) {
	for _, word := range words {
		out = append(out, []byte(word))
	}
	return out
}

// checkOneOff refuses a launch that cannot run as a one-off container of a service, or that could damage its data.
// duplicate says that the launch has the service's own command.
func checkOneOff(of *servicestate.Service, l *proto.Launch, duplicate bool, others siblings) error {
	v := &of.Current
	switch {
	case of.Removing:
		return errRemoving(of)
	case of.OneOff != "":
		return errOneOff(of)
	case l.Driver != container.Driver:
		return errs.E(errs.NotSupported, "", "", "service %q is not a container", of.Name).WithRemedy("unum run")
	case len(l.Program.Argv) == 0:
		return invalid("the command is missing")
	case slices.ContainsFunc(l.Program.Argv, func(word []byte) bool { return slices.Contains(word, 0) }):
		return invalid("the command contains a NUL byte")
	case v.Writer == "":
		return nil
	}
	for _, r := range of.Replicas {
		if other := of.VersionOf(&r); other != nil && other.Writer != "" && other.Writer != v.Writer {
			return errs.E(errs.Busy, "", "", "another image of service %s still uses its volumes", of.Name).WithRemedy("wait until its update has ended")
		}
	}
	switch {
	case !duplicate, of.Wanted > 1:
		return nil
	case of.MayRun():
		return errs.E(errs.Busy, "", "", "service %s already runs this command, and a second copy could damage the files in its volumes", of.Name).
			WithRemedy("give another command, or stop the application first")
	}
	return others.checkNoDuplicate(of)
}

// startsSoleWriter reports whether a change starts the only replica of a service with writable mounts.
func startsSoleWriter(was, s *servicestate.Service) bool {
	starts := s.Needed() > 0 && (was.Needed() == 0 || s.Current.Number != was.Current.Number)
	return starts && s.Wanted == 1 && s.Current.Writer != "" && s.OneOff == ""
}

// checkNoDuplicate fails if a one-off container runs the command of one of a service's versions.
func (others siblings) checkNoDuplicate(s *servicestate.Service) error {
	for _, o := range others.staying {
		if o.OneOff != s.Name || !o.MayRun() {
			continue
		}
		command := o.Current.Spec.Command
		for _, v := range s.Versions() {
			if l, err := controller.Launch(v); err == nil && repeatsCommand(l.Program.Argv, command, len(command)) { // old versions have no launch
				return errs.E(errs.Busy, "", "", "the one-off container %s runs the command of service %s, and a second copy could damage the files in its volumes", o.Name, s.Name).
					WithRemedy("wait for its end, or run unum service remove %s", o.Name)
			}
		}
	}
	return nil
}

func errOneOff(s *servicestate.Service) error {
	return errs.E(errs.Invalid, "", "", "%s is a one-off container of service %s, so it can only be removed", s.Name, s.OneOff)
}

// deriveOneOff returns a temporary service that runs l once, with the settings of another. It is in that service's networks,
// but under its own name and address, and is no member of the application. It has neither ports nor a health check.
// duplicate is as for checkOneOff.
func (sv *Server) deriveOneOff(of *servicestate.Service, name string, l *proto.Launch, duplicate bool, start *api.ExecStart) (*servicestate.Service, error) {
	s, was := &servicestate.Service{Name: name, Owner: of.Owner, OneOff: of.Name, Wanted: 1, SeesClients: true}, &of.Current
	v := servicestate.Version{Spec: was.Spec, Network: was.Network, HostNetwork: was.HostNetwork, Grace: was.Grace, HealthTimeout: was.HealthTimeout,
		Restart: servicestate.RestartPolicy{When: servicestate.Never}}
	v.Spec.Command, v.Spec.Entrypoint, v.Spec.Env = l.Program.Argv, nil, nil // they are only shown
	if duplicate && was.Writer != "" && of.Wanted <= 1 {                     // another start may have passed its check at the same moment
		v.Holds = []string{servicestate.DataHold(of.Name)}
	}
	v.App.NetworkOf = was.App.NetworkOf
	for _, n := range was.App.Networks {
		v.App.Networks = append(v.App.Networks, servicestate.Attachment{Name: n.Name, Aliases: []string{name}, Internal: n.Internal})
	}
	for _, d := range was.DependsOn {
		if d.Version = 0; !start.NoDependencies || d.Service == was.App.NetworkOf {
			v.DependsOn = append(v.DependsOn, d)
		}
	}
	if l.Net != nil && l.Net.Member != nil {
		others, err := sv.siblings(s, &api.PutServiceRequest{})
		if err != nil {
			return nil, err
		}
		v.Network.Address, v.Network.Static = jobnet.ServiceAddress(name, others.addresses()), nil
		l.Net.Member = new(v.Network)
	}
	var c container.Launch
	if err := wire.Unmarshal(l.Options, &c); err != nil {
		return nil, fmt.Errorf("read the container settings of service %s: %w", of.Name, err)
	}
	o := &c.Options
	o.Hostname, o.User, o.TTY, o.StdinOpen, o.Health = cmp.Or(o.Hostname, c.Name), cmp.Or(start.User, o.User), start.Tty, true, container.Health{}
	o.EngineSockets, v.Spec.Metadata = nil, nil // only the members of an application are served
	c.Name, c.OneOff = name, of.Name
	if err := cmp.Or(o.Check(), c.Check(l.UID == 0, l.Net != nil)); err != nil {
		return nil, err
	}
	l.Name, l.Options, v.Spec.Container = name, wire.MustMarshal(c), *o
	sv.SetLaunch(s, &v, l)
	v.Home = was.Home
	rollout.Update(s, v)
	return s, nil
}
