package engine

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/docker/go-units"
	docker "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// logDriver is the name of Docker's driver whose logs, like Unum's, can be read only through the API.
	logDriver = "local"
	// maxExposed bounds the ports that are shown of a container's exposed ranges.
	maxExposed = 1024
)

// find returns the container with the ID, the name or the beginning of an ID that the call names.
func (s *socket) find(c *call) (*replica, error) {
	for _, matches := range []func(*replica) bool{
		func(r *replica) bool { return r.id == c.subject },
		func(r *replica) bool { return r.name == c.subject },
		// Programs look themselves up by their host name, which under Docker is the short ID.
		func(r *replica) bool { return r.job.ID == s.job && r.version.Spec.Container.Hostname == c.subject },
		func(r *replica) bool { return strings.HasPrefix(r.id, c.subject) },
	} {
		switch found := keep(s.tenant.containers(), matches); {
		case len(found) == 1:
			return found[0], nil
		case len(found) > 1:
			return nil, invalid("%d containers match %.100q; use a full ID", len(found), c.subject)
		}
	}
	return nil, errs.E(errs.NotFound, "", "", "No such container: %.200s", c.subject) // clients look for Docker's words
}

// keep returns a new slice with the items that match.
func keep[T any](items []T, matches func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !matches(item) })
}

func (s *socket) listContainers(c *call) error {
	filters, err := parseFilters(c.query.Get("filters"))
	if err != nil {
		return err
	}
	names, err := compilePatterns(filters["name"])
	if err != nil {
		return err
	}
	matches, err := criteria[*replica]{
		"id": func(r *replica, v string) bool { return strings.HasPrefix(r.id, v) },
		"name": func(r *replica, v string) bool {
			return names[v].MatchString(r.name) || names[v].MatchString("/"+r.name)
		},
		"label":  func(r *replica, v string) bool { return hasLabel(r.labels, v) },
		"status": func(r *replica, v string) bool { return string(r.state()) == v },
		"health": func(r *replica, v string) bool { return string(r.healthStatus()) == v },
		"exited": func(r *replica, v string) bool {
			return r.state() == docker.StateExited && fmt.Sprint(r.exitCode()) == v
		},
		"ancestor": func(r *replica, v string) bool { return isImage(r.version.Spec.Image, v) || r.version.AppImage == v },
		"network":  (*replica).inNetwork,
	}.matcher(filters)
	if err != nil {
		return err
	}
	limit, err := strconv.Atoi(cmp.Or(c.query.Get("limit"), "0"))
	if err != nil {
		return invalid("invalid limit %.100q: want a number", c.query.Get("limit"))
	}
	all := c.flag("all") || limit > 0 || len(filters["status"]) > 0
	found := keep(s.tenant.containers(), func(r *replica) bool {
		return (all || r.running() || r.state() == docker.StateRestarting) && matches(r)
	})
	slices.SortStableFunc(found, func(a, b *replica) int { return cmp.Compare(b.job.Start, a.job.Start) })
	if limit > 0 {
		found = found[:min(len(found), limit)]
	}
	return sendList(c, found, (*replica).summary)
}

func (s *socket) inspectContainer(c *call) error {
	r, err := s.find(c)
	if err != nil {
		return err
	}
	return c.send(r.inspect())
}

func (c *replica) summary() docker.Summary {
	s := docker.Summary{ID: c.id, Names: []string{"/" + c.name}, Image: c.version.Spec.Image, ImageID: c.version.AppImage,
		Command: strings.Join(c.argv(), " "), Created: c.job.Start / int64(time.Second), Ports: []docker.PortSummary{}, Labels: c.labels,
		State: c.state(), Status: c.statusText(), Health: &docker.HealthSummary{Status: c.healthStatus()}, Mounts: c.mounts(),
		NetworkSettings: &docker.NetworkSettingsSummary{Networks: c.endpoints()}}
	s.HostConfig.NetworkMode = c.networkMode()
	ports := c.ports()
	for _, port := range slices.SortedFunc(maps.Keys(ports), func(a, b network.Port) int {
		return cmp.Or(cmp.Compare(a.Num(), b.Num()), cmp.Compare(a.Proto(), b.Proto()))
	}) {
		if len(ports[port]) == 0 {
			s.Ports = append(s.Ports, docker.PortSummary{PrivatePort: port.Num(), Type: string(port.Proto())})
		}
		for _, b := range ports[port] {
			public, _ := strconv.ParseUint(b.HostPort, 10, 16) // ports has printed it
			s.Ports = append(s.Ports, docker.PortSummary{IP: b.HostIP, PrivatePort: port.Num(), PublicPort: uint16(public), Type: string(port.Proto())})
		}
	}
	return s
}

// inspect shows the variables that unum service list shows, and so neither secrets nor those that Unum or the image adds.
func (c *replica) inspect() docker.InspectResponse {
	spec, o, state := &c.version.Spec, &c.version.Spec.Container, c.state()
	r := docker.InspectResponse{ID: c.id, Name: "/" + c.name, Created: timeText(c.job.Start), Image: c.version.AppImage, Platform: "linux", Args: []string{},
		RestartCount: int(c.service.Restarts.Count), Mounts: c.mounts(),
		State: &docker.State{Status: state, Running: state == docker.StateRunning, Restarting: state == docker.StateRestarting, ExitCode: c.exitCode(),
			OOMKilled: c.job.Cause == jobstate.OverMemory, StartedAt: timeText(c.job.Start), FinishedAt: timeText(c.job.End)},
		Config: &docker.Config{Hostname: o.Hostname, User: o.User, Tty: o.TTY, OpenStdin: o.StdinOpen, Image: spec.Image, Labels: c.labels,
			Env: texts(spec.Env), Cmd: texts(spec.Command), Entrypoint: texts(spec.Entrypoint), WorkingDir: string(spec.Dir), ExposedPorts: network.PortSet{}},
		HostConfig: &docker.HostConfig{NetworkMode: docker.NetworkMode(c.networkMode()), RestartPolicy: restartPolicy(c.version.Restart),
			Privileged: o.Privileged, ReadonlyRootfs: o.ReadOnly, LogConfig: docker.LogConfig{Type: logDriver}, PortBindings: network.PortMap{},
			Resources: docker.Resources{Memory: int64(spec.MaxMemory), NanoCPUs: int64(spec.MaxCPUs * float64(time.Second))}},
		NetworkSettings: &docker.NetworkSettings{Ports: c.ports(), Networks: c.endpoints()}}
	if argv := c.argv(); len(argv) > 0 {
		r.Path, r.Args = argv[0], argv[1:]
	}
	if health := c.healthStatus(); health != docker.NoHealthcheck {
		r.State.Health = &docker.Health{Status: health, Log: []*docker.HealthcheckResult{}}
	}
	for port, bindings := range r.NetworkSettings.Ports {
		if r.Config.ExposedPorts[port] = struct{}{}; len(bindings) > 0 {
			r.HostConfig.PortBindings[port] = bindings
		}
	}
	return r
}

func texts(words [][]byte) []string {
	all := []string{}
	for _, word := range words {
		all = append(all, string(word))
	}
	return all
}

// toTime converts Unix nanoseconds, of which 0 means an unknown time.
func toTime(nanoseconds int64) time.Time {
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanoseconds).UTC()
}

func timeText(nanoseconds int64) string { return toTime(nanoseconds).Format(time.RFC3339Nano) }

func restartPolicy(p servicestate.RestartPolicy) docker.RestartPolicy {
	switch p.When {
	case servicestate.Never:
		return docker.RestartPolicy{Name: docker.RestartPolicyDisabled}
	case servicestate.OnFailure:
		return docker.RestartPolicy{Name: docker.RestartPolicyOnFailure, MaximumRetryCount: int(p.Attempts)}
	}
	return docker.RestartPolicy{Name: docker.RestartPolicyAlways}
}

// statusText is the column STATUS of docker ps, which some programs parse.
func (c *replica) statusText() string {
	ago := ""
	if c.job.End != 0 {
		ago = " " + units.HumanDuration(time.Since(toTime(c.job.End))) + " ago"
	}
	switch c.state() {
	case docker.StateRunning:
		notes := map[docker.HealthStatus]string{docker.Starting: " (health: starting)", docker.Healthy: " (healthy)", docker.Unhealthy: " (unhealthy)"}
		return "Up " + units.HumanDuration(time.Since(toTime(c.job.Start))) + notes[c.healthStatus()]
	case docker.StateRestarting:
		return fmt.Sprintf("Restarting (%d)%s", c.exitCode(), ago)
	case docker.StateExited:
		return fmt.Sprintf("Exited (%d)%s", c.exitCode(), ago)
	}
	return "Created"
}

func (c *replica) argv() []string {
	if l, err := controller.Launch(c.version); err == nil {
		return texts(l.Program.Argv)
	}
	return nil
}

func (c *replica) mounts() []docker.MountPoint {
	list, _ := mounts.ParseAll(c.version.Spec.Mounts) // they were checked before they were stored
	all := []docker.MountPoint{}
	for _, m := range list {
		point := docker.MountPoint{Type: mount.Type(m.Kind), Source: m.Source, Destination: m.Target, RW: !m.ReadOnly}
		if point.Type == mount.TypeVolume {
			point.Name, point.Source = m.Source, ""
		}
		all = append(all, point)
	}
	return all
}

// ports returns the exposed ports, with the bindings of those that are published.
func (c *replica) ports() network.PortMap {
	all := network.PortMap{}
	for _, text := range slices.Concat(c.metadata.Exposed, c.metadata.ImageExposed) {
		if ports, err := network.ParsePortRange(text); err == nil {
			for port := range ports.All() {
				if len(all) == maxExposed {
					break
				}
				all[port] = nil
			}
		}
	}
	for _, p := range c.version.Ports {
		protocol := network.TCP
		if p.UDP {
			protocol = network.UDP
		}
		port, _ := network.PortFrom(p.Target, protocol) // it fails only without a protocol
		all[port] = append(all[port], network.PortBinding{HostIP: cmp.Or(p.Binding().Addr, netip.IPv4Unspecified()), HostPort: fmt.Sprint(p.Public)})
	}
	return all
}
