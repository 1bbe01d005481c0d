package services

import (
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

// fragileShop has no restart policies. Its web server exits when its connection to the database breaks. Its report has no
// network. Both fail once the file quit exists, and their mount pins them to the node that applies the file.
const fragileShop = `name: shop
services:
  db:
    image: ${IMAGE}
    command: [sh, -c, "exec busybox nc -ll -p 5432 -e cat"]
    stop_signal: KILL
    healthcheck: {test: [CMD, busybox, nc, 127.0.0.1, "5432", -e, "echo"], interval: 1s}
  web:
    image: ${IMAGE}
    profiles: [front]
    depends_on: {db: {condition: service_healthy}}
    volumes: ["${FLAGS}:/flags:ro"]
    command: [sh, -c, "busybox nc db 5432 -e sh -c 'echo hello; read x; echo connected >/state; read x' & until [ -e /flags/quit ] || ! kill -0 $$!; do sleep 0.1; done; exit 1"]
  report:
    image: ${IMAGE}
    profiles: [front]
    network_mode: none
    volumes: ["${FLAGS}:/flags:ro"]
    command: [sh, -c, "until [ -e /flags/quit ]; do sleep 0.1; done; exit 1"]
`

func TestAnExitAfterADaemonsCrashIsNotFinal(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.Push("plain:1", v1.Config{})
	c.Says("unum image pull $reg/plain:1 >&2", "") // only n1 reaches the registry
	flags := c.Home + "/flags"
	c.Says("mkdir "+flags+"; printf 'IMAGE=%s\nFLAGS=%s\n' $reg/plain:1 "+flags+" > .env; cat > compose.yaml <<'END'\n"+fragileShop+"END", "")
	c.Must("n2", c.Script("set -e; UNUM drain n2; UNUM apply; UNUM undrain n2; COMPOSE_PROFILES=front UNUM apply"))
	await := func(name, state string, restarts uint64) view.ServiceJSON {
		t.Helper()
		return c.AwaitService("n2", name, state, func(s view.ServiceJSON) bool { return s.State == state && s.Restarts == restarts })
	}
	succeeds := func(script string) {
		t.Helper()
		reachable{harness.FloatingLab{Cluster: c.Cluster}}.await("n2", script)
	}
	const connected = "UNUM service exec shop-web cat /state"
	succeeds(connected)

	dbNode := await("shop-db", "running", 0).Replicas[0].Node
	c.Lab("restart", dbNode)
	web := await("shop-web", "running", 1)
	succeeds(connected)
	cause := "exited with code 1 after the daemon of " + dbNode + " went away"
	if web.Failure != nil || !strings.Contains(web.LastRestart.Why, cause) {
		t.Errorf("the latest failure is %+v, and the latest restart %+v", web.Failure, web.LastRestart)
	}
	succeeds("UNUM events | grep '" + cause + "'")

	// The same outage excuses neither the successor nor a container without connections.
	c.Must("n2", "touch "+flags+"/quit")
	await("shop-web", "exited", 1)
	await("shop-report", "exited", 0)
}
