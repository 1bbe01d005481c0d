package guests

import (
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// The registry listens on the guests' bridge.
const (
	registryAddr = "10.77.0.1:5000"
	boxImage     = registryAddr + "/box:1"
)

// boxLayer prints a tar archive with busybox, and a file that fills the volume.
const boxLayer = `set -e; cd $(mktemp -d); chmod 755 .; mkdir data; echo image > data/page
cp -L --parents /bin/busybox $(ldd /bin/busybox | grep -o '/[^ ]*') .
for p in sh cat grep httpd ls rm tail touch wget; do ln -s busybox bin/$p; done; tar -c .`

// serveBox serves boxImage, made of the guest's files, until the test ends.
func serveBox(t *testing.T, g *guest) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.Listen("tcp", registryAddr)
	check(err)
	server := &http.Server{Handler: registry.New(registry.Logger(log.New(io.Discard, "", 0)))}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	layer, err := g.ssh(t.Context(), boxLayer).Output()
	check(err)
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: "amd64", RootFS: v1.RootFS{Type: "layers"}})
	check(err)
	img, err = mutate.AppendLayers(img, static.NewLayer(layer, types.OCIUncompressedLayer))
	check(err)
	check(remote.Write(name.MustParseReference(boxImage, name.Insecure), img, remote.WithTransport(new(http.Transport)))) // without a proxy
}

// compose: root's and a user's application run across both nodes, on the distribution's runc.
func (w *world) compose(t *testing.T) {
	serveBox(t, w.alpha)
	w.alpha.put(t, "testdata/compose.yaml", "/srv/compose.yaml")
	t.Run("root", func(t *testing.T) { w.application(t, "shop", "env ", 8080) })
	t.Run("user", func(t *testing.T) { w.application(t, "blog", asAna, 8081) })
}

func (w *world) application(t *testing.T, app, as string, port int) {
	unum := fmt.Sprintf("cd /srv; %sIMAGE=%s PORT=%d unum ", as, boxImage, port)
	web, db := unum+"service exec "+app+"-web ", unum+"service exec "+app+"-db "
	w.alpha.must(t, unum+"image pull --plain-http "+boxImage)
	defer w.alpha.run(unum + "app remove " + app)
	w.alpha.must(t, unum+"apply --name "+app)

	w.alpha.must(t, db+"sh -ec 'cat /proc/1/status; test ! -e /unum; echo written >> /data/page; touch /layer'", "Name:\thttpd", "Seccomp:\t2")
	const firstProcess = "pgrep -of '^httpd -f -p 5432'" // of db
	w.beta.must(t, "cat /proc/$("+firstProcess+")/cgroup", "0::/unum-jobs.service/")
	const page = "image\nwritten"
	w.alpha.must(t, web+"wget -qO- http://db:5432/page", page)
	w.alpha.must(t, db+fmt.Sprintf("wget -qO- http://%s-web.unum:%d/page", app, port), page) // through the firewall's input chain
	w.alpha.must(t, db+"wget -qO- http://"+registryAddr+"/v2/box/tags/list", "box")          // and its forward chain
	for _, g := range []*guest{w.alpha, w.beta} {
		g.expectPublished(t, port, page+"\n")
	}

	w.beta.must(t, "systemctl restart unum")
	w.alpha.until(t, db+"ls /layer")
	// Runtimes size their heaps by this file. It has 64 MiB, and more for Unum's helpers.
	limit, err := strconv.Atoi(w.alpha.must(t, db+"cat /sys/fs/cgroup/memory.max"))
	if err != nil || limit < 88<<20 || limit > 104<<20 {
		t.Errorf("the container sees a memory limit of %d: %v", limit, err)
	}
	// The limit kills only the largest process.
	first := w.beta.must(t, firstProcess)
	w.alpha.expect(t, db+"tail /dev/zero", 137)
	w.beta.must(t, "dmesg --read-clear", "Memory cgroup out of memory", fmt.Sprintf("limit %dkB", limit>>10))
	w.alpha.must(t, db+"ls /layer")
	if now := w.beta.must(t, firstProcess); now != first {
		t.Fatalf("the memory limit has ended the container: its process %s is now %s", first, now)
	}
	// The next container has the same layer after a crash, and a new one after an update. The volume stays.
	w.beta.must(t, "kill -KILL "+first)
	w.beta.until(t, firstProcess+" | grep -vx "+first)
	w.alpha.until(t, db+"sh -c 'test -e /layer && grep written /data/page'")
	w.alpha.must(t, unum+"service update "+app+"-db")
	w.alpha.until(t, db+"sh -c 'test ! -e /layer && grep written /data/page'")

	w.alpha.must(t, unum+"app remove "+app)
	for _, g := range []*guest{w.alpha, w.beta} {
		g.until(t, `! pgrep -x httpd && test -z "$(ls /var/lib/unum/containers)"`)
	}
}

// expectPublished fetches /page from outside the guest. With ufw, the port must be closed until it is allowed.
func (g *guest) expectPublished(t *testing.T, port int, want string) {
	t.Helper()
	addr := net.JoinHostPort(g.addr(), fmt.Sprint(port))
	if debian.ufw {
		if c, err := net.DialTimeout("tcp", addr, 5*time.Second); err == nil {
			c.Close()
			t.Errorf("%s bypasses the firewall", addr)
		}
		g.must(t, fmt.Sprintf("ufw allow %d/tcp", port))
	}
	client := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + addr + "/page")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || string(got) != want {
		t.Errorf("%s serves %q, want %q: %v", addr, got, want, err)
	}
}
