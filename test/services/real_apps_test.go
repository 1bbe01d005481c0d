package services

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// realApp is a Compose project in test/testdata/apps. Its scripts reach it through the node $via.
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
func (a realApp) survives(t *testing.T, reg harness.DebianRegistry) {
	c := harness.UpForBackups(t, t.TempDir(), 3, "--disk-size", "8G")
	project, _ := filepath.Abs("../testdata/apps/" + a.name)
	there := reg.Serve(c.Cluster) + "cd /run/" + a.name + "; "
	c.OK("cp -r "+project+" /run; chmod -R a+rX /run/"+a.name+"; install "+c.Bin+" /run/unum-for-all", "")
	if a.https {
		c.OK("mkdir /unum/q", "")
		preparePebble(c.Cluster)
		startPebble(c.Cluster, time.Hour)
		c.OK("unum https acme https://n1:14000/dir --ca /unum/q/pebble.pem --agree-tos", "")
	}
	var words []string
	script := func(via, word, text string) string { return fmt.Sprintf("set -e; via=%s word=%s; %s", via, word, text) }
	eventually := func(via, word, text string) {
		t.Helper()
		for end := time.Now().Add(harness.HangLimit); ; time.Sleep(time.Second / 2) {
			if out, code := c.Sh(via, script(via, word, text)); code == 0 {
				return
			} else if time.Now().After(end) {
				state, _ := c.Sh(via, "UNUM service list; UNUM app logs "+a.name+" --tail 30")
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
		if _, code := c.Sh(via, script(via, word, a.read)); code == 0 {
			t.Fatalf("%s is found before it is written", word)
		}
		c.Must(via, script(via, word, a.write+"\n"+a.read))
		words = append(words, word)
		t.Log(word, "after", time.Since(began).Round(time.Second))
	}
	apply := func(tag string) {
		t.Helper()
		unum := a.as + "/run/unum-for-all "
		for _, image := range a.images { // each within harness.HangLimit
			c.OK(there+unum+"image pull -q $REGISTRY/"+image+":"+tag, "")
		}
		c.OK(there+"echo TAG="+tag+" > .env; "+unum+"apply compose.yaml", "")
		for _, s := range a.services {
			c.OK(there+unum+"service exec "+s+" -- cat /tag", "^"+tag+"\n$")
		}
	}
	apply("1")
	eventually("n2", "", a.setUp)
	stage("n2", "deployed")

	c.OK(there+a.edit, "")
	apply("2")
	eventually("n3", "", a.edited)
	stage("n3", "updated")

	victim, via := c.HostOf("n1", a.services[0], ""), "n1"
	if victim == via {
		via = "n2"
	}
	c.Lab("kill", victim)
	c.HostOf(via, a.services[0], victim)
	stage(via, "recovered")
	c.Lab("start", victim)

	c.OK("create b", "full")
	c.Lab("down")
	c = harness.UpForBackups(t, c.Dir, 1, "--disk-size", "8G") // without the registry, the project or the ACME server
	c.OK("restore b", "restored the cluster")
	stage("n1", "restored")
}

func TestWordPress(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Services)
	testenv.Program(t, "pebble")
	reg := harness.BuildImages(t, "mariadb:1", "mariadb:2", "wordpress:1", "wordpress:2")
	testenv.ParallelAfterSetup(t)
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
	reg := harness.BuildImages(t, "bind:1", "bind:2")
	testenv.ParallelAfterSetup(t)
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
	reg := harness.BuildImages(t, "runit:1", "runit:2")
	testenv.ParallelAfterSetup(t)
	redis := func(command string) string {
		return `printf '%s\r\n' "` + command + `" QUIT | timeout 20 bash -c "exec 3<>/dev/tcp/$via/6379; cat >&3; cat <&3"`
	}
	realApp{name: "store", images: []string{"runit"}, services: []string{"store-redis"}, as: harness.AsZora,
		setUp: "UNUM service exec store-redis -- cat /proc/1/comm | grep -x runit",
		write: redis("SET $word stored"), read: redis("GET $word") + " | grep ^stored",
	}.survives(t, reg)
}
