package serviceapi

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// ContainerFromAPI converts options, which may be nil. It does not check them.
func ContainerFromAPI(p *api.ContainerOptions) container.Options {
	if p == nil {
		return container.Options{}
	}
	h := p.Health
	o := container.Options{Confined: p.Confined, Hostname: p.Hostname, User: p.User, GroupAdd: p.GroupAdd,
		CapAdd: p.CapAdd, CapDrop: p.CapDrop, Privileged: p.Privileged, Devices: p.Devices, SecurityOptions: p.SecurityOptions,
		ReadOnly: p.ReadOnly, Init: p.Init, TTY: p.Tty, StdinOpen: p.StdinOpen, ShmSize: p.ShmSize, Sysctls: p.Sysctls, Ulimits: p.Ulimits,
		PidsLimit: p.PidsLimit, StopSignal: p.StopSignal, ExtraHosts: p.ExtraHosts, EngineSockets: p.EngineSockets,
		Health: container.Health{Test: h.GetTest(), Interval: h.GetInterval().AsDuration(), Timeout: h.GetTimeout().AsDuration(),
			StartPeriod: h.GetStartPeriod().AsDuration(), StartInterval: h.GetStartInterval().AsDuration(), Retries: h.GetRetries()}}
	for _, f := range p.SecretFiles {
		o.SecretFiles = append(o.SecretFiles, container.SecretFile{Secret: f.Secret, Target: f.Target, UID: f.Uid, GID: f.Gid, Mode: f.Mode})
	}
	return o
}

// ContainerToAPI is the reverse of ContainerFromAPI.
func ContainerToAPI(o *container.Options) *api.ContainerOptions {
	if o.IsZero() {
		return nil
	}
	h := &o.Health
	p := &api.ContainerOptions{Confined: o.Confined, Hostname: o.Hostname, User: o.User, GroupAdd: o.GroupAdd,
		CapAdd: o.CapAdd, CapDrop: o.CapDrop, Privileged: o.Privileged, Devices: o.Devices, SecurityOptions: o.SecurityOptions,
		ReadOnly: o.ReadOnly, Init: o.Init, Tty: o.TTY, StdinOpen: o.StdinOpen, ShmSize: o.ShmSize, Sysctls: o.Sysctls, Ulimits: o.Ulimits,
		PidsLimit: o.PidsLimit, StopSignal: o.StopSignal, ExtraHosts: o.ExtraHosts, EngineSockets: o.EngineSockets,
		Health: &api.HealthCommand{Test: h.Test, Interval: durationpb.New(h.Interval), Timeout: durationpb.New(h.Timeout),
			StartPeriod: durationpb.New(h.StartPeriod), StartInterval: durationpb.New(h.StartInterval), Retries: h.Retries}}
	for _, f := range o.SecretFiles {
		p.SecretFiles = append(p.SecretFiles, &api.SecretFile{Secret: f.Secret, Target: f.Target, Uid: f.UID, Gid: f.GID, Mode: f.Mode})
	}
	return p
}

// containerOf returns the checked options of a specification.
func containerOf(p *api.ServiceSpec) (container.Options, error) {
	o := ContainerFromAPI(p.Container)
	if p.Image == "" && !o.IsZero() {
		return o, invalid("container settings need an image")
	}
	for _, f := range o.SecretFiles {
		if !slices.Contains(p.Secrets, f.Secret) {
			return o, invalid("%.100q is not among the service's secrets", f.Secret)
		}
	}
	return o, o.Check()
}

// setContainer makes a launch with an image a container's. Its user and network are final.
func (sv *Server) setContainer(s *servicestate.Service, v *servicestate.Version, l *proto.Launch) error {
	c := container.Launch{Options: v.Spec.Container, Name: s.Name, Owner: l.UID}
	if l.Root.Layered() && l.Driver == "" {
		l.Driver, l.Options = container.Driver, wire.MustMarshal(c)
	} else if l.Root != nil && !c.Options.IsZero() { // a dry run has no root
		return invalid("container settings need an image from a registry")
	}
	if err := c.Check(l.UID == 0, l.Net != nil); err != nil || !c.Options.Confined {
		return err
	}
	return container.CheckSubordinate(l.UID, sv.cfg.People().Name)
}

// containerDifferences describes how two sets of options differ. It hides the health command, which often has a password.
func containerDifferences(was, now *container.Options) (lines []string) {
	before := containerSettings(was)
	for i, setting := range containerSettings(now) {
		if setting != before[i] {
			lines = append(lines, setting[0]+": "+before[i][1]+" -> "+setting[1])
		}
	}
	if !slices.Equal(was.Health.Test, now.Health.Test) {
		lines = append(lines, "health-cmd: changed")
	}
	return lines
}

func containerSettings(o *container.Options) [][2]string {
	h, plain, quote := &o.Health, fmt.Sprint, func(x any) string { return fmt.Sprintf("%q", x) }
	var files []string
	for _, f := range o.SecretFiles {
		files = append(files, fmt.Sprintf("%s at %s, %d:%d, %#o", f.Secret, f.Target, f.UID, f.GID, f.Mode))
	}
	return [][2]string{{"confine", plain(o.Confined)}, {"hostname", quote(o.Hostname)}, {"container-user", quote(o.User)},
		{"group-add", quote(o.GroupAdd)}, {"cap-add", quote(o.CapAdd)}, {"cap-drop", quote(o.CapDrop)}, {"privileged", plain(o.Privileged)},
		{"devices", quote(o.Devices)}, {"security-opt", quote(o.SecurityOptions)}, {"read-only", plain(o.ReadOnly)}, {"init", plain(o.Init)},
		{"tty", plain(o.TTY)}, {"stdin-open", plain(o.StdinOpen)}, {"shm-size", units.Size(o.ShmSize).String()}, {"sysctls", quote(o.Sysctls)},
		{"ulimits", quote(o.Ulimits)}, {"pids-limit", plain(o.PidsLimit)}, {"stop-signal", quote(o.StopSignal)},
		{"secret-files", quote(files)}, {"extra-hosts", quote(o.ExtraHosts)}, {"docker-socket", quote(o.EngineSockets)},
		{"health-interval", plain(h.Interval)}, {"health-cmd-timeout", plain(h.Timeout)}, {"health-start-period", plain(h.StartPeriod)},
		{"health-start-interval", plain(h.StartInterval)}, {"health-retries", plain(h.Retries)}}
}
