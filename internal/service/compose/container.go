package compose

import (
	"cmp"
	"fmt"
	"math"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/serviceapi"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// option adds the container options of one key, so that a mistake is reported at that key.
func (s *service) option(k key, part *api.ContainerOptions) {
	o := serviceapi.ContainerFromAPI(part)
	k.check(o.Check())
	proto.Merge(s.spec.Container, part)
}

func (s *service) container() {
	s.spec.Container = &api.ContainerOptions{Confined: true, Privileged: s.Privileged, ReadOnly: s.ReadOnly, Init: s.Init != nil && *s.Init,
		Tty: s.Tty, StdinOpen: s.StdinOpen, GroupAdd: s.GroupAdd, ShmSize: uint64(max(s.ShmSize, 0)),
		PidsLimit: uint32(min(max(s.PidsLimit, s.limits().Pids, 0), math.MaxUint32))}
	if s.Privileged {
		s.at("privileged").remark("the cgroups stay read-only, so neither systemd nor Docker runs in this container")
	}
	if s.StdinOpen {
		s.at("stdin_open").remark("the input stays open, but nothing can attach to it; use unum service exec")
	}
	if s.NetworkMode == "host" && s.Hostname == "" {
		s.at("network_mode").remark("the container's host name is %s, not its node's; set hostname if the program needs another", s.hostname())
	}
	s.option(s.at("hostname"), &api.ContainerOptions{Hostname: s.hostname()})
	s.option(s.at("user"), &api.ContainerOptions{User: s.User})
	s.option(s.at("cap_add"), &api.ContainerOptions{CapAdd: s.CapAdd})
	s.option(s.at("cap_drop"), &api.ContainerOptions{CapDrop: s.CapDrop})
	s.option(s.at("security_opt"), &api.ContainerOptions{SecurityOptions: s.SecurityOpt})
	s.option(s.at("stop_signal"), &api.ContainerOptions{StopSignal: s.StopSignal})
	for _, d := range s.Devices {
		s.option(s.at("devices").item(d.Source), &api.ContainerOptions{Devices: []string{d.Source + ":" + cmp.Or(d.Target, d.Source) + ":" + cmp.Or(d.Permissions, "rwm")}})
	}
	for name, value := range sorted(s.Sysctls) {
		s.option(s.at("sysctls").item(name), &api.ContainerOptions{Sysctls: []string{name + "=" + value}})
	}
	for name, u := range sorted(s.Ulimits) {
		s.option(s.at("ulimits").at(name), &api.ContainerOptions{Ulimits: []string{fmt.Sprintf("%s=%d:%d", name, cmp.Or(u.Single, u.Soft), cmp.Or(u.Single, u.Hard))}})
	}
}

func (s *service) hostname() string {
	return cmp.Or(s.Hostname, strings.Trim(strings.ReplaceAll(s.Name[:min(len(s.Name), maxLabel)], "_", "-"), "-."))
}

func (s *service) health() {
	s.spec.HealthTimeout = durationpb.New(servicestate.AppHealthTimeout)
	h := s.HealthCheck
	if h == nil {
		return
	}
	c := &api.HealthCommand{Test: h.Test, Interval: duration(h.Interval), Timeout: duration(h.Timeout),
		StartPeriod: duration(h.StartPeriod), StartInterval: duration(h.StartInterval)}
	if h.Retries != nil {
		c.Retries = uint32(min(*h.Retries, math.MaxUint32))
	}
	if h.Disable {
		c.Test = []string{"NONE"}
	}
	s.option(s.at("healthcheck"), &api.ContainerOptions{Health: c})
}
