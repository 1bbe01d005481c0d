package vmapi

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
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
	m := vm.Machine{Hardware: vm.Hardware, CPUs: int(req.Cpus), Memory: int64(req.Memory), MAC: jobnet.NewMAC(),
		Seed: &vm.Seed{Instance: "unum-" + rand.Text(), Hostname: req.Name, Keys: req.SshKeys}}
	disks := append([][]byte{req.Disk}, req.MoreDisks...)
	if err := sv.configure(ctx, caller(ctx), &m, &v, &api.SetVMRequest{AddDisks: disks, Format: req.Format, Cdroms: req.Cdroms, Firmware: req.Firmware, Boot: req.Boot,
		Ports: req.Ports, Grace: req.Grace, Patience: req.Patience}); err != nil {
		return nil, err
	}
	if req.Lan || req.Address != "" {
		revision, err := sv.claimAddress(ctx, req, m.Seed)
		if err != nil {
			return nil, err
		}
		defer sv.releaseAddress(ctx, req.Name, m.Address().String(), revision) // unless the machine has it by then
	}
	v.Holds = Holds(&m)
	l, err := sv.prepare(ctx, req.Name)
	if err == nil {
		err = sv.setMachine(ctx, l, &m, 0)
	}
	if err != nil {
		return nil, err
	}
	s := &servicestate.Service{Name: req.Name, VM: true, Wanted: 1, Current: v}
	return s, sv.cfg.Services.Create(ctx, s, l)
}

// prepare returns a launch specification with the caller's identity.
func (sv *Server) prepare(ctx context.Context, name string) (*proto.Launch, error) {
	return sv.cfg.Home.Prepare(ctx, api.LocalPeer(ctx), &jobapi.Ask{Detach: true, Restart: true, Name: name, Root: jobapi.RootHere,
		Program: jobapi.Program{Argv: [][]byte{[]byte(vm.Name), []byte(name)}, Cwd: []byte("/"), Umask: 0o077}})
}

// setMachine makes l run a machine, if a node can do so once some bytes of memory have been freed.
func (sv *Server) setMachine(ctx context.Context, l *proto.Launch, m *vm.Machine, freed int64) error {
	l.Driver, l.Options = vm.Name, wire.MustMarshal(m)
	if !m.Address().IsValid() { // QEMU's NAT would otherwise lead the guest to the node's loopback
		l.Net = &jobstate.Network{Mode: jobstate.PrivateNetwork}
	}
	demand := func(memory int64) {
		l.Memory, l.Wants = uint64(memory), nil
		l.Restart = &jobstate.Demand{CPUs: float64(m.CPUs), Memory: l.Memory, Processor: "amd64"}
	}
	demand(max(m.Memory-freed, 0))
	_, _, err := sv.cfg.Home.Choose(ctx, home.Candidate{Launch: *l, Home: sv.cfg.Self})
	demand(m.Memory)
	return err
}

// Holds returns what no other service may share with a machine.
func Holds(m *vm.Machine) (holds []string) {
	for _, d := range m.Writable() {
		if d.Inode != 0 { // otherwise a restore has not found it
			holds = append(holds, DiskHold(d.Inode))
		}
	}
	if addr := m.Address(); addr.IsValid() {
		holds = append(holds, AddressHold(addr.String()))
	}
	return holds
}

var errPortsOnLAN = invalid("give --net or --port, not both: with --net, all of the guest's ports are open at its own address")

// DiskHold names a disk in servicestate.Version.Holds.
func DiskHold(inode uint64) string { return fmt.Sprintf("the disk (inode %d)", inode) }

// AddressHold names an address there.
func AddressHold(addr string) string { return "address " + addr }

// claimAddress gives the guest an address on the LAN.
func (sv *Server) claimAddress(ctx context.Context, req *api.CreateVMRequest, seed *vm.Seed) (revision uint64, _ error) {
	if len(req.Ports) > 0 {
		return 0, errPortsOnLAN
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
