package services

import (
	_ "embed"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

//go:embed testdata/compose/vpn.yaml
var composeVPN string

// The client exits for good if it ever starts outside the namespace of the latest healthy VPN container.
func TestAnApplicationKeepsItsOrderAndItsSharedNetwork(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.Push("plain:1", v1.Config{})
	c.Says("echo IMAGE=$reg/plain:1 > .env; cat > compose.yaml <<'END'\n"+composeVPN+"END", "")
	c.Fails("$zora apply --dry-run", 125, "may have the capability NET_ADMIN")
	// Job 1 is the registry, which would block the drain.
	c.Says("set -e; unum image pull $reg/plain:1 >&2; unum kill -KILL 1; unum drain n1 >&2; unum apply >&2; unum undrain n1 >&2", "")

	// running waits until a service runs on another node than not.
	running := func(name, not string) view.ServiceJSON {
		t.Helper()
		s := c.AwaitService("n1", "media-"+name, "running", func(s view.ServiceJSON) bool {
			return s.State == "running" && s.Replicas[0].Node != not || s.State == "exited"
		})
		if s.Failure != nil && name != "vpn" {
			t.Fatalf("%s has failed: %+v", name, s.Failure)
		}
		return s
	}
	// serves waits for the client's page, and returns the node of the VPN container.
	serves := func(not, version string) string {
		t.Helper()
		t.Logf("waiting for version %s on another node than %q", version, not)
		node := running("vpn", not).Replicas[0].Node
		running("client", not)
		running("web", not)
		for _, get := range []string{"curl -s -m 5 --noproxy '*' localhost:8080", "UNUM service exec media-vpn busybox wget -qO- localhost",
			"UNUM service exec media-web busybox wget -qO- vpn"} {
			reachable{harness.FloatingLab{Cluster: c.Cluster}}.await("n1", get+" | grep -x 'vpn # "+version+" 1 70'")
		}
		return node
	}
	const take = "unum service exec media-web sh -c 'cat /data/stops; busybox dd if=/dev/null of=/data/stops conv=fsync 2> /dev/null'" // synced, because a node is killed next
	node := serves("", "1")

	c.Says("unum app run media client 'busybox wget -qO- localhost' 2> /dev/null < /dev/null", "vpn # 1 1 70\n")

	// The next daemon still knows which network the client shares.
	c.Lab("restart", node)
	serves("", "1")
	restarts := running("client", "").Restarts
	c.Says("unum service exec media-vpn touch /dev/shm/quit || :", "")
	c.AwaitService("n1", "media-client", "restarted", func(s view.ServiceJSON) bool { return s.Restarts > restarts })
	node = serves("", "1")
	c.Says(take, "client\n")

	c.Lab("kill", node)
	node = serves(node, "1")

	c.Says("unum drain "+node+" >&2", "")
	serves(node, "1")
	c.Says(take+"; unum service exec media-web cat /data/starts", "client\nvpn\nmigrate\n")

	c.Says("V=2 unum apply >&2", "")
	serves("", "2")
	c.Says(take, "client\nvpn\n")
}
