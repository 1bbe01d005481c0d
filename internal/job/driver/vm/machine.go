package vm

import (
	"cmp"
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
	// MaxDisks bounds a guest's disks. Each takes one of the 32 PCI slots.
	MaxDisks = 16
	// MaxCDROMs is the number of drives on one IDE bus, enough for an installer and its drivers.
	MaxCDROMs = 2
)

// Hardware is the version of the virtual hardware that new machines get. A version never changes, so that a guest
// finds the same devices on every node. Version 2 adds UEFI, more disks, CD drives, a tablet and video memory.
const Hardware = 2

// cpuModel is x86-64-v2 with AES.
const cpuModel = "qemu64,-svm,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq,enforce"

// emulationPadding is added to an emulated guest's memory, in bytes. If that is a multiple of 256 KiB, QEMU 7.2 clears its
// dirty bitmap without resetting the emulated TLB, misses later writes, and migrates corrupt memory. With any other size
// it takes a slower way that is correct.
const emulationPadding = 8 << 10

// Machine describes a virtual machine. It is fixed while the guest runs.
type Machine struct {
	Hardware int      `cbor:"1,keyasint"`
	CPUs     int      `cbor:"2,keyasint"`
	Memory   int64    `cbor:"3,keyasint"` // bytes
	Disk     Disk     `cbor:"4,keyasint"`
	MAC      []byte   `cbor:"5,keyasint"`
	Ports    []uint16 `cbor:"6,keyasint,omitempty"` // of the guest, reachable on the job's loopback address
	Seed     *Seed    `cbor:"7,keyasint,omitempty"`

	MoreDisks []Disk `cbor:"8,keyasint,omitempty"`
	CDROMs    []Disk `cbor:"9,keyasint,omitempty"`
	BootCDROM bool   `cbor:"10,keyasint,omitempty"` // the firmware tries the CDs before the first disk
	Variables *Disk  `cbor:"11,keyasint,omitempty"` // of UEFI; without them the guest has a BIOS
}

// Disks returns a copy of the disks, in the guest's order.
func (m *Machine) Disks() []Disk { return append([]Disk{m.Disk}, m.MoreDisks...) }

// Writable returns the files that the guest can change.
func (m *Machine) Writable() []*Disk {
	files := []*Disk{&m.Disk}
	for i := range m.MoreDisks {
		files = append(files, &m.MoreDisks[i])
	}
	if m.Variables != nil {
		files = append(files, m.Variables)
	}
	return files
}

// Files returns all of the machine's files in the shared file system.
func (m *Machine) Files() []*Disk {
	files := m.Writable()
	for i := range m.CDROMs {
		files = append(files, &m.CDROMs[i])
	}
	return files
}

// LeastHardware returns the first hardware version that has the machine's devices.
func (m *Machine) LeastHardware() int {
	if len(m.Files()) > 1 {
		return 2
	}
	return 1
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
	case m.Hardware < 1 || m.Hardware > Hardware:
		return errs.E(errs.NotSupported, "", "", "this release does not have virtual hardware version %d", m.Hardware)
	case m.CPUs < 1 || m.CPUs > MaxCPUs:
		return invalid("a virtual machine has 1 to %d CPUs, not %d", MaxCPUs, m.CPUs)
	case m.Memory < MinMemory || m.Memory > MaxMemory || m.Memory%(1<<20) != 0:
		return invalid("a virtual machine has %d MiB to %d GiB of memory, in whole MiB, not %d bytes", MinMemory>>20, MaxMemory>>30, m.Memory)
	case len(m.MoreDisks) >= MaxDisks:
		return invalid("a virtual machine has at most %d disks", MaxDisks)
	case len(m.CDROMs) > MaxCDROMs:
		return invalid("a virtual machine has at most %d CD drives", MaxCDROMs)
	case m.BootCDROM && len(m.CDROMs) == 0:
		return invalid("the virtual machine has no CD to boot from")
	case m.Hardware < m.LeastHardware():
		return invalid("virtual hardware version %d has only one disk and a BIOS", m.Hardware)
	case len(m.MAC) != 6:
		return invalid("the hardware address is malformed")
	}
	for _, d := range m.Files() {
		if !filepath.IsLocal(d.Path) || !utf8.ValidString(d.Path) {
			return invalid("the disk's path must be valid UTF-8 and in the shared file system")
		} else if d.Format != Raw && d.Format != Qcow2 {
			return invalid("the disk's format must be %s or %s", Raw, Qcow2)
		}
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
	Type    string          `cbor:"5,keyasint,omitempty"` // QEMU's machine type; empty: usualType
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
	video, firstDisk := "VGA,vgamem_mb=16", 0
	if m.Hardware == 1 {
		video = "VGA,vgamem_mb=4"
	}
	if m.BootCDROM {
		firstDisk = MaxCDROMs + 1
	}
	network := "user,id=net,ipv6=off"
	for _, p := range m.Ports {
		network += fmt.Sprintf(",hostfwd=tcp::%d-:%d", p, p) // on the loopback, the guest would not see its clients' addresses
	}
	if m.Address().IsValid() {
		network = fmt.Sprintf("tap,id=net,fd=%d", tapFD)
	}
	args := []string{Program, "-S", "-nodefaults", "-no-user-config", "-display", "none", "-vnc", "none",
		"-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
		"-machine", cmp.Or(b.Type, usualType) + ",graphics=off,dump-guest-core=off", "-accel", accel, "-cpu", cpuModel,
		"-global", "PIIX4_PM.disable_s3=1", // nothing would wake a suspended guest
		"-smp", strconv.Itoa(m.CPUs), "-m", fmt.Sprintf("%dK", memory>>10),
		"-chardev", fmt.Sprintf("socket,id=monitor,fd=%d,server=on,wait=off", monitorFD), "-mon", "chardev=monitor,mode=control",
		"-chardev", fmt.Sprintf("socket,id=console,fd=%d,server=on,wait=off,logfile=/proc/self/fd/1,logappend=on", consoleFD), "-serial", "chardev:console",
		"-device", video,
		"-blockdev", m.Disk.blockdev(mount, "disk", true), "-device", diskDevice("disk", firstDisk),
		"-netdev", network, "-device", "virtio-net-pci,netdev=net,romfile=,mac=" + net.HardwareAddr(m.MAC).String(),
		"-device", "virtio-rng-pci",
	}
	if m.Hardware > 1 {
		args = append(args, m.moreDevices(mount)...)
	}
	if m.Seed != nil {
		args = append(args, "-blockdev", fmt.Sprintf("driver=file,node-name=seed,read-only=on,filename=/proc/self/fd/%d", seedFD), "-device", "virtio-blk-pci,drive=seed")
	}
	if incoming {
		args = append(args, "-incoming", "defer")
	}
	return args
}

// moreDevices returns the options for what hardware version 2 adds. They follow the network card, whose name in the
// guest depends on its slot.
func (m *Machine) moreDevices(mount string) []string {
	args := []string{"-device", "qemu-xhci", "-device", "usb-tablet"} // a mouse would drift from the viewer's pointer
	for i, d := range m.CDROMs {
		node := fmt.Sprint("cdrom", i+1)
		args = append(args, "-blockdev", d.blockdev(mount, node, false), "-device", fmt.Sprintf("ide-cd,drive=%s,bus=ide.1,unit=%d,bootindex=%d", node, i, 1+i))
	}
	for i, d := range m.MoreDisks {
		node := fmt.Sprint("disk", i+2)
		args = append(args, "-blockdev", d.blockdev(mount, node, true), "-device", diskDevice(node, MaxCDROMs+2+i))
	}
	if m.Variables != nil {
		args = append(args, "-blockdev", "driver=file,node-name=firmware,read-only=on,locking=off,filename="+firmwareCode,
			"-blockdev", m.Variables.blockdev(mount, "variables", true), "-machine", "pflash0=firmware,pflash1=variables")
	}
	return args
}

func diskDevice(node string, bootIndex int) string {
	return fmt.Sprintf("virtio-blk-pci,drive=%s,bootindex=%d,werror=report,rerror=report", node, bootIndex)
}

// blockdev returns the value of the option that opens d.
func (d *Disk) blockdev(mount, node string, writable bool) string {
	o := object{"node-name": node, "driver": d.Format, "file": object{"driver": "file", "filename": filepath.Join(mount, d.Path), "locking": "on"}}
	if writable {
		o["cache"], o["discard"] = object{"direct": true}, "unmap"
	} else {
		o["read-only"] = true
	}
	if d.Format == Qcow2 {
		o["backing"] = nil
	}
	return jsonText(o)
}
