package container

import (
	"cmp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// MaxHostname is the kernel's limit, in bytes.
const MaxHostname = 64

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

// ParseAll applies one of the Parse functions to a list.
func ParseAll[T any](list []string, parse func(string) (T, error)) (all []T, _ error) {
	for _, text := range list {
		x, err := parse(text)
		if err != nil {
			return nil, err
		}
		all = append(all, x)
	}
	return all, nil
}

func errorOf[T any](_ T, err error) error { return err }

// Check refuses options that are malformed.
func (o *Options) Check() error {
	if o.Hostname != "" && (!isName(o.Hostname) || len(o.Hostname) > MaxHostname) {
		return invalid("invalid host name %.100q: want up to %d letters, digits, dots and hyphens", o.Hostname, MaxHostname)
	}
	if strings.Count(o.User, ":") > 1 {
		return invalid("invalid user %.100q: want USER[:GROUP]", o.User)
	}
	for _, text := range slices.Concat(o.CapAdd, o.CapDrop) {
		if err := checkCapability(text); err != nil {
			return err
		}
	}
	for _, f := range o.SecretFiles {
		if !isTarget(f.Target) || f.Mode > 0o777 {
			return invalid("secret %.100q: want an absolute target and a mode of at most 0777", f.Secret)
		}
	}
	for _, target := range o.EngineSockets {
		if !isTarget(target) {
			return invalid("invalid path %.100q for Docker's socket: want an absolute path", target)
		}
	}
	return cmp.Or(errorOf(ParseAll(o.Devices, ParseDevice)), errorOf(ParseAll(o.Ulimits, ParseUlimit)),
		errorOf(ParseAll(o.Sysctls, ParseSysctl)), errorOf(ParseAll(o.ExtraHosts, ParseHost)),
		errorOf(ParseSignal(o.StopSignal)), errorOf(o.Security()), o.Health.Check())
}

// harmlessSysctls affect neither other containers nor the node.
var harmlessSysctls = []string{"net.core.somaxconn", "net.ipv4.ip_local_port_range", "net.ipv4.ip_unprivileged_port_start",
	"net.ipv4.tcp_syncookies", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_keepalive_intvl",
	"net.ipv4.tcp_keepalive_probes", "net.ipv6.conf.all.disable_ipv6", "net.ipv6.conf.default.disable_ipv6"}

// CheckOrdinary refuses valid options that only root's containers may have.
func (o *Options) CheckOrdinary() error {
	refuse := func(what string) error {
		return errs.E(errs.Permission, "", "", "only a container that runs as the node's root may %s", what)
	}
	switch s, _ := o.Security(); {
	case o.Privileged:
		return refuse("be privileged")
	case len(o.Devices) > 0:
		return refuse("have devices")
	case s.Unmasked:
		return refuse("have systempaths=unconfined")
	}
	for _, c := range AllCapabilities() {
		// The others would have no effect in a user namespace, or would widen what the kernel exposes.
		if o.Grants(c) && !slices.Contains(defaultCapabilities, c) && c != "SYS_PTRACE" && c != "DAC_READ_SEARCH" {
			return refuse("have the capability " + c)
		}
	}
	for _, text := range o.Sysctls {
		if s, _ := ParseSysctl(text); !slices.Contains(harmlessSysctls, s.Key) {
			return refuse("set " + s.Key)
		}
	}
	return nil
}

// CheckHostNetwork refuses valid options that need a private network.
func (o *Options) CheckHostNetwork() error {
	for _, text := range o.Sysctls {
		if s, _ := ParseSysctl(text); s.OfNetwork() {
			return invalid("the sysctl %s needs a private network, but the container uses its node's", s.Key)
		}
	}
	return nil
}
