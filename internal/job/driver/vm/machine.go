package vm

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
)

// Program is the QEMU that a node needs.
const Program = "qemu-system-x86_64"

const (
	// MaxCPUs bounds a guest's processors. The machine type supports no more.
	MaxCPUs = 255
	// MinMemory is the least memory of a guest, in bytes. Less is surely a forgotten unit.
	MinMemory = 16 << 20
	// MaxMemory is the most, in bytes. The processor model has 40 address bits.
	MaxMemory = 960 << 30
)

// Hardware is the version of the virtual hardware that new machines get. A version never changes, so that a guest
// finds the same devices on every node and with every later QEMU.
const Hardware = 1

// The parts of hardware version 1. The processor is x86-64-v2 with AES.
const (
	machineType = "pc-i440fx-7.2"
	cpuModel    = "qemu64,-svm,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq,enforce"
)

// emulationPadding is added to an emulated guest's memory, in bytes. If that is a multiple of 256 KiB, QEMU 7.2 clears its
// dirty bitmap without resetting the emulated TLB, misses later writes, and migrates corrupt memory. With any other size
// it takes a slower way that is correct.
const emulationPadding = 8 << 10

// Machine describes a virtual machine. It is fixed at creation.
type Machine struct {
	Hardware int      `cbor:"1,keyasint"`
	CPUs     int      `cbor:"2,keyasint"`
	Memory   int64    `cbor:"3,keyasint"` // bytes
	Disk     Disk     `cbor:"4,keyasint"`
	MAC      []byte   `cbor:"5,keyasint"`
	Ports    []uint16 `cbor:"6,keyasint,omitempty"` // of the guest, reachable on the job's loopback address
	Seed     *Seed    `cbor:"7,keyasint,omitempty"`
}

// Disk is a file of the shared file system.
type Disk struct {
	Path   string `cbor:"1,keyasint"` // relative to the mount point
	Inode  uint64 `cbor:"2,keyasint"` // as stat shows it
	Format string `cbor:"3,keyasint"` // Raw or Qcow2
}

// Address returns the guest's address on the LAN. Without one, the guest is behind QEMU's own NAT.
func (m *Machine) Address() netip.Addr {
	if m.Seed == nil {
		return netip.Addr{}
	}
	p, _ := netip.ParsePrefix(m.Seed.Address)
	return p.Addr()
}

// Decode returns the valid Machine in a launch specification's options.
func Decode(options []byte) (m Machine, err error) {
	if err := wire.Unmarshal(options, &m); err != nil {
		return m, err
	}
	return m, m.Validate()
}

// Validate refuses a machine that QEMU cannot be asked for.
func (m *Machine) Validate() error {
	invalid := func(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }
	switch {
	case m.Hardware != Hardware:
		return errs.E(errs.NotSupported, "", "", "this release does not have virtual hardware version %d", m.Hardware)
	case m.CPUs < 1 || m.CPUs > MaxCPUs:
		return invalid("a virtual machine has 1 to %d CPUs, not %d", MaxCPUs, m.CPUs)
	case m.Memory < MinMemory || m.Memory > MaxMemory || m.Memory%(1<<20) != 0:
		return invalid("a virtual machine has %d MiB to %d GiB of memory, in whole MiB, not %d bytes", MinMemory>>20, MaxMemory>>30, m.Memory)
	case !filepath.IsLocal(m.Disk.Path) || !utf8.ValidString(m.Disk.Path):
		return invalid("the disk's path must be valid UTF-8 and in the shared file system")
	case m.Disk.Format != Raw && m.Disk.Format != Qcow2:
		return invalid("the disk's format must be %s or %s", Raw, Qcow2)
	case len(m.MAC) != 6:
		return invalid("the hardware address is malformed")
	}
	return nil
}

// boot is what stays the same from a guest's start to its end, on all nodes.
type boot struct {
	Machine Machine `cbor:"1,keyasint"`
	// KVM is the processor's virtualization extension, vmx or svm. Without one the guest is emulated.
	KVM     string          `cbor:"2,keyasint,omitempty"`
	Nice    int             `cbor:"3,keyasint,omitempty"`
	Rlimits []jobapi.Rlimit `cbor:"4,keyasint,omitempty"`
}

// The descriptors that QEMU inherits.
const (
	monitorFD = shim.FirstFile + iota
	consoleFD
	seedFD
	tapFD
)

// object is a JSON object.
type object = map[string]any

func jsonText(v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err) // all callers pass strings, numbers and collections of them
	}
	return string(b)
}

// command returns QEMU's command line.
func (b *boot) command(mount string, incoming bool) []string {
	m := &b.Machine
	// The default cache of translated code would add up to 1 GiB to every guest.
	accel, memory := "tcg,tb-size=256", m.Memory+emulationPadding
	if b.KVM != "" {
		accel, memory = "kvm", m.Memory
	}
	disk := object{"node-name": "disk", "driver": m.Disk.Format, "cache": object{"direct": true},
		"file": object{"driver": "file", "filename": filepath.Join(mount, m.Disk.Path), "locking": "on"}}
	if m.Disk.Format == Qcow2 {
		disk["backing"] = nil
	}
	network := "user,id=net,ipv6=off"
	for _, p := range m.Ports {
		network += fmt.Sprintf(",hostfwd=tcp::%d-:%d", p, p) // on the loopback, the guest would not see its clients' addresses
	}
	if m.Address().IsValid() {
		network = fmt.Sprintf("tap,id=net,fd=%d", tapFD)
	}
	args := []string{Program, "-S", "-nodefaults", "-no-user-config", "-display", "none",
		"-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
		"-machine", machineType + ",graphics=off,dump-guest-core=off", "-accel", accel, "-cpu", cpuModel,
		"-global", "PIIX4_PM.disable_s3=1", // nothing would wake a suspended guest
		"-smp", strconv.Itoa(m.CPUs), "-m", fmt.Sprintf("%dK", memory>>10),
		"-chardev", fmt.Sprintf("socket,id=monitor,fd=%d,server=on,wait=off", monitorFD), "-mon", "chardev=monitor,mode=control",
		"-chardev", fmt.Sprintf("socket,id=console,fd=%d,server=on,wait=off,logfile=/proc/self/fd/1,logappend=on", consoleFD), "-serial", "chardev:console",
		"-device", "VGA,vgamem_mb=4", // some boot loaders need a display adapter
		"-blockdev", jsonText(disk), "-device", "virtio-blk-pci,drive=disk,bootindex=0,werror=report,rerror=report",
		"-netdev", network, "-device", "virtio-net-pci,netdev=net,romfile=,mac=" + net.HardwareAddr(m.MAC).String(),
		"-device", "virtio-rng-pci",
	}
	if m.Seed != nil {
		args = append(args, "-blockdev", fmt.Sprintf("driver=file,node-name=seed,read-only=on,filename=/proc/self/fd/%d", seedFD), "-device", "virtio-blk-pci,drive=seed")
	}
	if incoming {
		args = append(args, "-incoming", "defer")
	}
	return args
}
