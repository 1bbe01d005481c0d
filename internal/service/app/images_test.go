package app

import (
	"os"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/unum-os/unum/internal/job/imagebuild"
	"github.com/unum-os/unum/internal/job/rootfs/registry/registrytest"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
	"github.com/unum-os/unum/internal/service/compose"
)

func loadApp(t *testing.T, text string) *compose.App {
	t.Helper()
	a, err := compose.Load(t.Context(), compose.Input{Dir: t.TempDir(), Files: []string{"-"}, Text: []byte("name: shop\n" + text)})
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestAFailedPullMovesNoTag(t *testing.T) {
	reg, login := registrytest.Start(t, t.TempDir()), t.TempDir()
	t.Setenv("DOCKER_CONFIG", login)
	auths := `{"auths": {"` + reg.Host + `": {"username": "` + registrytest.User + `", "password": "` + registrytest.Password + `"}}}`
	if err := os.WriteFile(login+"/config.json", []byte(auths), 0o600); err != nil {
		t.Fatal(err)
	}
	push := func(tag, command string) string {
		return reg.Push(tag, reg.Image(runtime.GOARCH, v1.Config{Cmd: []string{command}}, make([]byte, 1024)))
	}
	store, db := userstore.Store{Dir: t.TempDir(), Processor: runtime.GOARCH}, push("db:1", "old")
	old, err := store.Pull(t.Context(), db)
	if err != nil {
		t.Fatal(err)
	}
	push("db:1", "new")
	a := loadApp(t, "services: {db: {image: '"+db+"'}, web: {image: '"+reg.Host+"/web:1', depends_on: [db]}}")
	if err := provideImages(t.Context(), store.Dir, a, ImageOptions{Pull: true}); err == nil || store.Find(db) != old {
		t.Errorf("without the second image: %v; the tag leads to %s", err, store.Find(db))
	}
	push("web:1", "web")
	if err := provideImages(t.Context(), store.Dir, a, ImageOptions{Pull: true}); err != nil || store.Find(db) == old || store.Find(db) == "" {
		t.Errorf("with both images: %v; the tag leads to %s", err, store.Find(db))
	}
}

func TestBaseImagesAreProvidedFirst(t *testing.T) {
	sorted, err := ImageOptions{}.order(loadApp(t, `services:
  a: {image: shop-b}
  b: {build: {dockerfile_inline: "FROM docker.io/library/mybase:latest\nCOPY --from=shop-d / /"}}
  c: {image: mybase, build: {dockerfile_inline: FROM debian}}
  d: {build: {dockerfile_inline: FROM scratch}}
  e: {image: debian, pull_policy: always}`).Services)
	var order string
	for _, s := range sorted {
		order += s.Request.Spec.App.Service
	}
	if err != nil || order != "ecdba" {
		t.Errorf("the order is %q: %v", order, err)
	}
}

func TestADryRunFailsWithABuildThatMustFail(t *testing.T) {
	for service, want := range map[string]string{
		"build: .": "read the Dockerfile",
		"build: {dockerfile_inline: FROM a, target: b}":                                             "no stage",
		"build: ., image: app, pull_policy: never":                                                  "read the Dockerfile",
		"build: {dockerfile_inline: FROM Base}":                                                     "valid name",
		"build: {dockerfile_inline: FROM shop-db}}, db: {build: {dockerfile_inline: FROM shop-web}": "a base of its own base",
		"build: ., image: app":                                                                      "",
		"build: {dockerfile_inline: FROM a}":                                                        "",
	} {
		remarks, err := checkBuilds(t.Context(), t.TempDir(), loadApp(t, "services: {web: {"+service+"}}"), ImageOptions{})
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", service, err, want)
		} else if err == nil && !strings.Contains(strings.Join(remarks, "\n"), imagebuild.NetworkRemark) {
			t.Errorf("%s: the remarks are %q", service, remarks)
		}
	}
}
