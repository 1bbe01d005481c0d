package services

import (
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestContainers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.Push("box:1", v1.Config{StopSignal: "SIGINT", Cmd: []string{"sh", "-c", "sleep ${SLOW:-0}; touch /well; trap 'echo stopped > /data/end; exit' INT; sleep 999 & wait"},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "ls", "/well"}, Interval: time.Second, StartPeriod: time.Minute, Retries: 1}})
	c.RunParts([]harness.ImagePart{{Name: "placement", Run: containerPlacement}, {Name: "exec", Run: containerExec}, {Name: "daemon", Run: containerOutlivesDaemon}, {Name: "fence", Run: containerIsFenced},
		{Name: "partners", Run: containersShareANode}})
}

// containerPlacement leaves the service box on n2.
func containerPlacement(c harness.ImageLab) {
	for _, n := range []string{"n1", "n2", "n3"} {
		c.Must(n, harness.HideRunc)
	}
	const create = "$zora service create box --image $reg/box:1 --confine --mount box:/data "
	c.Fails(create, 125, "doctor --fix")
	c.Fails(create+"--privileged", 125, "may be privileged")
	c.Says("unum service create plain --image $app -- 'sleep 999' > /dev/null", "")
	c.Fails("unum service exec plain ls", 125, "without runc")
	c.Fails("$zora service exec plain ls", 125, "another user")
	c.Says("unum service remove plain > /dev/null; unum doctor | grep -c 'runc is not installed'", "1\n")
	c.Must("n2", harness.ShowRunc)
	c.Says(create+"-e SLOW=8 --health-timeout 5s > /dev/null", "") // the image's start period comes first
	c.AwaitBox("n2", "healthy")
}

func containerExec(c harness.ImageLab) {
	c.Says(harness.InBox+"sh -c 'hostname; id -u; ls /unum || echo confined; exit 7' 2> /dev/null; echo $?", "box\n0\nconfined\n7\n")
	c.Says("head -c 5000000 /dev/urandom > big; unum service exec -i box cat < big | cmp - big; yes | "+harness.InBox+"-i busybox head -1", "y\n")
	c.Says(harness.InBox+"sh -c 'mkdir -m 700 /data/db; chown web /data/db'; "+harness.InBox+"-u web -w /data/db -e A=b -- sh -c 'echo $A > f; chmod 600 f; ln f g; cat g'", "b\n")
	c.Says(`printf 'stty size; exit 3\n' | script -qec "stty rows 31 cols 91; unum service exec -it box sh" /dev/null > typed; echo $?; grep -c '31 91' typed`, "3\n1\n")
	c.Says(harness.InBox+"cat < big | cmp - big; echo piped | "+harness.InBox+"cat; echo kept | "+harness.InBox+"-i=false cat; "+harness.InBox+"-t echo dump; echo restore | "+harness.InBox+"-t cat", "piped\ndump\nrestore\n")
	c.Fails(harness.InBox+"typo", 126, "not found")
	c.Fails(harness.InBox+"-it sh < /dev/null", 125, "not a terminal")
	c.Fails(harness.InBox+"--replica 1 ls", 125, "not a running replica")
	c.Fails("setpriv --reuid $(stat -c %u /unum/.volumes/4711/box/db) unum run true", 125, "reserved for containers")
	c.Says(harness.InBox+`sh -c 'trap "touch /data/left" INT; touch /data/began; sleep 999' & cd /unum/.volumes/4711/box; `+
		harness.UntilThere("began")+"; kill -KILL $!; "+harness.UntilThere("left"), "")
}

func containerOutlivesDaemon(c harness.ImageLab) {
	c.Says("$zora service update box --patience 2m --health-timeout 2m -e SLOW=0 > /dev/null; cat /unum/.volumes/4711/box/end; "+harness.InBox+"touch /kept", "stopped\n")
	c.Lab("restart", "n2")
	c.AwaitBox("n2", "healthy")
	c.Says(harness.InBox+"rm /kept /well", "")
	c.AwaitBox("n2", "unhealthy")
	c.Says(harness.InBox+"touch /well", "")
	c.AwaitBox("n2", "healthy")
}

// containerIsFenced: what a command in a replaced container writes never arrives, and its node's other writes do.
func containerIsFenced(c harness.ImageLab) {
	c.Says("$zora service update box --patience 5s > /dev/null; "+
		harness.InBox+"sh -c 'exec > /data/log 2>&1; while :; do echo old; sleep 0.05; done &'", "")
	c.Must("n3", harness.ShowRunc)
	c.Must("n2", "echo before > /unum/w/bystander; sync /unum/w/bystander; echo pending >> /unum/w/bystander")
	c.Lab("cut", "n2")
	c.AwaitBox("n3", "healthy")
	c.Says(harness.InBox+"sh -c 'echo new >> /data/log; hostname; stat -c %U /data/db/f'", "box\nweb\n")
	c.Lab("heal")
	if !harness.Holds(harness.HangLimit, func() bool { return strings.TrimSpace(c.Must("n2", "ls /var/lib/unum/containers")) == "" }) {
		c.T.Error("the replaced container's layer is left")
	}
	c.Says("tail -qn1 /unum/.volumes/4711/box/log bystander", "new\npending\n")
}

// containersShareANode: a named pipe in a volume connects two services, under a policy that would separate them.
func containersShareANode(c harness.ImageLab) {
	c.Must("n1", harness.ShowRunc)
	c.Says(`set -e; unum policy set round-robin >&2; s="{image: '$reg/box:1', volumes: ['both:/data']}"
		echo "{name: pair, services: {a: $s, b: $s}, volumes: {both: {}}}" > compose.yaml; $zora apply >&2; unum service exec pair-a busybox mkfifo /data/pipe`, "")
	const talk = "timeout 30 unum service exec pair-a sh -c 'echo hello > /data/pipe' & timeout 30 unum service exec pair-b cat /data/pipe"
	c.Says(talk, "hello\n")
	c.Fails("unum volume snapshot root s > /dev/null; unum volume restore root s", 125, "box, pair-a, pair-b")
	c.Says("$zora service update pair-b >&2; "+talk, "hello\n")
}
