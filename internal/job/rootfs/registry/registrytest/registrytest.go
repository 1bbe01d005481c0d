// Package registrytest runs Debian's docker-registry on a loopback address, for tests.
package registrytest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/unum-os/unum/internal/base/testenv"
)

// The registry's only account.
const (
	User     = "ana"
	Password = "open sesame"
	hash     = "$2b$04$/BluI1o5kOW2ozLf2NPPxeudSAFdHdSAO/IJDEjlFLIoudrGNOjqe"
)

// Registry is a running registry.
type Registry struct {
	Host   string
	Config string // the path of its settings
	t      testing.TB
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Start starts a registry that keeps its files in dir, until the test ends.
func Start(t testing.TB, dir string) *Registry {
	testenv.Program(t, "docker-registry")
	r := &Registry{testenv.Address(t), filepath.Join(dir, "registry.yml"), t}
	check(t, os.WriteFile(dir+"/htpasswd", []byte(User+":"+hash+"\n"), 0o600))
	check(t, os.WriteFile(r.Config, fmt.Appendf(nil, `version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: %q}}
http: {addr: %q}
auth: {htpasswd: {realm: test, path: %q}}
`, dir, r.Host, dir+"/htpasswd"), 0o600))
	cmd := exec.Command("docker-registry", "serve", r.Config)
	cmd.Env = []string{} // it takes REGISTRY_* for settings
	check(t, cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	testenv.Await(t, "the registry", func() bool {
		c, err := net.Dial("tcp", r.Host)
		return err == nil && c.Close() == nil
	})
	return r
}

// Image builds an image from uncompressed tar archives.
func (r *Registry) Image(processor string, c v1.Config, layers ...[]byte) v1.Image {
	im, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: processor, Config: c})
	check(r.t, err)
	for _, l := range layers {
		im, err = mutate.AppendLayers(im, static.NewLayer(l, types.DockerUncompressedLayer))
		check(r.t, err)
	}
	return im
}

// Push uploads an image or an index as NAME:TAG, and returns its full reference.
func (r *Registry) Push(tag string, im remote.Taggable) string {
	ref, err := name.NewTag(r.Host+"/"+tag, name.StrictValidation)
	check(r.t, err)
	check(r.t, remote.Push(ref, im, remote.WithAuth(&authn.Basic{Username: User, Password: Password})))
	return ref.Name()
}
