package test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
)

// debianImages are the settings of the images of testdata/apps/build.
var debianImages = map[string]v1.Config{
	"wordpress": {StopSignal: "SIGWINCH"},
	"mariadb":   {Volumes: map[string]struct{}{"/var/lib/mysql": {}}},
	"runit": {StopSignal: "SIGCONT", Volumes: map[string]struct{}{"/var/lib/redis": {}},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "redis-cli", "ping"}, Interval: time.Second, StartPeriod: time.Minute}},
	"postgres": {StopSignal: "SIGINT", Volumes: map[string]struct{}{"/var/lib/postgresql/data": {}},
		Env: []string{"PGDATA=/var/lib/postgresql/data", "PATH=/usr/lib/postgresql/15/bin:/usr/bin"}},
}

// debianRegistry serves images that are built from Debian's packages.
type debianRegistry struct{ *registrytest.Registry }

// buildImages takes NAME:TAG. A test calls it before t.Parallel, because the first build keeps the machine busy.
func buildImages(t *testing.T, refs ...string) debianRegistry {
	needRoot(t)
	testenv.Program(t, "debootstrap")
	testenv.Program(t, "runc")
	reg := registrytest.Start(t, t.TempDir())
	for _, ref := range refs {
		name, tag, _ := strings.Cut(ref, ":")
		said := strings.Fields(onMachine(t, `testdata/apps/build "$1"`, name))
		files, err := os.ReadFile(said[len(said)-1])
		if err != nil {
			t.Fatal(err)
		}
		top := onMachine(t, `install "testdata/apps/entrypoints/$2" "$1/entrypoint"; echo "$3" > "$1/tag"; tar -C "$1" -c entrypoint tag`, t.TempDir(), name, tag)
		config := debianImages[name]
		config.Entrypoint = []string{"/entrypoint"}
		reg.Push(ref, reg.Image(runtime.GOARCH, config, files, []byte(top)))
	}
	return debianRegistry{reg}
}

// serve starts the registry on n1's loopback address, and returns the commands that let a shell there use it.
func (r debianRegistry) serve(c *cluster) string { return r.serveOn(c, "n1") }

func (r debianRegistry) serveOn(c *cluster, node string) string {
	use := "export DOCKER_CONFIG=/run/docker-login REGISTRY=" + r.Host + "; "
	c.must(node, "set -e; setsid -f docker-registry serve "+r.Config+" >/dev/null 2>&1; "+use+`until curl -s --noproxy '*' http://$REGISTRY/; do sleep 0.05; done
		echo `+registrytest.Password+" | UNUM image login $REGISTRY -u "+registrytest.User+"; chmod -R a+rX $DOCKER_CONFIG")
	return use
}

// realApp is a Compose project in testdata/apps. Its scripts reach it through the node $via.
type realApp struct {
	name     string
	images   []string
	services []string // the first one's node loses power
	as       string   // a prefix that makes unum run as the owner
	https    bool
	setUp    string
	write    string // stores $word
	read     string // succeeds if $word is stored
	edit     string // changes the project before the update
	edited   string // succeeds afterwards
}

// survives checks that the application keeps its data through an update of its images, a power loss and a restore.
func (a realApp) survives(t *testing.T, reg debianRegistry) {
	c := upForBackups(t, t.TempDir(), 3, "--disk-size", "8G")
	project, _ := filepath.Abs("testdata/apps/" + a.name)
	there := reg.serve(c.cluster) + "cd /run/" + a.name + "; "
	c.ok("cp -r "+project+" /run; chmod -R a+rX /run/"+a.name+"; install "+c.bin+" /run/unum-for-all", "")
	if a.https {
		c.ok("mkdir /unum/q", "")
		c.preparePebble()
		c.startPebble(time.Hour)
		c.ok("unum https acme https://n1:14000/dir --ca /unum/q/pebble.pem --agree-tos", "")
	}
	var words []string
	script := func(via, word, text string) string { return fmt.Sprintf("set -e; via=%s word=%s; %s", via, word, text) }
	eventually := func(via, word, text string) {
		t.Helper()
		for end := time.Now().Add(hangLimit); ; time.Sleep(time.Second / 2) {
			if out, code := c.sh(via, script(via, word, text)); code == 0 {
				return
			} else if time.Now().After(end) {
				state, _ := c.sh(via, "UNUM service list; UNUM app logs "+a.name+" --tail 30")
				t.Fatalf("%s: %s: %s\n%s", word, text, out, state)
			}
		}
	}
	began := time.Now()
	stage := func(via, word string) {
		t.Helper()
		for _, old := range words {
			eventually(via, old, a.read)
		}
		if _, code := c.sh(via, script(via, word, a.read)); code == 0 {
			t.Fatalf("%s is found before it is written", word)
		}
		c.must(via, script(via, word, a.write+"\n"+a.read))
		words = append(words, word)
		t.Log(word, "after", time.Since(began).Round(time.Second))
	}
	apply := func(tag string) {
		t.Helper()
		unum := a.as + "/run/unum-for-all "
		for _, image := range a.images { // each within hangLimit
			c.ok(there+unum+"image pull -q $REGISTRY/"+image+":"+tag, "")
		}
		c.ok(there+"echo TAG="+tag+" > .env; "+unum+"apply compose.yaml", "")
		for _, s := range a.services {
			c.ok(there+unum+"service exec "+s+" -- cat /tag", "^"+tag+"\n$")
		}
	}
	apply("1")
	eventually("n2", "", a.setUp)
	stage("n2", "deployed")

	c.ok(there+a.edit, "")
	apply("2")
	eventually("n3", "", a.edited)
	stage("n3", "updated")

	victim, via := c.hostOf("n1", a.services[0], ""), "n1"
	if victim == via {
		via = "n2"
	}
	c.lab("kill", victim)
	c.hostOf(via, a.services[0], victim)
	stage(via, "recovered")
	c.lab("start", victim)

	c.ok("create b", "full")
	c.lab("down")
	c = upForBackups(t, c.dir, 1, "--disk-size", "8G") // without the registry, the project or the ACME server
	c.ok("restore b", "restored the cluster")
	stage("n1", "restored")
}

func TestWordPress(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "pebble")
	reg := buildImages(t, "mariadb:1", "mariadb:2", "wordpress:1", "wordpress:2")
	t.Parallel()
	get := curlVia("$via", "/unum/q/acme.pem") + "-L https://" + shopHost
	call := func(method string, members ...string) string {
		text := ""
		for _, m := range members {
			name, value, _ := strings.Cut(m, "=")
			text += "<member><name>" + name + "</name><value>" + value + "</value></member>"
		}
		return get + `/xmlrpc.php -H 'Content-Type: text/xml' -d "<methodCall><methodName>wp.` + method + "</methodName><params><param><value>1</value></param>" +
			"<param><value>ana</value></param><param><value>sesame</value></param><param><value><struct>" + text + `</struct></value></param></params></methodCall>"`
	}
	realApp{name: "blog", images: []string{"mariadb", "wordpress"}, services: []string{"blog-db", "blog-wordpress"}, https: true,
		setUp: get + "/wp-admin/install.php?step=2 -d 'weblog_title=Blog&user_name=ana&admin_password=sesame&admin_password2=sesame&admin_email=ana@blog.test' | grep 'Success!\\|Already Installed'",
		// WordPress does not sync an upload, so a snapshot flushes it.
		write: "path=$(" + call("uploadFile", "name=$word.txt", "type=text/plain", "bits=uploaded $word") + ` | grep -om1 "/wp-content/[^<]*txt"); ` +
			call("newPost", "post_status=publish", "post_title=$path") + "; UNUM volume snapshot root $word",
		read: "path=$(" + get + ` | grep -o "/wp-content/[a-z0-9/]*$word.txt" | head -1); ` + get + `$path | grep -x "uploaded $word"`,
	}.survives(t, reg)
}

func TestDNSServer(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "nsupdate")
	reg := buildImages(t, "bind:1", "bind:2")
	t.Parallel()
	const dig = "dig +short +notcp +tries=3 @$via "
	realApp{name: "dns", images: []string{"bind"}, services: []string{"dns-bind"},
		setUp: dig + "version.bind CH TXT | grep first",
		write: `printf '%s\n' "server $via" "zone home.test" "add $word.home.test 60 TXT stored" send | nsupdate`,
		read:  dig + "$word.home.test TXT | grep -x .stored.",
		edit:  "sed -i s/first/second/ named.conf", edited: dig + "version.bind CH TXT | grep second",
	}.survives(t, reg)
}

// An ordinary user runs Redis, as the image's account for it, under an init.
func TestApplicationUnderInit(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	reg := buildImages(t, "runit:1", "runit:2")
	t.Parallel()
	redis := func(command string) string {
		return `printf '%s\r\n' "` + command + `" QUIT | timeout 20 bash -c "exec 3<>/dev/tcp/$via/6379; cat >&3; cat <&3"`
	}
	realApp{name: "store", images: []string{"runit"}, services: []string{"store-redis"}, as: asZora,
		setUp: "UNUM service exec store-redis -- cat /proc/1/comm | grep -x runit",
		write: redis("SET $word stored"), read: redis("GET $word") + " | grep ^stored",
	}.survives(t, reg)
}
