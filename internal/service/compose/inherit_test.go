package compose

import (
	"strings"
	"testing"
)

// lending has services with mounts, and another whose volumes_from is on line 8.
const lending = `secrets: {s: {external: true}}
services:
  proxy: {image: proxy, secrets: [s], volumes: ["/var/run/docker.sock:/tmp/docker.sock", {type: tmpfs, target: /t}]}
  pair: {image: pair, scale: 2}
  off: {image: off, profiles: [p]}
  app:
    image: app
    volumes_from: `

func TestVolumesFrom(t *testing.T) {
	a, err := Load(t.Context(), files{"compose.yaml": lending + "['proxy:ro']"}.input())
	if err != nil {
		t.Fatal(err)
	}
	heir := a.Services[1]
	if spec := heir.Request.Spec; len(heir.VolumesFrom) != 1 || heir.VolumesFrom[0] != (VolumeSource{"myapp-proxy", true}) ||
		len(spec.DependsOn) != 1 || spec.DependsOn[0].Service != "myapp-proxy" || strings.Join(spec.Container.EngineSockets, " ") != "/tmp/docker.sock" {
		t.Errorf("%+v", heir)
	}
	const at = ":8: services.app.volumes_from: "
	wantAll(t, strings.Join(a.Remarks, "\n"), at+"Docker's socket is read-only", at+"the secrets of proxy", at+"a tmpfs of proxy")
}

func TestBadVolumesFrom(t *testing.T) {
	for text, want := range map[string]string{
		"['container:data']": ":8: services.app.volumes_from: only a service of this application",
		"['proxy:z']":        `:8: services.app.volumes_from: invalid mode "z"`,
		"[pair]":             ":8: services.app.volumes_from: pair must have exactly one replica",
		"[absent]":           "absent",
		"[app]":              "cycle",

		"['off']\n    depends_on: {'off': {condition: service_started, required: false}}": "service off must start first",
	} {
		if _, err := Load(t.Context(), files{"compose.yaml": lending + text}.input()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
