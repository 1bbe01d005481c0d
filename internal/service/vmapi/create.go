package vmapi

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/serviceapi"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// DefaultGrace is how long a guest may take to shut down. It exceeds the 90 s that systemd gives a unit.
const DefaultGrace = 2 * time.Minute

// Create implements api.VMsServer.
func (sv *Server) Create(ctx context.Context, req *api.CreateVMRequest) (*api.VM, error) {
	s, err := sv.record(ctx, req)
	if err != nil {
		return nil, err
	}
	p, failed, err := sv.awaitBoot(ctx, s)
	if failed {
		_, _ = sv.Remove(ctx, &api.StopVMRequest{Name: req.Name}) // otherwise it keeps trying, as List shows
	}
	return p, err
}

// record checks a request and records its machine.
func (sv *Server) record(ctx context.Context, req *api.CreateVMRequest) (_ *servicestate.Service, err error) {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	if err := sv.cfg.State.Sync(ctx); err != nil {
		return nil, stateclient.NoResponse(err)
	}
	if _, err := servicestate.Get(sv.cfg.State.View(), req.Name); err == nil {
		return nil, errs.E(errs.Exists, "", "", "a virtual machine or service named %q exists", req.Name)
	}
	v := servicestate.Version{Grace: DefaultGrace}
	if req.Grace != nil {
		v.Grace = req.Grace.AsDuration()
	}
	if v.Spec.Patience, err = api.ToPatience(req.Patience); err != nil {
		return nil, err
	}
	m := vm.Machine{Hardware: vm.Hardware, CPUs: int(req.Cpus), Memory: int64(req.Memory), MAC: jobnet.NewMAC(),
		Seed: &vm.Seed{Instance: "unum-" + rand.Text(), Hostname: req.Name, Keys: req.SshKeys}}
	if v.Ports, err = serviceapi.Ports(req.Ports); err != nil {
		return nil, err
	}
	for _, p := range v.Ports {
		if p.UDP {
			return nil, errs.E(errs.Invalid, "", "", "port %v: only TCP is forwarded to a virtual machine", p.Binding()).WithRemedy("give it an address of its own with --net")
		}
		m.Ports = append(m.Ports, p.Target)
	}
	slices.Sort(m.Ports)
	m.Ports = slices.Compact(m.Ports)
	if m.Disk, err = sv.inspectDisk(ctx, string(req.Disk), req.Format); err != nil {
		return nil, errs.Wrap(err, "disk", string(req.Disk))
	}
	if err := m.Validate(); err != nil {
		return nil, err
	}
	v.Holds = []string{DiskHold(m.Disk.Inode)}
	if req.Lan || req.Address != "" {
		revision, err := sv.claimAddress(ctx, req, m.Seed)
		if err != nil {
			return nil, err
		}
		defer sv.releaseAddress(ctx, req.Name, m.Address().String(), revision) // unless the machine has it by then
		v.Holds = append(v.Holds, AddressHold(m.Address().String()))
	}
	l, err := sv.launch(ctx, req.Name, &m)
	if err != nil {
		return nil, err
	}
	s := &servicestate.Service{Name: req.Name, VM: true, Wanted: 1, Current: v}
	return s, sv.cfg.Services.Create(ctx, s, l)
}

// launch returns the launch specification of a machine, if a node can run it now.
func (sv *Server) launch(ctx context.Context, name string, m *vm.Machine) (*proto.Launch, error) {
	l, err := sv.cfg.Home.Prepare(ctx, api.LocalPeer(ctx), &jobapi.Ask{Detach: true, Restart: true, Name: name, Root: jobapi.RootHere,
		Program: jobapi.Program{Argv: [][]byte{[]byte(vm.Name), []byte(name)}, Cwd: []byte("/"), Umask: 0o077}})
	if err != nil {
		return nil, err
	}
	l.Driver, l.Options, l.Memory = vm.Name, wire.MustMarshal(m), uint64(m.Memory)
	l.Restart = &jobstate.Demand{CPUs: float64(m.CPUs), Memory: l.Memory, Processor: "amd64"}
	if !m.Address().IsValid() { // QEMU's NAT would otherwise lead the guest to the node's loopback
		l.Net = &jobstate.Network{Mode: jobstate.PrivateNetwork}
	}
	_, _, err = sv.cfg.Home.Choose(ctx, agent.Candidate{Launch: *l, Home: sv.cfg.Self})
	return l, err
}

// inspectDisk identifies a file that the caller may use as a disk, and makes it durable.
func (sv *Server) inspectDisk(ctx context.Context, path, format string) (d vm.Disk, err error) {
	if d.Path, err = filepath.Rel(sv.cfg.Mount, path); err != nil || !filepath.IsLocal(d.Path) {
		return d, errs.E(errs.Invalid, "", "", "it must be in %s, where every node can reach it", sv.cfg.Mount)
	}
	peer := api.Peer(ctx)
	who := inproc.Who{UID: peer.UID, GID: peer.GID, Groups: peer.Groups, Also: peer.Also}
	attr, err := sv.cfg.Files.Walk(ctx, who, d.Path)
	if err != nil {
		return d, err
	}
	const readWrite = 6
	switch may, err := sv.cfg.Files.Permits(ctx, who, attr, readWrite); {
	case err != nil:
		return d, err
	case attr.Mode&syscall.S_IFMT != syscall.S_IFREG:
		return d, errs.E(errs.Invalid, "", "", "it is not a regular file")
	case !may:
		return d, errs.E(errs.Permission, "", "", "you need permission to read and write it")
	case sv.cfg.Session(attr.Ino.Volume()):
		return d, errs.E(errs.NotSupported, "", "", "it is in a session volume, where nodes work on their own copies of a file")
	}
	f, err := sv.cfg.Files.Open(ctx, attr.Ino, true)
	if err != nil {
		return d, err
	}
	defer f.Close()
	header := make([]byte, vm.HeaderSize)
	n, err := f.ReadAt(ctx, header, 0)
	if d.Inode, d.Format = uint64(attr.Ino.Shown()), format; err == nil && format == "" {
		d.Format, err = vm.DetectFormat(header[:n])
	}
	return d, cmp.Or(err, f.Sync(ctx))
}

// DiskHold names a disk in servicestate.Version.Holds.
func DiskHold(inode uint64) string { return fmt.Sprintf("the disk (inode %d)", inode) }

// AddressHold names an address there.
func AddressHold(addr string) string { return "address " + addr }

// claimAddress gives the guest an address on the LAN.
func (sv *Server) claimAddress(ctx context.Context, req *api.CreateVMRequest, seed *vm.Seed) (revision uint64, _ error) {
	if len(req.Ports) > 0 {
		return 0, errs.E(errs.Invalid, "", "", "give --net or --port, not both: with --net, all of the guest's ports are open at its own address")
	}
	if err := sv.cfg.Callers.RequireAdmin(ctx, "connect a guest to the LAN"); errs.Has(err, errs.Permission) {
		return 0, errs.E(errs.Permission, "", "", "only an administrator may use --net, because a guest on the LAN can take any address").WithRemedy("--port")
	} else if err != nil {
		return 0, err
	}
	c, err := sv.cfg.Addresses.Claim(ctx, ipam.Holder{Service: req.Name}, req.Address)
	if seed.Address, seed.Nameservers = c.Prefix.String(), nameservers(); c.Gateway.IsValid() {
		seed.Gateway = c.Gateway.String()
	}
	return c.Revision, err
}

// nameservers returns those of this node that a guest can reach.
func nameservers() (servers []string) {
	for _, path := range []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"} {
		if conf, err := dns.ClientConfigFromFile(path); err == nil && len(servers) == 0 {
			servers = slices.DeleteFunc(conf.Servers, func(s string) bool {
				a, _ := netip.ParseAddr(s)
				return !a.Is4() || a.IsLoopback()
			})
		}
	}
	return servers
}

// releaseAddress frees one claim, unless the named machine has that address. After a failure, a later claim takes it over.
func (sv *Server) releaseAddress(ctx context.Context, name, addr string, revision uint64) {
	if !sv.sync(ctx) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, proto.CommitTimeout)
	defer cancel()
	if s, err := servicestate.Get(sv.cfg.State.View(), name); errs.Has(err, errs.NotFound) || err == nil && !slices.Contains(s.Current.Holds, AddressHold(addr)) {
		_ = sv.cfg.Addresses.Release(ctx, addr, revision)
	}
}
