// Package gpu finds a node's GPUs, and says what a job needs in order to use some of them and no others.
//
// The queue gives jobs the numbers of GPUs. A number names a device in the node's specifications of the Container Device
// Interface (CDI). Without such devices, it counts NVIDIA's GPUs in the order of the PCI bus, as nvidia-smi does.
//
// Nothing is cached, so a new driver or specification applies to the next job.
package gpu

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tags.cncf.io/container-device-interface/pkg/cdi"

	"github.com/unum-os/unum/internal/sys/devfilter"
)

// nvidia is the CDI kind of the GPUs that a node detects by itself.
const nvidia = "nvidia.com/gpu"

// Node is the GPUs of a node.
type Node struct {
	files    [][]string // the device files of each GPU
	detected [][]string // the same by NVIDIA's driver, which an outdated specification may not match

	specs  *cdi.Cache
	kind   string // of the GPUs in specs; "": they have none
	broken error  // about specifications that were ignored
}

// Find examines the machine whose files are below root.
func Find(root string) *Node {
	n := &Node{detected: detect(root)}
	n.specs, _ = cdi.NewCache(cdi.WithAutoRefresh(false), cdi.WithSpecDirs(filepath.Join(root, cdi.DefaultStaticDir), filepath.Join(root, cdi.DefaultDynamicDir))) // it cannot fail
	for _, problems := range n.specs.GetErrors() {
		n.broken = errors.Join(n.broken, errors.Join(problems...))
	}
	for _, name := range n.specs.ListDevices() {
		kind, first := strings.CutSuffix(name, "=0")
		if first && (kind == nvidia || strings.HasSuffix(kind, "/gpu") && n.kind == "" && len(n.detected) == 0) {
			n.kind = kind
		}
	}
	if n.kind == "" {
		n.files = n.detected
		return n
	}
	for d := n.specs.GetDevice(n.name(0)); d != nil; d = n.specs.GetDevice(n.name(uint32(len(n.files)))) {
		var files []string
		for _, node := range d.ContainerEdits.DeviceNodes {
			files = append(files, cmp.Or(node.HostPath, node.Path))
		}
		n.files = append(n.files, files)
	}
	if len(n.files) < len(n.detected) {
		n.broken = errors.Join(n.broken, fmt.Errorf("%s is outdated: it has %d of the driver's %d GPUs", n.specs.GetDevice(n.name(0)).GetSpec().GetPath(), len(n.files), len(n.detected)))
		n.files, n.kind = n.detected, ""
	}
	return n
}

func (n *Node) name(number uint32) string { return fmt.Sprintf("%s=%d", n.kind, number) }

// detect lists the GPUs that have both NVIDIA's driver and a device file. A container sees the driver's entries of all.
func detect(root string) (gpus [][]string) {
	driven := filepath.Join(root, "proc/driver/nvidia/gpus")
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
func (n *Node) Known() bool { return len(n.files) > 0 }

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
	for _, path := range slices.Concat(slices.Concat(n.files...), slices.Concat(n.detected...)) {
		if d, err := devfilter.Of(path); err == nil && !allowed[d] && !slices.Contains(others, d) {
			others = append(others, d)
		}
	}
	return others, nil
}
