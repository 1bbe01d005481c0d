package gpu

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	oci "github.com/opencontainers/runtime-spec/specs-go"
	"tags.cncf.io/container-device-interface/pkg/cdi"

	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sys/devfilter"
)

// ForImage returns the driver's files and hooks that an image needs for the given GPUs, and its variables. It refuses a
// specification that asks for more than a job's root can have.
func (n *Node) ForImage(own []uint32) (*mounts.Driver, []string, error) {
	if n.kind == "" {
		return nil, nil, errors.Join(fmt.Errorf("an image gets the GPU driver by a CDI specification, and %s has no usable one; write one with nvidia-ctk or amd-ctk",
			strings.Join(cdi.DefaultSpecDirs, " or ")), n.broken)
	}
	var names []string
	for _, number := range own {
		names = append(names, n.name(number))
	}
	edits := oci.Spec{Process: &oci.Process{}, Linux: &oci.Linux{}, Hooks: &oci.Hooks{}}
	_, err := n.specs.InjectDevices(&edits, names...)
	var driver *mounts.Driver
	if err == nil {
		driver, err = driverOf(&edits)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("the CDI specification %s: %w", n.specPath, err)
	}
	return driver, edits.Process.Env, nil
}

func driverOf(edits *oci.Spec) (*mounts.Driver, error) {
	h, driver := edits.Hooks, &mounts.Driver{}
	//lint:ignore SA1019 specifications may still name prestart
	if len(h.Prestart)+len(h.CreateRuntime)+len(h.StartContainer)+len(h.Poststart)+len(h.Poststop) > 0 {
		return nil, errors.New("only createContainer hooks are supported")
	}
	if len(edits.Linux.NetDevices) > 0 || edits.Linux.IntelRdt != nil {
		return nil, errors.New("netDevices and intelRdt are not supported")
	}
	for _, want := range edits.Linux.Devices { // the job has the node's /dev
		if have, err := devfilter.Of(want.Path); err != nil {
			return nil, fmt.Errorf("%w; load the driver's modules, or generate the specification again", err)
		} else if !strings.HasPrefix(want.Path, "/dev/") || int64(have.Major) != want.Major || int64(have.Minor) != want.Minor {
			return nil, fmt.Errorf("the node's /dev does not have device %d:%d at %s; generate the specification again", want.Major, want.Minor, want.Path)
		}
	}
	for _, m := range edits.Mounts {
		if m.Type != "bind" && !slices.Contains(m.Options, "bind") && !slices.Contains(m.Options, "rbind") || slices.Contains(m.Options, "rw") {
			return nil, fmt.Errorf("%s: only read-only bind mounts are supported", m.Destination)
		}
		if _, err := os.Stat(m.Source); err != nil {
			return nil, fmt.Errorf("%w; generate the specification again after each update of the driver", err)
		}
		driver.Files = append(driver.Files, mounts.DriverFile{Source: m.Source, Target: m.Destination})
	}
	for _, hook := range h.CreateContainer {
		own := mounts.Hook{Path: hook.Path, Args: hook.Args, Env: hook.Env}
		if hook.Timeout != nil {
			own.Timeout = time.Duration(*hook.Timeout) * time.Second
		}
		driver.Hooks = append(driver.Hooks, own)
	}
	return driver, nil
}
