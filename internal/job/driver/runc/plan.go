package runc

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/shim"
)

// plan is a container that this node can run.
type plan struct {
	monitor.Plan
	program jobapi.Program
	plain   bool // it has no options and no mounts
	origin  origin

	init         string // the path of process 1, if that is not the program
	capabilities []string
	rlimits      []specs.POSIXRlimit
	devices      []container.Device
}

// plan returns nil if the job is to run without runc. The error is a *driver.StartError.
func (d *Driver) plan(spec *driver.Spec) (*plan, error) {
	var l container.Launch
	if err := wire.Unmarshal(spec.Options, &l); err != nil {
		return nil, d.refusal(false, err)
	} else if spec.Root == nil || !spec.Root.Layered {
		return nil, d.refusal(false, errors.New("it has no image"))
	} else if err := l.Check(spec.User.UID == 0, spec.Network != nil); err != nil {
		return nil, d.refusal(false, err)
	}
	c := &plan{program: spec.Program, plain: l.Options.IsZero() && spec.Root.Mounts == nil,
		Plan: monitor.Plan{Image: spec.Root.Dir, Options: l.Options, Secrets: spec.Secrets, Home: spec.Program.Getenv("HOME"),
			User: spec.User, PrivateNetwork: spec.Network != nil, OneOff: l.OneOff != ""}}
	if err := c.findRuntime(d.Dir); err != nil && l.Options.IsZero() {
		return nil, nil
	} else if err = cmp.Or(err, c.findInit(), c.findDevices(), c.chooseCapabilities(), c.chooseLimits()); err != nil {
		return nil, d.refusal(true, err)
	}
	if !l.Options.Confined {
		c.Shared = d.Mount
	} else if user, _, _ := strings.Cut(l.Options.User, ":"); c.HasUserNamespace() && !shim.PulledByRoot(c.Image) && user != fmt.Sprint(c.User.UID) {
		c.Subordinate.First, c.Subordinate.Count = container.Subordinate(l.Owner)
	}
	c.origin = origin{Service: l.Name, Owner: l.Owner, Image: c.Image, UID: c.User.UID, GID: c.User.GID, Subordinate: c.Subordinate.First}
	if spec.Root.Mounts != nil {
		c.Mounts = new(*spec.Root.Mounts)
		c.Mounts.Subordinate = c.Subordinate
		c.Mounts.Service = cmp.Or(l.OneOff, c.Mounts.Service) // a new name would leave a marker of another writer in each volume
	}
	c.Options.Hostname = cmp.Or(c.Options.Hostname, l.Name[:min(len(l.Name), container.MaxHostname)])
	d.addNames(c, spec)
	return c, nil
}

func (c *plan) findRuntime(data string) (err error) {
	if most, err := os.ReadFile("/proc/sys/user/max_user_namespaces"); c.HasUserNamespace() && (err != nil || string(most) == "0\n") {
		return errors.New("an ordinary user's container needs user namespaces (sysctl user.max_user_namespaces)")
	}
	c.Runc, err = Find()
	return cmp.Or(err, CheckDisk(data))
}

func (c *plan) findInit() (err error) {
	if c.Options.Init {
		c.init, err = FindInit()
	}
	return err
}

const tunDevice = "/dev/net/tun"

func (c *plan) findDevices() (err error) {
	c.devices, err = container.ParseAll(c.Options.Devices, container.ParseDevice)
	for _, d := range c.devices {
		if st, err := os.Stat(d.Source); err != nil || st.Mode()&(os.ModeDevice|os.ModeDir) == 0 {
			return fmt.Errorf("the node has no device %s", d.Source)
		}
	}
	// Under Docker, VPN clients create this device themselves. One that a container creates here does not work.
	if _, missing := os.Stat(tunDevice); missing == nil && c.PrivateNetwork && !c.Options.Privileged && container.Names(c.Options.CapAdd, "NET_ADMIN") {
		c.devices = slices.Insert(c.devices, 0, container.Device{Source: tunDevice, Target: tunDevice})
	}
	return err
}

func holds(capability int) bool {
	has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(capability), 0, 0, 0)
	return has == 1
}

// chooseCapabilities omits those that the daemon lacks, unless the container names them.
func (c *plan) chooseCapabilities() error {
	for number, name := range container.AllCapabilities() {
		switch {
		case !c.Options.Grants(name):
		case holds(number):
			c.capabilities = append(c.capabilities, "CAP_"+name)
		case container.Names(c.Options.CapAdd, name):
			return fmt.Errorf("the daemon lacks the capability %s", name)
		}
	}
	return nil
}

// defaultFiles is the most open files that a container gets without asking.
const defaultFiles = 1 << 20

// chooseLimits starts from the job's resource limits, above which only root may go.
func (c *plan) chooseLimits() error {
	asked, err := container.ParseAll(c.Options.Ulimits, container.ParseUlimit)
	for resource, name := range container.Resources {
		var own unix.Rlimit
		if err := unix.Getrlimit(resource, &own); err != nil {
			return err
		}
		limit := own
		for _, l := range c.program.Rlimits {
			if l.Resource == resource {
				limit = unix.Rlimit{Cur: min(l.Cur, own.Max), Max: min(l.Max, own.Max)}
			}
		}
		most := limit.Max
		if c.User.UID == 0 && holds(unix.CAP_SYS_RESOURCE) {
			most = unix.RLIM_INFINITY
		} else if c.User.UID == 0 {
			most = own.Max
		}
		if resource == unix.RLIMIT_NOFILE {
			limit.Cur = min(limit.Max, defaultFiles)
		}
		if i := slices.IndexFunc(asked, func(u container.Ulimit) bool { return u.Resource == resource }); i >= 0 {
			if limit = (unix.Rlimit{Cur: asked[i].Soft, Max: asked[i].Hard}); limit.Max > most {
				return fmt.Errorf("the ulimit %s exceeds %d, which is the most that its user gets there", name, most)
			}
		}
		c.rlimits = append(c.rlimits, specs.POSIXRlimit{Type: "RLIMIT_" + strings.ToUpper(name), Soft: limit.Cur, Hard: limit.Max})
	}
	return err
}

// addNames chooses the container's hosts file and resolver.
func (d *Driver) addNames(c *plan, spec *driver.Spec) {
	if provider, ok := spec.Provider.(*task); ok && provider.Nested() {
		c.NamesFrom = provider.layer
		return
	}
	extra, _ := container.ParseAll(c.Options.ExtraHosts, container.ParseHost) // they have been checked
	for _, h := range extra {
		c.Hosts += fmt.Sprintf("%v\t%s\n", h.Address, h.Name)
	}
	if n := spec.Network; n != nil && n.Member != nil {
		c.Hosts, c.Resolver = jobnet.HostsFile(n.Member, c.Options.Hostname)+c.Hosts, jobnet.ResolvConf(n.Member)
		return
	}
	resolver, _ := os.ReadFile("/etc/resolv.conf") // the container then has none either
	c.Hosts, c.Resolver = c.Hosts+"127.0.1.1\t"+c.Options.Hostname+"\n", string(resolver)
	for _, path := range []string{"/etc/hosts", filepath.Join(d.Dir, jobstate.HostsFile)} {
		if st, err := os.Stat(path); err == nil && st.Size() > 0 {
			c.MoreHosts = path
		}
	}
}
