// Package gpu finds a node's GPUs, and says what a job needs in order to use some of them and no others.
//
// The queue gives jobs the numbers of GPUs. A number names a device in the node's specifications of the Container Device
// Interface (CDI). Without such devices, it counts NVIDIA's GPUs in the order of the PCI bus, as nvidia-smi does.
// The specification has only the instances of a GPU in MIG mode, such as 0:1. The queue's numbers skip that GPU.
//
// Nothing is cached, so a new driver or specification applies to the next job.
package gpu

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"tags.cncf.io/container-device-interface/pkg/cdi"

	"github.com/unum-os/unum/internal/sys/devfilter"
)

// nvidia is the CDI kind of the GPUs that a node detects by itself.
const nvidia = "nvidia.com/gpu"

// Node is the GPUs of a node.
type Node struct {
	files     [][]string       // the device files of each GPU
	detected  [][]string       // the same by NVIDIA's driver, which an outdated specification may not match
	indexes   []int            // of each GPU in the specification; nil without one
	inMIGMode map[int][]string // the device files of the instances of each such GPU

	specs    *cdi.Cache
	kind     string // of the GPUs in specs; "": they have none
	specPath string // of a specification that has them
	broken   error  // about specifications that were ignored
}

// Find examines the machine whose files are below root.
func Find(root string) *Node {
	n := &Node{detected: detect(root)}
	n.specs, _ = cdi.NewCache(cdi.WithAutoRefresh(false), cdi.WithSpecDirs(filepath.Join(root, cdi.DefaultStaticDir), filepath.Join(root, cdi.DefaultDynamicDir))) // it cannot fail
	for _, problems := range n.specs.GetErrors() {
		n.broken = errors.Join(n.broken, errors.Join(problems...))
	}
	for _, name := range n.specs.ListDevices() {
		kind, device, _ := strings.Cut(name, "=")
		if _, _, ok := parseDevice(device); ok && (kind == nvidia || strings.HasSuffix(kind, "/gpu") && n.kind == "" && len(n.detected) == 0) {
			n.kind = kind
		}
	}
	if n.kind == "" {
		n.files = n.detected
	} else if count := n.readSpecs(); count < len(n.detected) {
		n.broken = errors.Join(n.broken, fmt.Errorf("%s is outdated: it has %d of the driver's %d GPUs", n.specPath, count, len(n.detected)))
		n.files, n.indexes, n.inMIGMode, n.kind = n.detected, nil, nil, ""
	}
	return n
}

// parseDevice returns the index of the GPU that a device of a specification is, or is an instance of.
func parseDevice(name string) (index int, instance, ok bool) {
	text, _, instance := strings.Cut(name, ":")
	index, err := strconv.Atoi(text)
	return index, instance, err == nil && index >= 0 && strconv.Itoa(index) == text
}

// readSpecs lists the GPUs of n.kind. It returns how many the machine had when the specification was written.
// A GPU in MIG mode that has no instance appears only as a gap.
func (n *Node) readSpecs() (count int) {
	whole := map[int][]string{}
	n.inMIGMode = map[int][]string{}
	for _, name := range n.specs.ListDevices() {
		device, ofKind := strings.CutPrefix(name, n.kind+"=")
		index, instance, ok := parseDevice(device)
		if !ofKind || !ok {
			continue
		}
		d, into := n.specs.GetDevice(name), whole
		if count, n.specPath = max(count, index+1), d.GetSpec().GetPath(); instance {
			into = n.inMIGMode
		}
		files := into[index]
		for _, node := range d.ContainerEdits.DeviceNodes {
			files = append(files, cmp.Or(node.HostPath, node.Path))
		}
		into[index] = files
	}
	for _, index := range slices.Sorted(maps.Keys(whole)) {
		if _, divided := n.inMIGMode[index]; !divided {
			n.indexes, n.files = append(n.indexes, index), append(n.files, whole[index])
		}
	}
	return count
}

func (n *Node) name(number uint32) string {
	return fmt.Sprintf("%s=%d", n.kind, n.Indexes([]uint32{number})[0])
}

// Indexes returns the numbers that nvidia-smi shows for GPUs of the queue.
func (n *Node) Indexes(own []uint32) []uint32 {
	indexes := slices.Clone(own)
	for i, number := range own {
		if int(number) < len(n.indexes) {
			indexes[i] = uint32(n.indexes[number])
		}
	}
	return indexes
}

// Offered returns how many of the driver's GPUs the queue can use.
func (n *Node) Offered() uint32 { return uint32(min(len(n.files), len(n.detected))) }

// CountDriven returns how many GPUs NVIDIA's driver has, and how many of those have a device file.
func CountDriven(root string) (driven, withFiles int) {
	buses, _ := os.ReadDir(filepath.Join(root, drivenDir))
	return len(buses), len(detect(root))
}

// drivenDir has an entry for each GPU of NVIDIA's driver.
const drivenDir = "proc/driver/nvidia/gpus"

// detect lists the GPUs that have both NVIDIA's driver and a device file. A container sees the driver's entries of all.
func detect(root string) (gpus [][]string) {
	driven := filepath.Join(root, drivenDir)
	buses, _ := os.ReadDir(driven)
	for _, bus := range buses {
		text, _ := os.ReadFile(filepath.Join(driven, bus.Name(), "information"))
		_, minor, found := strings.Cut(string(text), "Device Minor:")
		minor, _, _ = strings.Cut(minor, "\n")
		files := []string{filepath.Join(root, "dev/nvidia"+strings.TrimSpace(minor))}
		if _, err := os.Stat(files[0]); !found || err != nil {
			continue
		}
		graphics, _ := os.ReadDir(filepath.Join(root, "sys/bus/pci/devices", bus.Name(), "drm"))
		for _, e := range graphics {
			path := filepath.Join(root, "dev/dri", e.Name())
			if _, err := os.Stat(path); err == nil {
				files = append(files, path)
			}
		}
		gpus = append(gpus, files)
	}
	return gpus
}

// Known reports whether the node knows the devices of its GPUs. Otherwise they are only a count.
func (n *Node) Known() bool { return len(n.files)+len(n.inMIGMode) > 0 }

// Ignored says why specifications were ignored, or returns nil.
func (n *Node) Ignored() error { return n.broken }

// Others returns the devices that a job with the given GPUs must not open. Those that GPUs share, such as /dev/kfd,
// are among them only if it has none.
func (n *Node) Others(own []uint32) (others []devfilter.Device, _ error) {
	if !n.Known() {
		return nil, nil
	}
	allowed := map[devfilter.Device]bool{}
	for _, number := range own {
		if int(number) >= len(n.files) {
			return nil, fmt.Errorf("it has devices for %d GPUs, and none for GPU %d; correct its setting resources or its CDI specification", len(n.files), number)
		}
		had := len(allowed)
		for _, path := range n.files[number] { // the files for graphics may have other names since the last boot
			if d, err := devfilter.Of(path); err == nil {
				allowed[d] = true
			}
		}
		if len(allowed) == had {
			return nil, fmt.Errorf("GPU %d has no device of its own among %q; generate the CDI specification again", number, n.files[number])
		}
	}
	for _, path := range slices.Concat(slices.Concat(n.files, n.detected, slices.Collect(maps.Values(n.inMIGMode)))...) {
		if d, err := devfilter.Of(path); err == nil && !allowed[d] && !slices.Contains(others, d) {
			others = append(others, d)
		}
	}
	return others, nil
}
