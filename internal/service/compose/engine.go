package compose

import (
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// dockerSocket is the usual path of Docker's socket.
const dockerSocket = "/var/run/docker.sock"

// metadata sets what only the Docker Engine API shows.
func (s *service) metadata() {
	all := types.Mapping{}
	for _, file := range s.LabelFiles {
		s.at("label_file").item(file).check(s.r.readEnvFile(file, "", all))
	}
	maps.Copy(all, s.Labels)
	s.spec.Metadata = &api.ContainerMetadata{Name: s.ContainerName, Exposed: s.Expose, Labels: map[string]string{}}
	for key, value := range all {
		s.spec.Metadata.Labels[strings.ToValidUTF8(key, "\uFFFD")] = strings.ToValidUTF8(value, "\uFFFD")
	}
	s.remarkOnProxyLabels(all)
	if s.UseAPISocket {
		s.engineSocket(s.at("use_api_socket"), dockerSocket)
	}
}

// remarkOnProxyLabels says where the labels of Traefik and of caddy-docker-proxy route otherwise than under Docker.
func (s *service) remarkOnProxyLabels(labels types.Mapping) {
	var routed, sticky bool
	for key, value := range labels {
		key = strings.ToLower(key)
		traefik := strings.HasPrefix(key, "traefik.") && !strings.EqualFold(labels["traefik.enable"], "false")
		caddy := strings.HasPrefix(key, "caddy") && strings.Contains(key, "reverse_proxy")
		routed = routed || traefik || caddy
		sticky = sticky || traefik && strings.Contains(key, ".loadbalancer.sticky") && !strings.EqualFold(value, "false") ||
			caddy && strings.HasSuffix(key, ".lb_policy") && (strings.Contains(value, "cookie") || strings.Contains(value, "hash"))
	}
	if routed && s.NetworkMode == "host" {
		s.at("network_mode").remark("a proxy that routes by labels reaches this service only if both run on one node; share a network with the proxy, or place both on that node")
	}
	if sticky && s.GetScale() > 1 {
		s.at("labels").remark("sticky sessions do not work: all replicas have one address, and Unum balances its connections; run one replica")
	}
}

// isEngineSocket reports whether a bind mount asks for the socket of Docker or Podman. Files mount /dev/null to go without.
func isEngineSocket(m jobstate.Mount) bool {
	return slices.Contains([]string{"docker.sock", "podman.sock"}, path.Base(m.Source)) || path.Base(m.Target) == "docker.sock" && m.Source != "/dev/null"
}

// engineSocket gives the container the read-only Engine API, in place of any socket of the node's.
func (s *service) engineSocket(k key, target string) {
	if target = path.Clean(target); !slices.Contains(s.spec.Container.EngineSockets, target) {
		s.option(k, &api.ContainerOptions{EngineSockets: []string{target}})
	}
	k.remark("Docker's socket is read-only, and shows only your applications; control is unavailable, so this service cannot start, stop, update or enter containers")
	k.remark("only root, the service's user and its group can open Docker's socket; if the image switches to another user, put that user's group first in group_add")
	if s.NetworkMode == "host" || s.NetworkMode == "bridge" {
		k.remark("with network_mode: %s, this service cannot reach the addresses of other applications' containers; share a network with them", s.NetworkMode)
	}
	for _, v := range s.Volumes {
		if outer := path.Clean(v.Target); v.Type == types.VolumeTypeBind && v.ReadOnly && outer != target && mounts.Within(target, outer) {
			k.refuse("Docker's socket cannot be placed inside the read-only mount %s", outer)
		}
	}
}

// remarkOnDockerFiles warns of a mount through which a program expects to see Docker's containers.
func remarkOnDockerFiles(k key, source string) {
	switch source = path.Clean(source); {
	case source == "/var/run", source == "/run":
		k.remark("the node's %s has no socket that shows Unum's containers; mount %s itself for that", source, dockerSocket)
	case mounts.Within(source, "/var/lib/docker"):
		k.remark("%s has no files or logs of Unum's containers; Docker's socket has their logs", source)
	}
}
