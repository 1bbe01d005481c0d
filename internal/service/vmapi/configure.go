package vmapi

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/service/serviceapi"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// The values of a request's firmware and boot.
const (
	firmwareBIOS, firmwareUEFI = "bios", "uefi"
	bootDisk, bootCDROM        = "disk", "cdrom"
)

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

// configure applies settings to a machine and its version, with the owner's rights. A new machine has no disk yet.
func (sv *Server) configure(ctx context.Context, owner inproc.Who, m *vm.Machine, v *servicestate.Version, req *api.SetVMRequest) (err error) {
	if req.Cpus != nil {
		m.CPUs = int(*req.Cpus)
	}
	if req.Memory != nil {
		m.Memory = int64(*req.Memory)
	}
	if req.Grace != nil {
		v.Grace = req.Grace.AsDuration()
	}
	if req.Patience != nil {
		if v.Spec.Patience, err = api.ToPatience(req.Patience); err != nil {
			return err
		}
	}
	if err := setPorts(m, v, req); err != nil {
		return err
	}
	first := m.Disk
	needsUEFI, err := sv.setDisks(ctx, owner, m, req)
	if err != nil {
		return err
	}
	if err := sv.setCDROMs(ctx, owner, m, req); err != nil {
		return err
	}
	if err := sv.validate(m); err != nil { // before a file is created
		return err
	}
	switch {
	case req.Firmware == firmwareBIOS:
		m.Variables = nil
	case req.Firmware == firmwareUEFI, req.Firmware == "" && (needsUEFI || m.Variables != nil && m.Disk != first):
		// Only in the first disk's volume does a flush of that disk make them durable too.
		template := vm.NewVariables
		if old := m.Variables; old != nil {
			template = func() ([]byte, error) { return sv.readVariables(ctx, owner, old.Path, req.Firmware == firmwareUEFI) }
		}
		if m.Variables, err = sv.variables(ctx, owner, m.Disk.Path+variablesSuffix, template); err != nil {
			return err
		}
	case req.Firmware != "":
		return invalid("invalid firmware %.64q: want %s or %s", req.Firmware, firmwareBIOS, firmwareUEFI)
	}
	return sv.validate(m)
}

// validate raises the hardware version as far as the devices need, and checks the machine.
func (sv *Server) validate(m *vm.Machine) error {
	m.Hardware = max(m.Hardware, m.LeastHardware())
	seen := map[uint64]bool{}
	for _, d := range m.Files() {
		if seen[d.Inode] && d.Inode != 0 {
			return errs.E(errs.Invalid, "disk", filepath.Join(sv.cfg.Mount, d.Path), "the file would be attached twice")
		}
		seen[d.Inode] = true
	}
	return m.Validate()
}

func setPorts(m *vm.Machine, v *servicestate.Version, req *api.SetVMRequest) (err error) {
	if len(req.Ports) == 0 && !req.NoPorts {
		return nil
	} else if len(req.Ports) > 0 && m.Address().IsValid() {
		return errPortsOnLAN
	}
	if v.Ports, err = serviceapi.Ports(req.Ports); err != nil {
		return err
	}
	m.Ports = nil
	for _, p := range v.Ports {
		if p.UDP {
			return errs.E(errs.Invalid, "", "", "port %v: only TCP is forwarded to a virtual machine", p.Binding()).WithRemedy("give it an address of its own with --net")
		}
		m.Ports = append(m.Ports, p.Target)
	}
	slices.Sort(m.Ports)
	m.Ports = slices.Compact(m.Ports)
	return nil
}

// setDisks also reports whether there is a new first disk that needs UEFI.
func (sv *Server) setDisks(ctx context.Context, owner inproc.Who, m *vm.Machine, req *api.SetVMRequest) (needsUEFI bool, _ error) {
	if len(req.AddDisks) > vm.MaxDisks {
		return false, invalid("a virtual machine has at most %d disks", vm.MaxDisks)
	} else if len(req.AddDisks) == 0 && req.Format != "" {
		return false, invalid("the format applies only to added disks")
	}
	disks := m.Disks() // a zero Disk is a free place
	for _, path := range req.RemoveDisks {
		i := slices.IndexFunc(disks, func(d vm.Disk) bool { return d.Path != "" && filepath.Join(sv.cfg.Mount, d.Path) == string(path) })
		if i < 0 {
			return false, errs.E(errs.NotFound, "disk", string(path), "the virtual machine has no such disk").WithRemedy("unum vm list")
		}
		disks[i] = vm.Disk{}
	}
	for _, path := range req.AddDisks {
		d, err := sv.inspect(ctx, owner, string(path), req.Format, true)
		if err != nil {
			return false, errs.Wrap(err, "disk", string(path))
		}
		for _, old := range m.Disks() {
			if old.Inode == d.Inode && req.Format == "" { // the guest may have written its header
				d.Format = old.Format
			}
		}
		if i := slices.Index(disks, vm.Disk{}); i >= 0 {
			disks[i], needsUEFI = d.Disk, needsUEFI || i == 0 && d.needsUEFI
		} else {
			disks = append(disks, d.Disk)
		}
	}
	if disks = slices.DeleteFunc(disks, func(d vm.Disk) bool { return d.Path == "" }); len(disks) == 0 {
		return false, invalid("a virtual machine needs a disk")
	}
	m.Disk, m.MoreDisks = disks[0], disks[1:]
	return needsUEFI, nil
}

func (sv *Server) setCDROMs(ctx context.Context, owner inproc.Who, m *vm.Machine, req *api.SetVMRequest) error {
	if len(req.Cdroms) > vm.MaxCDROMs {
		return invalid("a virtual machine has at most %d CD drives", vm.MaxCDROMs)
	} else if req.Eject || len(req.Cdroms) > 0 {
		m.CDROMs, m.BootCDROM = nil, m.BootCDROM && !req.Eject
	}
	for _, path := range req.Cdroms {
		d, err := sv.inspect(ctx, owner, string(path), "", false)
		if err == nil && d.Format != vm.Raw {
			err = invalid("it is a %s disk, not an ISO image", d.Format)
		}
		if err != nil {
			return errs.Wrap(err, "CD", string(path))
		}
		m.CDROMs = append(m.CDROMs, d.Disk)
	}
	switch req.Boot {
	case "":
	case bootDisk, bootCDROM:
		m.BootCDROM = req.Boot == bootCDROM
	default:
		return invalid("invalid boot device %.64q: want %s or %s", req.Boot, bootDisk, bootCDROM)
	}
	return nil
}
