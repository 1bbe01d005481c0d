package test

import (
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
)

func TestContainers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	t.Parallel()
	c := upWithImages(t)
	c.lab("add")
	c.push("box:1", v1.Config{StopSignal: "SIGINT", Cmd: []string{"sh", "-c", "sleep ${SLOW:-0}; touch /well; trap 'echo stopped > /data/end; exit' INT; sleep 999 & wait"},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "ls", "/well"}, Interval: time.Second, StartPeriod: time.Minute, Retries: 1}})
	c.runParts([]imagesPart{{"placement", containerPlacement}, {"exec", containerExec}, {"daemon", containerOutlivesDaemon}, {"fence", containerIsFenced},
		{"partners", containersShareANode}})
}

const (
	hideRunc = `r=$(readlink -f $(command -v runc)); echo $r > /run/runc-path; mount --bind /dev/null $r`
	showRunc = `umount $(cat /run/runc-path)`
	inBox    = "$zora service exec box "
)

func (c images) awaitBox(node, state string) {
	c.t.Helper()
	c.awaitService("n1", "box", state+" on "+node, func(s view.ServiceJSON) bool {
		return len(s.Replicas) == 1 && s.Replicas[0].Node == node && s.Replicas[0].State == state
	})
}

// containerPlacement leaves the service box on n2.
func containerPlacement(c images) {
	for _, n := range []string{"n1", "n2", "n3"} {
		c.must(n, hideRunc)
	}
	const create = "$zora service create box --image $reg/box:1 --confine --mount box:/data "
	c.fails(create, 125, "doctor --fix")
	c.fails(create+"--privileged", 125, "may be privileged")
	c.says("unum service create plain --image $app -- 'sleep 999' > /dev/null", "")
	c.fails("unum service exec plain ls", 125, "without runc")
	c.fails("$zora service exec plain ls", 125, "another user")
	c.says("unum service remove plain > /dev/null; unum doctor | grep -c 'runc is not installed'", "1\n")
	c.must("n2", showRunc)
	c.says(create+"-e SLOW=8 --health-timeout 5s > /dev/null", "") // the image's start period comes first
	c.awaitBox("n2", "healthy")
}

func containerExec(c images) {
	c.says(inBox+"sh -c 'hostname; id -u; ls /unum || echo confined; exit 7' 2> /dev/null; echo $?", "box\n0\nconfined\n7\n")
	c.says("head -c 5000000 /dev/urandom > big; unum service exec -i box cat < big | cmp - big; yes | "+inBox+"-i busybox head -1", "y\n")
	c.says(inBox+"sh -c 'mkdir -m 700 /data/db; chown web /data/db'; "+inBox+"-u web -w /data/db -e A=b -- sh -c 'echo $A > f; chmod 600 f; ln f g; cat g'", "b\n")
	c.says(`printf 'stty size; exit 3\n' | script -qec "stty rows 31 cols 91; unum service exec -it box sh" /dev/null > typed; echo $?; grep -c '31 91' typed`, "3\n1\n")
	c.says(inBox+"cat < big | cmp - big; echo piped | "+inBox+"cat; echo kept | "+inBox+"-i=false cat; "+inBox+"-t echo dump; echo restore | "+inBox+"-t cat", "piped\ndump\nrestore\n")
	c.fails(inBox+"typo", 126, "not found")
	c.fails(inBox+"-it sh < /dev/null", 125, "not a terminal")
	c.fails(inBox+"--replica 1 ls", 125, "not a running replica")
	c.fails("setpriv --reuid $(stat -c %u /unum/.volumes/4711/box/db) unum run true", 125, "reserved for containers")
	c.says(inBox+`sh -c 'trap "touch /data/left" INT; touch /data/began; sleep 999' & cd /unum/.volumes/4711/box; `+
		untilThere("began")+"; kill -KILL $!; "+untilThere("left"), "")
}

func containerOutlivesDaemon(c images) {
	c.says("$zora service update box --patience 2m --health-timeout 2m -e SLOW=0 > /dev/null; cat /unum/.volumes/4711/box/end; "+inBox+"touch /kept", "stopped\n")
	c.lab("restart", "n2")
	c.awaitBox("n2", "healthy")
	c.says(inBox+"rm /kept /well", "")
	c.awaitBox("n2", "unhealthy")
	c.says(inBox+"touch /well", "")
	c.awaitBox("n2", "healthy")
}

// containerIsFenced: what a command in a replaced container writes never arrives, and its node's other writes do.
func containerIsFenced(c images) {
	c.says("$zora service update box --patience 5s > /dev/null; "+
		inBox+"sh -c 'exec > /data/log 2>&1; while :; do echo old; sleep 0.05; done &'", "")
	c.must("n3", showRunc)
	c.must("n2", "echo before > /unum/w/bystander; sync /unum/w/bystander; echo pending >> /unum/w/bystander")
	c.lab("cut", "n2")
	c.awaitBox("n3", "healthy")
	c.says(inBox+"sh -c 'echo new >> /data/log; hostname; stat -c %U /data/db/f'", "box\nweb\n")
	c.lab("heal")
	if !holds(hangLimit, func() bool { return strings.TrimSpace(c.must("n2", "ls /var/lib/unum/containers")) == "" }) {
		c.t.Error("the replaced container's layer is left")
	}
	c.says("tail -qn1 /unum/.volumes/4711/box/log bystander", "new\npending\n")
}

// containersShareANode: a named pipe in a volume connects two services, under a policy that would separate them.
func containersShareANode(c images) {
	c.must("n1", showRunc)
	c.says(`set -e; unum policy set round-robin >&2; s="{image: '$reg/box:1', volumes: ['both:/data']}"
		echo "{name: pair, services: {a: $s, b: $s}, volumes: {both: {}}}" > compose.yaml; $zora apply >&2; unum service exec pair-a busybox mkfifo /data/pipe`, "")
	const talk = "timeout 30 unum service exec pair-a sh -c 'echo hello > /data/pipe' & timeout 30 unum service exec pair-b cat /data/pipe"
	c.says(talk, "hello\n")
	c.fails("unum volume snapshot root s > /dev/null; unum volume restore root s", 125, "box, pair-a, pair-b")
	c.says("$zora service update pair-b >&2; "+talk, "hello\n")
}
