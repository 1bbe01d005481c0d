package vmapi

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/controller"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// methodAccelerator asks a node how it runs a guest: ids.Job -> string, as from driver.Machine.
const methodAccelerator = "vm.accelerator"

// maxQueries bounds the machines that one listing asks about at a time.
const maxQueries = 32

const stateRunning = "running"

func (sv *Server) handleAccelerator(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var id ids.Job
	if err := wire.Unmarshal(req, &id); err != nil {
		return nil, nil, err
	}
	m, err := sv.cfg.Manager.Machine(id, 0)
	if err != nil {
		return nil, nil, err
	}
	return m.Accelerator(), nil, nil
}

// sync reports whether the local replica could be brought up to date.
func (sv *Server) sync(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	return sv.cfg.State.Sync(ctx) == nil
}

// List implements api.VMsServer.
func (sv *Server) List(ctx context.Context, req *api.ListVMsRequest) (*api.ListVMsResponse, error) {
	resp := &api.ListVMsResponse{Stale: !sv.sync(ctx)}
	all, err := new(servicestate.Reader).Read(sv.cfg.State.View())
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(s *servicestate.Service) bool { return !s.VM || req.Name != "" && s.Name != req.Name })
	if req.Name != "" && len(all) == 0 {
		return nil, errs.E(errs.NotFound, "", "", "there is no virtual machine %.64q", req.Name)
	}
	resp.Machines = make([]*api.VM, len(all))
	var g errgroup.Group
	g.SetLimit(maxQueries)
	for i, s := range all {
		g.Go(func() error {
			resp.Machines[i] = sv.describe(ctx, s)
			return nil
		})
	}
	return resp, g.Wait()
}

func machineOf(s *servicestate.Service) (vm.Machine, error) {
	l, err := controller.Launch(&s.Current)
	if err != nil {
		return vm.Machine{}, err
	}
	return vm.Decode(l.Options)
}

// describe returns a machine as the caller may see it.
func (sv *Server) describe(ctx context.Context, s *servicestate.Service) *api.VM {
	service, j := sv.cfg.Services.Describe(ctx, s), sv.job(s)
	m, _ := machineOf(s) // a later release's machine is shown as far as it is understood
	p := &api.VM{Name: s.Name, Uid: service.Uid, Owner: service.Owner, State: service.State, Job: uint64(j.ID), Node: uint64(j.Node),
		Cpus: uint32(m.CPUs), Memory: uint64(m.Memory), Format: m.Disk.Format, Ports: service.Spec.Ports, Why: service.Waiting}
	if addr := m.Address(); addr.IsValid() {
		p.Address = addr.String()
	}
	if _, err := sv.cfg.Services.Managed(ctx, s.Name, true); err == nil {
		p.Disk = filepath.Join(sv.cfg.Mount, m.Disk.Path)
		for _, d := range m.Disks() {
			p.Disks = append(p.Disks, filepath.Join(sv.cfg.Mount, d.Path))
		}
		for _, d := range m.CDROMs {
			p.Cdroms = append(p.Cdroms, filepath.Join(sv.cfg.Mount, d.Path))
		}
		if m.Variables != nil {
			p.Variables = filepath.Join(sv.cfg.Mount, m.Variables.Path)
		}
	}
	if p.Firmware = firmwareBIOS; m.Variables != nil {
		p.Firmware = firmwareUEFI
	}
	if p.Boot = bootDisk; m.BootCDROM {
		p.Boot = bootCDROM
	}
	if slices.Contains([]string{"stopping", "stopped", "removing"}, p.State) {
		return p
	}
	if j.State == jobstate.Running && !s.Replicas[0].Retiring {
		ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
		defer cancel()
		switch _, err := sv.cfg.RPC.Call(ctx, j.Node, methodAccelerator, j.ID, nil, &p.Accelerator); {
		case p.Accelerator != "", errs.Has(err, errs.Stale): // it is just moving
			p.State = stateRunning
			return p
		case err != nil && !errs.Has(err, errs.NotFound):
			p.State, p.Why = "unknown", fmt.Sprintf("node %v does not answer", j.Node)
			return p
		}
	}
	if p.State = "starting"; s.Crashes > 0 && s.Blocked == "" {
		p.Why = "QEMU " + service.Failure.GetWhy()
	}
	for _, r := range service.Replicas {
		p.Why = cmp.Or(r.Why, p.Why)
	}
	return p
}
