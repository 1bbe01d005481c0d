package image

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/registry"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
)

// puller pulls from a real registry into a store of its own.
type puller struct {
	*testing.T
	reg     *registrytest.Registry
	store   string
	options registry.Options
	report  func(Progress)
}

func (p puller) pull(ctx context.Context, ref, processor string) (string, error) {
	return Pull(ctx, must(registry.New(ref, p.options)), p.store, ref, processor, p.report)
}

// fails also checks that the pull leaves nothing.
func (p puller) fails(ctx context.Context, ref, want string) {
	p.Helper()
	if _, err := p.pull(ctx, ref, "amd64"); err == nil || !strings.Contains(err.Error(), want) || len(must(os.ReadDir(p.store))) > 0 {
		p.Errorf("%s: %v, want %q; the store has %v", ref, err, want, names(p.store))
	}
}

// through returns the host of a proxy in which h answers the requests whose path contains part.
func (p puller) through(part string, h http.HandlerFunc) string {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: p.reg.Host})
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, part) {
			h(w, r)
		} else {
			proxy.ServeHTTP(w, r)
		}
	}))
	p.Cleanup(s.Close)
	host := s.Listener.Addr().String()
	check(registry.Login(p.Context(), host, registrytest.User, registrytest.Password, registry.Options{}))
	return host
}

var (
	baseLayer = tarOf(file("etc/passwd", "web:x:33:34::/srv:/bin/sh\n"), file("old", "old"))
	topLayer  = tarOf(file(".wh.old", ""), file("new", "content"))
)

func TestPull(t *testing.T) {
	for _, variable := range []string{"HOME", "DOCKER_CONFIG", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME", "REGISTRY_AUTH_FILE"} {
		t.Setenv(variable, t.TempDir())
	}
	reg := registrytest.Start(t, t.TempDir())
	reg.Push("app:1", reg.Image("amd64", v1.Config{User: "web", WorkingDir: "/work", Volumes: map[string]struct{}{"/data": {}}}, baseLayer, topLayer))
	for _, part := range []struct {
		name string
		run  func(puller)
	}{{"credentials", pullCredentials}, {"tags", pullTags}, {"platforms", pullPlatforms}, {"faults", pullFaults}, {"concurrent", pullConcurrently}, {"remove", removePulled},
		{"attributes", pullAttributes}} {
		t.Run(part.name, func(t *testing.T) {
			check(registry.Login(t.Context(), reg.Host, registrytest.User, registrytest.Password, registry.Options{}))
			part.run(puller{T: t, reg: reg, store: t.TempDir(), report: func(Progress) {}})
		})
	}
}

func pullCredentials(p puller) {
	ctx, host, config := p.Context(), p.reg.Host, os.Getenv("DOCKER_CONFIG")+"/config.json"
	if mode := stat(config).Mode & 0o777; mode != 0o600 {
		p.Errorf("the credentials have mode %o", mode)
	}
	check(registry.Logout(host))
	if err := registry.Login(ctx, host, registrytest.User, "guess", p.options); !errs.Has(err, errs.Permission) || strings.Contains(err.Error(), "guess") {
		p.Errorf("a wrong password: %v", err)
	}
	if err := registry.Logout(host); !errs.Has(err, errs.NotFound) {
		p.Errorf("the wrong password was stored: %v", err)
	}
	p.fails(ctx, host+"/app:1", "unum image login "+host)
	check(os.WriteFile(config, fmt.Appendf(nil, `{"auths": {%q: {"auth": "YW5hOm9sZA=="}}}`, host), 0o600))
	p.fails(ctx, host+"/app:1", "access denied")
}

func pullTags(p puller) {
	var last Progress
	p.report = func(now Progress) { last = now }
	dir := must(p.pull(p.Context(), p.reg.Host+"/app:1", "amd64"))
	c := must(jobapi.ReadImageConfig(bytes.NewReader(must(os.ReadFile(dir + jobapi.ImageConfigSuffix)))))
	if got := fmt.Sprint(names(dir), c.User.UID, c.User.GID, c.Home, c.Volumes); got != "[data etc new work] 33 34/srv[/data]" {
		p.Errorf("the image: %s", got)
	}
	if size := int64(len(baseLayer) + len(topLayer)); last != (Progress{2, 2, size, size, true}) {
		p.Errorf("the progress ends with %+v", last)
	}
	first := p.reg.Image("amd64", v1.Config{}, baseLayer)
	ref := p.reg.Push("app:moving", first)
	old := must(p.pull(p.Context(), ref, "amd64"))
	p.reg.Push("app:moving", p.reg.Image("amd64", v1.Config{}, topLayer))
	pinned := p.reg.Host + "/app@" + must(first.Digest()).String()
	if now := must(p.pull(p.Context(), ref, "amd64")); now == old || Find(p.store, ref, "amd64") != now || Find(p.store, pinned, "amd64") != old {
		p.Errorf("after the tag has moved: %+v", must(List(p.store)))
	}
	if must(p.pull(p.Context(), pinned, "amd64")) != old {
		p.Error("the digest leads to another image")
	}
}

func pullPlatforms(p puller) {
	var index v1.ImageIndex = empty.Index
	for _, on := range []v1.Platform{{Architecture: "arm64"}, {Architecture: "amd64", Variant: "v3"}, {Architecture: "amd64"}} {
		im := p.reg.Image(on.Architecture, v1.Config{}, tarOf(file("for", on.Architecture+on.Variant)))
		if index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: im, Descriptor: v1.Descriptor{Platform: &on}}); on.Architecture == "arm64" {
			p.fails(p.Context(), p.reg.Push("app:arm", im), `is for "linux/arm64"`)
			p.fails(p.Context(), p.reg.Push("app:arms", index), `is for "linux/arm64"`)
		}
	}
	ref := p.reg.Push("app:all", index)
	for _, processor := range []string{"amd64", "arm64"} {
		if got := string(must(os.ReadFile(must(p.pull(p.Context(), ref, processor)) + "/for"))); got != processor {
			p.Errorf("%s got the image for %s", processor, got)
		}
	}
}

func pullFaults(p puller) {
	ctx, top := p.Context(), digestOf(topLayer)
	sends := func(b []byte) http.HandlerFunc { return func(w http.ResponseWriter, _ *http.Request) { w.Write(b) } }
	hangs := func(w http.ResponseWriter, r *http.Request) {
		w.Write(topLayer[:600])
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
	p.fails(ctx, p.reg.Host+"/app:none", "not found")
	p.fails(ctx, p.reg.Host+"/none:1", "not found")
	p.fails(ctx, p.reg.Host+"/app@"+digestOf(nil), "not found")
	p.fails(ctx, p.through("manifests", sends([]byte("{}")))+"/app@"+digestOf(nil), "does not match")
	p.fails(ctx, p.through("manifests", sends([]byte("<html>")))+"/app:1", "damaged")
	p.fails(ctx, p.through(top, sends(bytes.Replace(topLayer, []byte("content"), []byte("altered"), 1)))+"/app:1", "layer 2: wrong digest")
	p.fails(ctx, p.through(top, sends(topLayer[:512]))+"/app:1", "layer 2: after 512 of")

	slow := p
	slow.options.Stall = 200 * time.Millisecond
	slow.fails(ctx, p.through(top, hangs)+"/app:1", "stalled")
	slow.fails(ctx, p.through("manifests", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })+"/app:1", "stalled")

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p.fails(ctx, p.through(top, func(w http.ResponseWriter, r *http.Request) { cancel(); hangs(w, r) })+"/app:1", "canceled")
	killed := workName(p.store, "abc")
	check(os.MkdirAll(killed+"/root", 0o700))
	if must(p.pull(p.Context(), p.reg.Host+"/app:1", "amd64")); isDir(killed) {
		p.Error("the work of a killed pull remains")
	}
}

func pullConcurrently(p puller) {
	var downloads atomic.Int32
	var arrived, all sync.WaitGroup
	arrived.Add(2)
	p.report = func(now Progress) {
		if now.Layer == 0 {
			arrived.Done()
		}
	}
	ref := p.through(digestOf(topLayer), func(w http.ResponseWriter, _ *http.Request) {
		downloads.Add(1)
		arrived.Wait()
		w.Write(topLayer)
	}) + "/app:1"
	var dirs [2]string
	for i := range dirs {
		all.Go(func() { dirs[i] = must(p.pull(p.Context(), ref, "amd64")) })
	}
	if all.Wait(); dirs[0] != dirs[1] || downloads.Load() != 1 {
		p.Errorf("%d downloads into %v", downloads.Load(), dirs)
	}
}

func removePulled(p puller) {
	dir := must(p.pull(p.Context(), p.reg.Host+"/app:1", "amd64"))
	im, unused := must(List(p.store))[0], func() error { return nil }
	starting := must(os.Open(dir + jobapi.ImageConfigSuffix))
	defer starting.Close()
	check(unix.Flock(int(starting.Fd()), unix.LOCK_SH))
	if err := im.Remove(unused); !errs.Has(err, errs.Busy) {
		p.Errorf("while a job starts: %v", err)
	}
	check(unix.Flock(int(starting.Fd()), unix.LOCK_UN))
	if err := im.Remove(func() error { return io.EOF }); err != io.EOF || !isPulled(dir) {
		p.Errorf("while it may be in use: %v", err)
	}
	if check(im.Remove(unused)); len(must(os.ReadDir(filepath.Dir(dir)))) > 0 {
		p.Errorf("left: %v", names(p.store))
	}
}

func FuzzImageConfig(f *testing.F) {
	golden := must(hex.DecodeString("a70181616502816163038163413d3104622f7705a30101020203810306622f680709"))
	want := jobapi.ImageConfig{Entrypoint: []string{"e"}, Cmd: []string{"c"}, Env: []string{"A=1"}, WorkingDir: "/w", User: idmap.IDs{UID: 1, GID: 2, Groups: []uint32{3}}, Home: "/h", Size: 9}
	if got, err := jobapi.ReadImageConfig(bytes.NewReader(golden)); err != nil || !reflect.DeepEqual(got, want) || !bytes.Equal(wire.MustMarshal(want), golden) {
		f.Errorf("read %+v, %v; wrote %x", got, err, wire.MustMarshal(want))
	}
	f.Add(golden)
	f.Fuzz(func(_ *testing.T, b []byte) { jobapi.ReadImageConfig(bytes.NewReader(b)) })
}
