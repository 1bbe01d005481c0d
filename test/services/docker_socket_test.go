package services

import (
	_ "embed"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// dockerTools is where scripts/deps installs Traefik and Docker's client.
const dockerTools = "/opt/unum-docker/bin/"

// docker runs Docker's client in the container of zora's application tools, as an ordinary user there.
const docker = "$zora service exec -u web tools-cli docker "

var (
	//go:embed testdata/socket/tools.yaml
	socketTools string
	//go:embed testdata/socket/edge.yaml
	socketEdge string
	//go:embed testdata/socket/blog.yaml
	socketBlog string
	//go:embed testdata/socket/Dockerfile
	socketDockerfile string
)

// hereFile returns a script that creates a file with the text.
func hereFile(name, text string) string { return "cat > " + name + " <<'END'\n" + text + "END\n" }

// drainN1 keeps replicas off the node on which the scripts run. The registry stays there, so the drain never completes.
const drainN1 = "unum drain n1 --timeout 100ms >&2 || :; "

func TestDockerClient(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "runc")
	testenv.Program(t, dockerTools+"docker")
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.Push("cli:1", v1.Config{StopSignal: "KILL", Cmd: []string{"sleep", "9999"}, Env: []string{"PATH=/bin:" + dockerTools},
		Labels: map[string]string{"vendor": "acme"}, ExposedPorts: map[string]struct{}{"81/tcp": {}}}, c.Layer("add "+dockerTools+"docker"))
	c.Says(hereFile("tools.yaml", socketTools)+`set -e; echo REG=$reg > .env; $zora apply --dry-run tools.yaml 2>&1 | grep -c 'control is unavailable'
		`+drainN1+"$zora apply tools.yaml >&2; unum undrain n1 >&2", "1\n")
	if t.Failed() {
		return
	}
	c.RunParts([]harness.ImagePart{{Name: "list", Run: dockerLists}, {Name: "logs", Run: dockerFollowsLogs}, {Name: "other user", Run: dockerHidesOtherUsers},
		{Name: "daemon restart", Run: dockerOutlivesDaemon}, {Name: "failover", Run: dockerFailsOver}})
}

func dockerLists(c harness.ImageLab) {
	c.AwaitSuccess("n1", c.Script(docker+"ps | grep '(healthy)'"))
	c.Says(docker+`ps --format '{{.Names}} {{.State}} {{.Ports}} {{.Label "vendor"}}' | sort`, "Talker running  \ntools-cli-1 running 81/tcp acme\n")
	c.Says(docker+`ps -a --filter status=exited --format '{{.Names}} {{.Status}}' | cut -d ' ' -f 1-3`, "tools-once-1 Exited (0)\n")
	c.Says(docker+`inspect -f '{{index .Config.Labels "note"}} {{.Config.Env}}' Talker`, "<b>\x1b[2J [A=b]\n")
	c.Says(docker+`network ls --format '{{.Name}} {{.Driver}}'; `+docker+"info -f '{{.ContainersRunning}}'", "tools_default bridge\n2\n")
	c.Says(docker+`stats --no-stream --format '{{.PIDs}} {{.MemUsage}} {{.CPUPerc}}' Talker | grep -cE '^[1-9] [0-9.]+MiB / 64MiB [0-9.]+%$'`, "1\n")
	c.Fails(docker+"stop Talker", 1, "read-only")
	c.Fails(docker+"run --rm busybox", 125, "read-only")
}

func dockerFollowsLogs(c harness.ImageLab) {
	c.Says(docker+"logs Talker 2> err; cat err", "hello <b>\ntrouble\n")
	c.Says(docker+`logs -f -t Talker > followed 2> /dev/null & until grep -q hello followed; do sleep 0.1; done
		$zora service exec tools-talker touch /finish; wait $!; sed 's/^20[^ ]*Z/TIME/' followed`, "TIME hello <b>\nTIME bye\n")
	c.AwaitSuccess("n1", c.Script(docker+"events --since 1 --until 0s --filter container=Talker | grep 'container die.*exitCode=0'"))
	c.Says(docker+"logs --tail 1 Talker; "+docker+"logs --since 0s Talker", "bye\n")
}

func dockerHidesOtherUsers(c harness.ImageLab) {
	const asRoot = "unum service exec ops-cli docker "
	c.Says("unum apply --name ops tools.yaml >&2; "+asRoot+"ps -q --no-trunc --filter name=ops-cli > roots; "+docker+"ps -q --no-trunc > zoras; cat roots zoras | wc -l", "2\n")
	for _, command := range []string{"logs", "container inspect", "stats --no-stream"} {
		c.Fails(docker+command+" $(cat roots)", 1, "No such container")
		c.Fails(asRoot+command+" $(cat zoras)", 1, "No such container")
	}
	c.Says(asRoot+`ps -a --format '{{.Label "com.docker.compose.project"}}' | sort -u; unum app remove ops >&2`, "ops\n")
}

func dockerOutlivesDaemon(c harness.ImageLab) {
	c.Says("$zora service exec tools-cli touch /same", "")
	c.Lab("restart", c.HostOf("n1", "tools-cli", ""))
	c.AwaitSuccess("n1", c.Script("$zora service exec tools-cli ls /same"))
	c.Says(docker+"ps -q --no-trunc | cmp - zoras", "")
}

func dockerFailsOver(c harness.ImageLab) {
	lost := c.HostOf("n1", "tools-cli", "")
	c.Lab("kill", lost)
	c.HostOf("n1", "tools-cli", lost)
	c.Says(docker+"ps -q --no-trunc | cmp - zoras", "")
}

// Traefik finds the port in the Dockerfile's EXPOSE, and the address in a network that two applications share.
func TestTraefikRoutesByLabels(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	for _, program := range []string{"runc", "buildah", dockerTools + "traefik"} {
		testenv.Program(t, program)
	}
	t.Parallel()
	c := harness.UpWithImages(t)
	c.Lab("add")
	c.Push("traefik:3", v1.Config{Entrypoint: []string{dockerTools + "traefik"}}, c.Layer("add /bin/true")) // for the dynamic loader
	c.Says("set -e; echo REG=$reg > .env; mkdir site; cp $(command -v busybox) site\n"+
		hereFile("edge.yaml", socketEdge)+hereFile("blog.yaml", socketBlog)+hereFile("site/Dockerfile", socketDockerfile)+
		"$zora apply edge.yaml >&2", "")
	answers := func(host, want string) {
		t.Helper()
		if t.Failed() {
			t.FailNow()
		}
		c.AwaitSuccess("n1", "curl -sS --noproxy '*' -m 10 -H 'Host: "+host+"' 127.0.0.1:8000 | grep -x '"+want+"'")
	}
	const unknown = "404 page not found"
	answers("blog.test", unknown)
	c.Says("HOST=blog.test $zora apply blog.yaml >&2", "")
	answers("blog.test", "built")

	c.Says(drainN1, "")
	lost := c.HostOf("n1", "blog-web", "n1")
	c.Says("unum undrain n1 >&2", "")
	answers("blog.test", "built")
	c.Lab("kill", lost)
	c.HostOf("n1", "blog-web", lost)
	answers("blog.test", "built")

	c.Says("HOST=news.test $zora apply blog.yaml >&2", "")
	answers("news.test", "built")
	answers("blog.test", unknown)
}
