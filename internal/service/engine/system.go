package engine

import (
	"io"
	"runtime"
	"time"

	docker "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/registry"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/api/types/system"
	"golang.org/x/sys/unix"
)

// Clients choose their calls by these versions. dockerVersion is the release that introduced apiVersion.
const (
	apiVersion    = "1.52"
	minAPIVersion = "1.24"
	dockerVersion = "29.0.0+unum"
)

func (*socket) ping(c *call) error {
	c.w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	c.w.Header().Set("Swarm", string(swarm.LocalNodeStateInactive))
	_, err := io.WriteString(c, "OK")
	return err
}

func uname() (release, machine string) {
	var u unix.Utsname
	_ = unix.Uname(&u) // it fails only for a bad pointer
	return unix.ByteSliceToString(u.Release[:]), unix.ByteSliceToString(u.Machine[:])
}

func (*socket) version(c *call) error {
	kernel, _ := uname()
	return c.send(system.VersionResponse{Platform: system.PlatformInfo{Name: "Unum (read-only)"}, Version: dockerVersion,
		APIVersion: apiVersion, MinAPIVersion: minAPIVersion, Os: runtime.GOOS, Arch: runtime.GOARCH, KernelVersion: kernel})
}

// info describes the container's node, but keeps its ID and name through a failover, because monitors key their data by them.
func (s *socket) info(c *call) error {
	node := sampleNode()
	info := system.Info{ID: makeID("engine", s.clusterID, s.tenant.owner), Name: "unum", OperatingSystem: "Unum", OSType: runtime.GOOS,
		ServerVersion: dockerVersion, NCPU: int(node.NodeCPUs), MemTotal: int64(node.NodeMemory), SystemTime: time.Now().Format(time.RFC3339Nano),
		MemoryLimit: true, CPUCfsPeriod: true, CPUCfsQuota: true, PidsLimit: true, DefaultRuntime: "runc", LoggingDriver: logDriver,
		RegistryConfig: &registry.ServiceConfig{}, Swarm: swarm.Info{LocalNodeState: swarm.LocalNodeStateInactive}}
	info.KernelVersion, info.Architecture = uname()
	for _, r := range s.tenant.containers() {
		if info.Containers++; r.state() == docker.StateRunning {
			info.ContainersRunning++
		} else {
			info.ContainersStopped++
		}
	}
	return c.send(info)
}
