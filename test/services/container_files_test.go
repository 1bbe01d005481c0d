package services

import (
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// countsStarts is a Compose file whose container adds a letter to /starts at each start, and fails when /crash appears.
const countsStarts = `{name: keep, services: {box: {image: '$app', user: root, restart: always, stop_grace_period: 1s, x-unum: {patience: 2m},
	command: ['echo -n x >> /starts; until rm /crash 2> /dev/null; do sleep 0.1; done; exit 1']}}}`

func TestContainerKeepsItsFiles(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	const inBox = "unum service exec keep-box "
	after := func(event, starts string) (node string) {
		t.Helper()
		var got string
		if !harness.Holds(harness.HangLimit, func() bool {
			got, _ = c.Sh("n1", inBox+"sh -c 'cat /starts; echo \" $UNUM_NODE\"'")
			return strings.HasPrefix(got, starts+" n")
		}) {
			t.Fatalf("after %s: %q, want %q", event, got, starts)
		}
		return strings.Fields(got)[1]
	}
	crash := func() { c.Sh("n1", inBox+"touch /crash") } // the command may end with the container
	noLayer := func(node string) {
		t.Helper()
		if !harness.Holds(harness.HangLimit, func() bool { return c.Must(node, "ls /var/lib/unum/containers 2> /dev/null || true") == "" }) {
			t.Fatalf("a layer is left on %s", node)
		}
	}

	// This policy would send each start to another node.
	c.Must("n1", harness.HideRunc)
	c.Says(`set -e; unum policy set round-robin >&2; echo "`+strings.ReplaceAll(countsStarts, "\t", "")+`" > compose.yaml; $zora apply 2>&1 | grep -c 'starts from its image'`, "1\n")
	node := after("the first start", "x")
	crash()
	after("a crash", "xx")
	crash()
	after("a second crash", "xxx")
	c.Says("$zora app restart keep >&2", "")
	after("a restart", "xxxx")
	c.Says("$zora app stop keep >&2; $zora apply >&2", "")
	after("a stop", "xxxxx")
	c.Says(inBox+"busybox dd if=/dev/null of=/starts conv=notrunc,fsync", "") // a kill cuts the power
	c.Lab("kill", node)
	c.Lab("start", node)
	after("a reboot", "xxxxxx")

	c.Says("unum drain "+node+" >&2; unum undrain "+node+" >&2", "")
	other := after("a move", "x")
	noLayer(node)
	crash()
	after("a crash on the other node", "xx")
	c.Says("$zora service update keep-box >&2", "")
	after("an update", "x")
	crash()
	after("a crash of the new version", "xx")
	c.Says("$zora app remove keep >&2; $zora apply >&2", "")
	after("a removal", "x")
	c.Says("$zora app remove keep >&2", "")
	noLayer(node)
	noLayer(other)
}

func TestHostGatewayIsOneMachine(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Says(`set -e; unum policy set round-robin >&2; s="image: '$app', command: ['sleep 999'], extra_hosts: ['pc:host-gateway']"
		echo "{name: gate, services: {a: {$s}, b: {$s}, c: {$s, network_mode: host}}}" > compose.yaml; $zora apply 2>&1 | grep -c 'runs only on node n1'
		for s in a b c; do unum service exec gate-$s sh -c 'echo $UNUM_NODE'; done; $zora apply 2>&1 | grep -c 'starts again' || true`, "3\nn1\nn1\nn1\n0\n")
}
