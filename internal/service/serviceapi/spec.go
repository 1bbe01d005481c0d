package serviceapi

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func keyOf[T string | []byte](pair T) string {
	key, _, _ := strings.Cut(string(pair), "=")
	return key
}

// sortPairs orders KEY=VALUE pairs by key. Of two with one key, the later counts.
func sortPairs[T string | []byte](what string, pairs []T) (sorted []T, _ error) {
	byKey := map[string]T{}
	for _, p := range pairs {
		key := keyOf(p)
		if key == "" || len(key) == len(p) || strings.Contains(string(p), "\x00") {
			return nil, invalid("invalid %s %q: want KEY=VALUE", what, state.Cut(key, state.MaxText))
		}
		byKey[key] = p
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		sorted = append(sorted, byKey[key])
	}
	return sorted, nil
}

// fromAPI returns a version in canonical form, without its launch specification.
func fromAPI(p *api.ServiceSpec) (v servicestate.Version, err error) {
	v = servicestate.Version{Address: p.Address, Health: p.Health, HostNetwork: p.HostNetwork, Grace: DefaultGrace, HealthTimeout: p.HealthTimeout.AsDuration(),
		Spec: servicestate.Spec{Command: p.Command, Dir: p.Dir, Image: p.Image, User: p.User, CPUs: p.Cpus, Memory: p.Memory, Limit: p.Limit,
			Secrets: slices.Compact(slices.Sorted(slices.Values(p.Secrets)))}}
	if p.Grace != nil {
		v.Grace = p.Grace.AsDuration()
	}
	if v.Spec.Container, err = containerOf(p); err != nil {
		return v, err
	}
	if v.Spec.Patience, err = api.ToPatience(p.Patience); err != nil {
		return v, err
	}
	switch {
	case len(p.Command) == 0 && p.Image == "":
		return v, invalid("a service needs a command or an image")
	case slices.ContainsFunc(p.Command, func(word []byte) bool { return slices.Contains(word, 0) }):
		return v, invalid("the command contains a NUL byte")
	case len(p.Dir) > 0 && p.Dir[0] != '/':
		return v, invalid("the working directory must be an absolute path")
	case !(p.Cpus >= 0 && p.Cpus < jobapi.MaxCPUs):
		return v, invalid("invalid number of CPUs %v", p.Cpus)
	case p.Memory > 0 && p.Memory < minMemory:
		return v, invalid("%d bytes of memory are too few for a replica: want at least 1MiB, with a unit as in 512MiB", p.Memory)
	case p.Limit && p.Cpus == 0 && p.Memory == 0:
		return v, invalid("a limit needs CPUs, memory or both")
	}
	if p.Address != "" {
		address, err := netip.ParseAddr(p.Address)
		if err != nil {
			return v, invalid("invalid address %q: want an IP address such as 192.168.1.50", state.Cut(p.Address, state.MaxText))
		}
		v.Address = address.Unmap().String()
	}
	if v.Ports, err = Ports(p.Ports); err != nil {
		return v, err
	}
	if v.Network, err = networkFromAPI(p.Network); err != nil {
		return v, err
	}
	if err := setApp(&v, p); err != nil {
		return v, err
	}
	if err := setHosts(&v, p.Hosts); err != nil {
		return v, err
	}
	if v.Spec.Env, err = sortPairs("variable", p.Env); err == nil {
		v.Spec.Labels, err = sortPairs("label", p.Labels)
	}
	return v, err
}

// toAPI is the reverse of fromAPI. Without private, it omits what may hold a secret.
func toAPI(v *servicestate.Version, private bool) *api.ServiceSpec {
	s := &v.Spec
	p := &api.ServiceSpec{Command: s.Command, Dir: s.Dir, Image: s.Image, User: s.User, Cpus: s.CPUs, Memory: s.Memory, Limit: s.Limit, Labels: s.Labels,
		Address: v.Address, HostNetwork: v.HostNetwork, Grace: durationpb.New(v.Grace), HealthTimeout: durationpb.New(v.HealthTimeout),
		Patience: api.FromPatience(s.Patience)}
	p.Ports, p.Network = portsToAPI(v.Ports), networkToAPI(&v.Network)
	p.Hosts, p.Mounts = hostTexts(v), s.Mounts
	describeApp(p, v)
	if private {
		p.Container, p.Metadata = ContainerToAPI(&s.Container), metadataToAPI(s.Metadata)
		p.Env, p.Secrets, p.Health = s.Env, s.Secrets, v.Health
	}
	return p
}

// settings lists a version's settings except the variables, by their keys in a file for unum apply.
func settings(v *servicestate.Version) [][2]string {
	s, quote := &v.Spec, func(x any) string { return fmt.Sprintf("%q", x) }
	ports := api.PortTexts(portsToAPI(v.Ports))
	return [][2]string{{"image", quote(s.Image)}, {"command", quote(s.Command)}, {"dir", quote(s.Dir)}, {"user", quote(s.User)},
		{"ports", fmt.Sprint(ports)}, {"hosts", fmt.Sprint(hostTexts(v))}, {"address", quote(v.Address)}, {"host-network", fmt.Sprint(v.HostNetwork)},
		{"network", networkText(&v.Network)},
		{"health", quote(v.Health)}, {"health-timeout", healthTimeoutText(v)}, {"grace", v.Grace.String()}, {"patience", cmp.Or(s.Patience.String(), patience.Unset)},
		{"cpus", fmt.Sprint(s.CPUs)}, {"mem", units.Size(s.Memory).String()}, {"limit", fmt.Sprint(s.Limit)},
		{"mounts", quote(s.Mounts)}, {"labels", quote(s.Labels)}, {"secrets", quote(s.Secrets)}}
}

// healthTimeoutText tells a stated timeout from the default of the same length, which replaces no container.
func healthTimeoutText(v *servicestate.Version) string {
	if stated := servicestate.StatedHealthTimeout(v.App.Name, v.HealthTimeout); stated != v.HealthTimeout {
		return stated.String() + ", then replace"
	}
	return v.HealthTimeout.String()
}

// differences describes how v differs from was, which is zero for a new service. It shows no variable's value.
func differences(was, v *servicestate.Version) (lines []string) {
	if was.Number == 0 {
		was = &servicestate.Version{Grace: DefaultGrace, HealthTimeout: DefaultHealthTimeout}
	}
	before := append(settings(was), appSettings(was)...)
	for i, now := range append(settings(v), appSettings(v)...) {
		if now != before[i] && was.Number == 0 {
			lines = append(lines, now[0]+": "+now[1])
		} else if now != before[i] {
			lines = append(lines, now[0]+": "+before[i][1]+" -> "+now[1])
		}
	}
	lines = append(lines, containerDifferences(&was.Spec.Container, &v.Spec.Container)...)
	lines = append(lines, metadataDifferences(was.Spec.Metadata, v.Spec.Metadata)...)
	if old, now := rootOf(was), rootOf(v); was.Spec.Image == v.Spec.Image && now != "" && now != old {
		lines = append(lines, "image: its content has changed")
	}
	if old, now := mounts.Volumes(mountedBy(was).Mounts), mounts.Volumes(mountedBy(v).Mounts); len(lines) == 0 && rootOf(v) != "" && !slices.Equal(old, now) {
		lines = append(lines, fmt.Sprintf("volumes: %v -> %v", old, now)) // the image's own
	}
	old := map[string][]byte{}
	for _, e := range was.Spec.Env {
		old[keyOf(e)] = e
	}
	for _, e := range v.Spec.Env {
		if key := keyOf(e); old[key] == nil {
			lines = append(lines, api.Text("env: set "+key))
		} else if !bytes.Equal(old[key], e) {
			lines = append(lines, api.Text("env: change "+key))
		}
		delete(old, keyOf(e))
	}
	for _, key := range slices.Sorted(maps.Keys(old)) {
		lines = append(lines, api.Text("env: unset "+key))
	}
	return lines
}

// rootOf identifies the content of a version's image, or returns "".
func rootOf(v *servicestate.Version) string {
	if l, err := controller.Launch(v); err == nil && l.Root != nil {
		return filepath.Base(l.Root.Dir)
	}
	return ""
}
